-- Explains why take_in.sql skipped an event. Returns the first stored record of its ordering key,
-- if any, and whether that one is held (`troubled`). `is_duplicate` is true if the same event was
-- applied, false if its id belongs to other content, and null if it has no inbox row.
--
-- $1 and $2 are the consumer and its effect generation. `came` numbers stored records by arrival.
SELECT first.partition, first.record_offset, first.envelope_sha256, first.trouble IS NOT NULL AND NOT first.released AS troubled,
       (SELECT envelope_sha256 = $7 AND NOT countersign.are_twins(twin_hash, $8) FROM countersign.inbox_consumption
         WHERE consumer_id = $1 AND effect_generation = $2 AND tenant_scope = $5 AND event_id = $6) AS is_duplicate
  FROM (SELECT) AS one
  LEFT JOIN LATERAL (
        SELECT partition, record_offset, envelope_sha256, trouble, released FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND scope = $4
         ORDER BY came LIMIT 1
  ) AS first ON true
