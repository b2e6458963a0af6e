-- Loads the events at positions $3, which lie in the ranges from $1 to $2. A range scan costs a quarter of one index
-- lookup per event. The double negation forces a hashed subplan.
SELECT e.position, e.event_id, e.partition_key_text AS ordering_key, e.envelope_bytes, e.envelope_sha256, e.traceparent, e.tracestate,
       e.vouched AS prevalidated, (date_part('epoch', e.created_at) * 1000000)::bigint AS created_micros,
       (SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint) AS now_micros,
       -- A paused key has a parked row at position 0, which blocks unordered events too. The first EXISTS runs once, and is
       -- usually false. BETWEEN with ORDER BY forces the primary key: a plan that was cached while the table was empty
       -- could otherwise scan the rows of every key.
       (SELECT EXISTS (SELECT FROM countersign.outbox_parked))
       AND EXISTS (SELECT FROM (
                SELECT p.position FROM countersign.outbox_parked p
                 WHERE p.partition_key_text BETWEEN e.partition_key_text AND e.partition_key_text AND p.blocks
                 ORDER BY p.partition_key_text, p.position LIMIT 1) AS first
             WHERE first.position < e.position
               AND (first.position = 0 OR coalesce((SELECT c.ordered FROM countersign.outbox_contract c
                     WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), true))) AS blocked,
       CASE WHEN e.wire_format IS NOT NULL THEN concat(e.wire_format, (SELECT '#' || p.digest FROM countersign.outbox_schema_pin p
             WHERE (SELECT EXISTS (TABLE countersign.outbox_schema_pin))
               AND (p.contract_id, p.payload_version, p.format) = (e.contract_id, e.payload_version, split_part(e.wire_format, '@', 1))))
        END AS wire_format, e.key_hash IS NOT NULL AS has_own_key,
       CASE WHEN e.wire_format IS NOT NULL THEN (SELECT c.event_type FROM countersign.outbox_contract c
             WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version) END AS event_type,
       e.wire_format IS NOT NULL AND coalesce((SELECT c.tombstone FROM countersign.outbox_contract c
             WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), false) AS tombstone
  FROM unnest($1, $2) AS run (first, last)
  JOIN countersign.outbox_event e ON e.position BETWEEN run.first AND run.last
 WHERE NOT e.position NOT IN (SELECT unnest($3))
