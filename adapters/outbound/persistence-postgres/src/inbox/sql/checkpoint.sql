-- Saves a consumer's report on its partitions. A partition's checkpoint, `next_offset`, is its first unfinished offset.
-- A null offset keeps the stored one.
--
-- $1 to $3: the subscription, its topic and its consumer group
-- $4: the subscription's revision that the consumer knows. After a reset has raised it, nothing is saved.
-- $5: why the consumer is not making progress, or null
-- $6 to $9: parallel arrays of the partitions, their checkpoints, their end offsets, and whether each is truncated
-- $10: whether an existing checkpoint is kept
--
-- The row lock orders the report with a concurrent reset.
WITH subscription AS MATERIALIZED (
    SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1 AND topic = $2 AND revision = $4 FOR NO KEY UPDATE
)
INSERT INTO countersign.inbox_partition AS stored (consumer_id, topic, group_id, reason, measured_at,
                                              partition, next_offset, end_offset, truncated)
SELECT $1, $2, $3, $5, CASE WHEN given.next_offset IS NOT NULL THEN clock_timestamp() END, given.*
  FROM subscription, unnest($6::integer[], $7::bigint[], $8::bigint[], $9::boolean[])
           AS given (partition, next_offset, end_offset, truncated)
    ON CONFLICT (consumer_id, topic, partition) DO UPDATE
   SET group_id = CASE WHEN excluded.next_offset IS NULL THEN stored.group_id ELSE excluded.group_id END,
       next_offset = coalesce(CASE WHEN $10 THEN stored.next_offset END, excluded.next_offset, stored.next_offset),
       end_offset = coalesce(excluded.end_offset, stored.end_offset),
       measured_at = coalesce(excluded.measured_at, stored.measured_at),
       truncated = stored.truncated OR excluded.truncated,
       reason = excluded.reason, reported_at = excluded.reported_at
