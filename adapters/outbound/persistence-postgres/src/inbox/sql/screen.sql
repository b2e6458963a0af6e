-- Returns what the inbox knows about each event before it is sent to a webhook, in the order given.
--
-- $1, $2: the subscription, and its effect generation, which is 0 unless a replay applies events again
-- $3 to $10: parallel arrays with one element for each event, as named in `given`. `scope` is the ordering key.
-- $11: the database's epoch when the consumer resumed. After a restart, failover or restore, the statement fails.
--
-- - `same_document`: true for a duplicate, false if the id was used for other content, and null for a new event. A
--   twin, a different record of another producer with the same id and value, counts as other content.
-- - `is_next`: whether it is the first stored record of its key by arrival (`came`), and is not held (`trouble`).
-- - `forgotten_before`: the Unix milliseconds before which inbox rows were deleted, so that duplicates go unnoticed.
-- - `may_be_erased`: an erasure may have removed the event, which the caller must check.
SELECT (SELECT envelope_sha256 = given.sha256 AND NOT countersign.are_twins(twin_hash, given.twin)
          FROM countersign.inbox_consumption
         WHERE consumer_id = $1 AND effect_generation = $2 AND tenant_scope = given.tenant AND event_id = given.event
       ) AS same_document,
       -- Null if nothing is stored for its key.
       (SELECT (h.partition, h.record_offset, h.envelope_sha256) = (given.partition, given.record_offset, given.sha256)
               AND (trouble IS NULL OR released)
          FROM countersign.inbox_hold h
         WHERE consumer_id = $1 AND effect_generation = $2 AND h.topic = given.topic AND h.scope = given.scope
         ORDER BY came LIMIT 1
       ) AS is_next,
       (SELECT (extract(epoch FROM before) * 1000)::bigint FROM countersign.inbox_forgotten
         WHERE consumer_id = $1 AND effect_generation = $2
       ) AS forgotten_before,
       place = ANY ((SELECT countersign.erasure_suspects($4, $7, $8))::bigint[]) AS may_be_erased
  FROM unnest($3::text[], $4::text[], $5::bytea[], $6::text[], $7::integer[], $8::bigint[], $9::bytea[], $10::bytea[])
       WITH ORDINALITY AS given (tenant, event, sha256, topic, partition, record_offset, scope, twin, place)
 WHERE (SELECT countersign.require_inbox_epoch($11))
 ORDER BY place
