-- Resumes a partition that had stopped because its log was truncated, at an offset that was set with Kafka's tools. It
-- audits the move, and records the offsets that it skips. It does nothing unless the partition is marked as truncated.
--
-- $1 to $3: the subscription, topic and partition
-- $4: the new offset
WITH previous AS MATERIALIZED (
    SELECT next_offset FROM countersign.inbox_partition
     WHERE consumer_id = $1 AND topic = $2 AND partition = $3 AND truncated FOR UPDATE
), moved AS (
    UPDATE countersign.inbox_partition SET truncated = false, next_offset = $4
      FROM previous WHERE consumer_id = $1 AND topic = $2 AND partition = $3
)
SELECT countersign.audit_offset_change('offset_moved', $1,
           json_build_object('topic', $2, 'partition', $3, 'from', next_offset, 'to', $4)),
       countersign.track_skipped_range($1, $2, $3, next_offset, $4, $4 > coalesce(next_offset, 0))
  FROM previous
