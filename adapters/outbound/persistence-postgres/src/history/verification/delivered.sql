-- A step of a verification, which compares a topic with the delivered events that it should contain. Returns the next
-- events of the verification $1 after the outbox position $2: up to 4,000, and about 8 MiB of envelopes (the events'
-- JSON documents). Those that are not `wanted` only advance the caller's cursor.
--
-- An event with a null `wire_format` is sent as its envelope, so the stored hash is enough to recognize its record. The
-- others need the envelope, from which the caller builds the record again.
WITH page AS MATERIALIZED (
    SELECT * FROM (
        SELECT e.*, sum(CASE WHEN wire_format IS NULL THEN 0 ELSE octet_length(envelope_bytes) END)
                        OVER (ORDER BY position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before
          FROM countersign.outbox_event e
         WHERE position > $2
           AND position <= (SELECT last_position FROM countersign.outbox_verification WHERE report_id = $1)
         ORDER BY position LIMIT 4000) AS sized
     WHERE coalesce(bytes_before, 0) < 8 << 20
)
SELECT position, wanted, event_id, partition_key_text, envelope_sha256, traceparent, tracestate, event_type, tombstone,
       -- `digest` identifies the registry schema that is pinned for the format, if any.
       CASE WHEN wanted THEN wire_format || coalesce('#' || digest, '') END AS wire_format,
       key_hash IS NOT NULL AS has_own_key,
       CASE WHEN wanted AND wire_format IS NOT NULL THEN envelope_bytes ELSE '' END AS envelope
  FROM (
    SELECT e.*, c.event_type, c.tombstone, p.digest,
           -- It has the verified destination and time, and was delivered. The double negation means IN, but keeps the
           -- set in a hash table.
           (c.destination = v.destination AND e.created_at >= coalesce(v.since, '-infinity')
            AND NOT e.position NOT IN (SELECT countersign.delivered_positions($2, (SELECT max(position) FROM page))))
               IS TRUE AS wanted
      FROM page e LEFT JOIN countersign.outbox_contract c USING (contract_id, payload_version)
      LEFT JOIN countersign.outbox_schema_pin p
        ON (p.contract_id, p.payload_version, p.format)
         = (e.contract_id, e.payload_version, split_part(e.wire_format, '@', 1))
      JOIN countersign.outbox_verification v ON v.report_id = $1 OFFSET 0) AS judged
 ORDER BY position
