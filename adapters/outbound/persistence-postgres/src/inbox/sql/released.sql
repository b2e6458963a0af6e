-- The stored records of a partition that can be retried, up to about 1 MiB: those that are neither
-- held nor behind a held record of their ordering key (`scope`). Every key's first record comes
-- before any second one, so that a long key does not hide the others. `came` numbers the records by
-- arrival, and `trouble` is the failure of a held one, until an operator has `released` it.
--
-- $1 to $4: the subscription, its effect generation (0 except in a replay), the topic and the partition
WITH retryable AS (
    SELECT h.*, row_number() OVER (PARTITION BY scope ORDER BY came) AS rank
      FROM countersign.inbox_hold h
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
       AND NOT EXISTS (SELECT FROM countersign.inbox_hold held
                        WHERE held.consumer_id = $1 AND held.effect_generation = $2 AND held.topic = $3
                          AND held.scope = h.scope
                          AND held.trouble IS NOT NULL AND NOT held.released
                          AND held.came <= h.came)
     ORDER BY rank, came LIMIT 200
)
SELECT partition, record_offset, record_key, record_value, event_id, contract_id, payload_version, traceparent,
       tracestate
  FROM (SELECT *, sum(octet_length(record_value)) OVER (ORDER BY rank, came) - octet_length(record_value)
                   AS bytes_before
          FROM retryable) AS sized
 WHERE bytes_before < 1 << 20
 ORDER BY rank, came
