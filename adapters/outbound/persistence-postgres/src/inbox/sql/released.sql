-- Stored records with nothing in trouble before them, or at their place: the first of every scope, then the second ones, so
-- that none is hidden behind many of another. It returns up to about 1 MiB.
WITH next AS (
    SELECT h.*, row_number() OVER (PARTITION BY scope ORDER BY came) AS rank
      FROM countersign.inbox_hold h
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
       AND NOT EXISTS (SELECT FROM countersign.inbox_hold t
                        WHERE t.consumer_id = $1 AND t.effect_generation = $2 AND t.topic = $3 AND t.scope = h.scope
                          AND t.trouble IS NOT NULL AND NOT t.released
                          AND t.came <= h.came)
     ORDER BY rank, came LIMIT 200
)
SELECT partition, record_offset, record_key, record_value, event_id, contract_id, payload_version, traceparent, tracestate
  FROM (SELECT *, sum(octet_length(record_value)) OVER (ORDER BY rank, came) - octet_length(record_value) AS bytes_before
          FROM next) AS sized
 WHERE bytes_before < 1 << 20
 ORDER BY rank, came
