-- Returns the state of a subscription in a topic: one row for each partition that has been reported, or a single row
-- without a partition.
--
-- $1 to $3: the subscription, its topic and its consumer group
-- $4: its effect generation, which is 0 unless a replay applies events again
SELECT s.cluster_id, s.topic_id, s.revision, s.reset_revision,
       CASE WHEN s.recreated_at > clock_timestamp() - interval '1 hour' THEN s.loss END AS recent_loss,
       EXISTS (SELECT FROM countersign.inbox_pause u WHERE u.consumer_id = $1 AND u.resumed_at IS NULL) AS paused,
       p.partition, p.truncated, p.reset_revision AS partition_reset_revision,
       -- The first unfinished offset. Another group's counts only if the subscription's start was chosen in this topic.
       CASE WHEN p.group_id = $3 OR s.start_topic_id = s.topic_id THEN p.next_offset END AS checkpoint,
       -- The records stored for later attempts, without those at or after the checkpoint.
       greatest((SELECT sum(records)::bigint FROM countersign.inbox_hold_count c
                  WHERE c.consumer_id = $1 AND c.effect_generation = $4 AND c.topic = $2 AND c.partition = p.partition)
                - (SELECT count(*) FROM (
                        SELECT FROM countersign.inbox_hold h
                         WHERE h.consumer_id = $1 AND h.effect_generation = $4 AND h.topic = $2
                           AND h.partition = p.partition
                           AND h.record_offset >= p.next_offset ORDER BY h.record_offset) AS ahead), 0) AS stored
  FROM countersign.inbox_subscription s LEFT JOIN countersign.inbox_partition p USING (consumer_id, topic)
 WHERE s.consumer_id = $1 AND s.topic = $2
