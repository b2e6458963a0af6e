-- Returns the records that a consumer will fetch again, but has already dealt with: those at or after the partition's
-- checkpoint (its first unfinished offset) that are dead-lettered or skipped (`inbox_decision`), or stored for later
-- (`inbox_hold`). One statement reads both tables, so it also finds a record that is moving between them.
--
-- $1: the subscription
-- $2: its effect generation. Only 0, which is normal delivery as opposed to a replay, has decisions.
-- $3, $4: the topic and partition
WITH checkpoint AS (
    SELECT coalesce(next_offset, 0) FROM countersign.inbox_partition
     WHERE (consumer_id, topic, partition) = ($1, $3, $4)
)
SELECT record_offset, envelope_sha256, key_sha256, event_id FROM countersign.inbox_decision
 WHERE (consumer_id, topic, partition) = ($1, $3, $4) AND $2 = 0 AND record_offset >= (TABLE checkpoint)
 UNION ALL
SELECT record_offset, envelope_sha256, sha256(record_key), event_id FROM countersign.inbox_hold
 WHERE (consumer_id, effect_generation, topic, partition) = ($1, $2, $3, $4) AND record_offset >= (TABLE checkpoint)
