-- The next stored records of each key whose first record is due, up to about 4 MiB. Every key's
-- first record comes before any second one, longest overdue first, so that no key hides the others.
--
-- $5 lists the ordering keys (`scope`) to leave out, and $6 limits the rows. `came` numbers the
-- records by arrival, and `trouble` is the failure of a held one.
WITH head AS MATERIALIZED (
    SELECT scope, coalesce(retry_at, stored_at) AS due_at FROM countersign.inbox_hold h
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
       AND (trouble IS NULL OR released) AND coalesce(retry_at <= clock_timestamp(), true)
       AND scope NOT IN (SELECT unnest($5::bytea[]))
       AND came = (SELECT f.came FROM countersign.inbox_hold f
                    WHERE f.consumer_id = $1 AND f.effect_generation = $2 AND f.topic = $3 AND f.scope = h.scope
                    ORDER BY f.came LIMIT 1)
     ORDER BY due_at LIMIT $6
), ranked AS (
    SELECT next.*, due_at, row_number() OVER key AS rank,
           bool_and(partition = $4 AND (trouble IS NULL OR released)) OVER key AS unblocked
      FROM head CROSS JOIN LATERAL (
            SELECT * FROM countersign.inbox_hold s
             WHERE s.consumer_id = $1 AND s.effect_generation = $2 AND s.topic = $3 AND s.scope = head.scope
             ORDER BY s.came LIMIT 50) AS next
    WINDOW key AS (PARTITION BY next.scope ORDER BY came)
)
SELECT partition, record_offset, record_key, record_value, event_id, contract_id, payload_version, traceparent, tracestate,
       released, CASE WHEN failures <> '[]' THEN attempts END AS attempts,
       greatest(extract(epoch FROM clock_timestamp() - (failures -> 0 ->> 'at')::timestamptz), 0)::float8 AS failing_for
  FROM (SELECT *, sum(octet_length(record_value)) OVER (ORDER BY rank, due_at, came) - octet_length(record_value) AS bytes_before
          FROM ranked WHERE unblocked) AS sized
 WHERE bytes_before < 4 << 20
 ORDER BY rank, due_at, came LIMIT $6
