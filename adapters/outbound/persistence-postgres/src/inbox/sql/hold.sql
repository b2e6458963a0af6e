-- Stores a record that has failed, or is blocked behind another of its ordering key, so that its partition can
-- continue. It stores nothing if the partition has reached its limit. A record that is already stored keeps its place.
--
-- $1, $2: the subscription, and its effect generation, which is 0 unless a replay applies events again
-- $3 to $8: the record's topic, partition, offset, ordering key (`scope`), key and value
-- $9 to $13: its event id, contract, payload version and trace context
-- $14, $15: the class (`trouble`) and reason of a failure that holds it for an operator, or null
-- $16: the most records that a partition may store
-- $17, $18: the hash of its value, and its tenant
-- $19: the database's epoch when the consumer resumed. After a restart, failover or restore, the statement fails.
-- $20: the hash that tells another producer's records with the same id and value apart, or null
-- $21: its timestamp, or null
INSERT INTO countersign.inbox_hold AS h (
       consumer_id, effect_generation, topic, partition, record_offset, scope, record_key, record_value,
       envelope_sha256, tenant_scope,
       event_id, contract_id, payload_version, traceparent, tracestate,
       trouble, reason, twin_hash, record_time)
SELECT $1, $2, $3, $4, $5, $6, $7, $8,
       $17, $18,
       $9, $10, $11, $12, $13,
       $14, $15, $20, $21
 WHERE (SELECT countersign.require_inbox_epoch($19))
   AND ((SELECT coalesce(sum(records), 0) FROM countersign.inbox_hold_count
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4) < $16
    -- That running count can be too high, as after a TRUNCATE, which must not stop the partition.
    OR (SELECT count(*) FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4) < $16
    OR EXISTS (SELECT FROM countersign.inbox_hold
                WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
                  AND record_offset = $5))
    ON CONFLICT (consumer_id, effect_generation, topic, partition, record_offset) DO UPDATE
   -- A new failure replaces the old one, cancels an operator's release, and makes a new version of the row. `stored_at`
   -- restarts when a record becomes held, because operators read it as "held since".
   SET trouble = coalesce(excluded.trouble, h.trouble), reason = coalesce(excluded.reason, h.reason),
       stored_at = CASE WHEN h.trouble IS NULL AND excluded.trouble IS NOT NULL THEN clock_timestamp()
                        ELSE h.stored_at END,
       released = h.released AND excluded.trouble IS NULL,
       row_version = h.row_version + (excluded.trouble IS NOT NULL)::integer
