-- Explains why take_in.sql skipped an event. It always returns one row, with:
-- - The first record that the consumer has stored for the event's ordering key (`scope`), if any. `came` numbers them
--   by arrival. `troubled` says that it is held after a failure, until an operator releases it.
-- - `is_duplicate`: true if the same event was applied, false if its id belongs to other content, and null if it has no
--   inbox row. A twin, a different record of another producer with the same id and value, counts as other content.
--
-- $1, $2: the subscription, and its effect generation, which is 0 unless a replay applies events again
-- $3, $4: the topic and the ordering key
-- $5 to $8: the event's tenant, id, content hash and twin hash
SELECT first_stored.partition, first_stored.record_offset, first_stored.envelope_sha256,
       first_stored.trouble IS NOT NULL AND NOT first_stored.released AS troubled,
       (SELECT envelope_sha256 = $7 AND NOT countersign.are_twins(twin_hash, $8) FROM countersign.inbox_consumption
         WHERE consumer_id = $1 AND effect_generation = $2 AND tenant_scope = $5 AND event_id = $6) AS is_duplicate
  FROM (SELECT) AS single_row
  LEFT JOIN LATERAL (
        SELECT partition, record_offset, envelope_sha256, trouble, released FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND scope = $4
         ORDER BY came LIMIT 1
  ) AS first_stored ON true
