-- Stores a failed or blocked record, unless its partition has reached the limit of $16 records. A
-- record that is already stored keeps its place, and a new failure (`trouble`) replaces its old
-- one. `stored_at` restarts when a retrying or blocked record becomes held, because operators read
-- it as "held since". $19 is the database epoch in which the consumer resumed.
INSERT INTO countersign.inbox_hold AS h (consumer_id, effect_generation, topic, partition, record_offset, scope, record_key,
    record_value, envelope_sha256, tenant_scope, event_id, contract_id, payload_version, traceparent, tracestate, trouble, reason, twin_hash)
SELECT $1, $2, $3, $4, $5, $6, $7, $8, $17, $18, $9, $10, $11, $12, $13, $14, $15, $20
 WHERE (SELECT countersign.require_inbox_epoch($19))
   AND ((SELECT coalesce(sum(records), 0) FROM countersign.inbox_hold_count
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4) < $16
    -- A count that is too high, as after a TRUNCATE, must not stop the partition.
    OR (SELECT count(*) FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4) < $16
    OR EXISTS (SELECT FROM countersign.inbox_hold
                WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5))
    ON CONFLICT (consumer_id, effect_generation, topic, partition, record_offset) DO UPDATE
   SET trouble = coalesce(excluded.trouble, h.trouble), reason = coalesce(excluded.reason, h.reason),
       stored_at = CASE WHEN h.trouble IS NULL AND excluded.trouble IS NOT NULL THEN clock_timestamp() ELSE h.stored_at END,
       released = h.released AND excluded.trouble IS NULL,
       row_version = h.row_version + (excluded.trouble IS NOT NULL)::integer
