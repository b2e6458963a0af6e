-- Saves a member's report if its revision is current. The row lock orders it with a reset. With $10, an existing
-- checkpoint is kept.
WITH current AS MATERIALIZED (
    SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1 AND topic = $2 AND revision = $4 FOR NO KEY UPDATE
)
INSERT INTO countersign.inbox_partition AS p (consumer_id, topic, group_id, reason, measured_at,
                                              partition, next_offset, end_offset, truncated)
SELECT $1, $2, $3, $5, CASE WHEN given.next_offset IS NOT NULL THEN clock_timestamp() END, given.*
  FROM current, unnest($6::integer[], $7::bigint[], $8::bigint[], $9::boolean[]) AS given (partition, next_offset, end_offset, truncated)
    ON CONFLICT (consumer_id, topic, partition) DO UPDATE
   SET group_id = CASE WHEN excluded.next_offset IS NULL THEN p.group_id ELSE excluded.group_id END,
       next_offset = coalesce(CASE WHEN $10 THEN p.next_offset END, excluded.next_offset, p.next_offset),
       end_offset = coalesce(excluded.end_offset, p.end_offset),
       measured_at = coalesce(excluded.measured_at, p.measured_at), truncated = p.truncated OR excluded.truncated,
       reason = excluded.reason, reported_at = excluded.reported_at
