-- Returns the records that a consumer has stored and should attempt now, up to about 4 MiB: the next 50 of each
-- ordering key (`scope`) whose first record is due. Every key's first record comes before any second one, longest
-- overdue first, so that no key hides the others.
--
-- $1, $2: the subscription, and its effect generation, which is 0 unless a replay applies events again
-- $3, $4: the topic and partition
-- $5: the ordering keys to leave out
-- $6: the most rows to return
--
-- `came` numbers the records by arrival. A record with a failure in `trouble` is held until it is `released`.
WITH due_key AS MATERIALIZED (
    SELECT scope, coalesce(retry_at, stored_at) AS due_at FROM countersign.inbox_hold h
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
       AND (trouble IS NULL OR released) AND coalesce(retry_at <= clock_timestamp(), true)
       AND scope NOT IN (SELECT unnest($5::bytea[]))
       AND came = (SELECT first_of_key.came FROM countersign.inbox_hold first_of_key
                    WHERE first_of_key.consumer_id = $1 AND first_of_key.effect_generation = $2
                      AND first_of_key.topic = $3 AND first_of_key.scope = h.scope
                    ORDER BY first_of_key.came LIMIT 1)
     ORDER BY due_at LIMIT $6
), ranked AS (
    -- A key's records are `unblocked` up to the first that is held or belongs to another partition.
    SELECT of_key.*, due_at, row_number() OVER key_order AS rank,
           bool_and(partition = $4 AND (trouble IS NULL OR released)) OVER key_order AS unblocked
      FROM due_key CROSS JOIN LATERAL (
            SELECT * FROM countersign.inbox_hold s
             WHERE s.consumer_id = $1 AND s.effect_generation = $2 AND s.topic = $3 AND s.scope = due_key.scope
             ORDER BY s.came LIMIT 50) AS of_key
    WINDOW key_order AS (PARTITION BY of_key.scope ORDER BY came)
)
SELECT partition, record_offset, record_key, record_value, event_id, contract_id, payload_version, traceparent,
       tracestate,
       released, CASE WHEN failures <> '[]' THEN attempts END AS attempts,
       -- An operator's retry applies a record however old it is.
       CASE WHEN NOT released THEN record_time END AS record_time,
       -- The seconds since the first failure.
       greatest(extract(epoch FROM clock_timestamp() - (failures -> 0 ->> 'at')::timestamptz), 0)::float8 AS failing_for
  FROM (SELECT *, sum(octet_length(record_value)) OVER (ORDER BY rank, due_at, came) - octet_length(record_value)
                   AS bytes_before
          FROM ranked WHERE unblocked) AS sized
 WHERE bytes_before < 4 << 20
 ORDER BY rank, due_at, came LIMIT $6
