-- The records at or after the checkpoint of partition $4 that are dead-lettered, skipped or stored.
-- One statement reads both tables, so it also finds a record that is moving between them.
WITH checkpoint AS (
    SELECT coalesce(next_offset, 0) FROM countersign.inbox_partition WHERE (consumer_id, topic, partition) = ($1, $3, $4)
)
SELECT record_offset, envelope_sha256, key_sha256, event_id FROM countersign.inbox_decision
 WHERE (consumer_id, topic, partition) = ($1, $3, $4) AND $2 = 0 AND record_offset >= (TABLE checkpoint)
 UNION ALL
SELECT record_offset, envelope_sha256, sha256(record_key), event_id FROM countersign.inbox_hold
 WHERE (consumer_id, effect_generation, topic, partition) = ($1, $2, $3, $4) AND record_offset >= (TABLE checkpoint)
