-- The stored records of a partition that can be retried, up to about 1 MiB: those that are neither
-- held nor behind a held record of their ordering key (`scope`). Every key's first record comes
-- before any second one, so that a long key does not hide the others. `came` numbers the records by
-- arrival, and `trouble` is the failure of a held one, until an operator has `released` it.
--
-- $1 to $4: the subscription, its effect generation (0 except in a replay), the topic and the partition
WITH stored AS (
    -- A window, because with the statistics of an empty table a join would compare every pair of records.
    SELECT partition, record_offset, scope, came,
           bool_or(trouble IS NOT NULL AND NOT released) OVER (PARTITION BY scope ORDER BY came) AS is_blocked
      FROM countersign.inbox_hold
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3
       AND (partition = $4 OR trouble IS NOT NULL AND NOT released)
), retryable AS (
    SELECT h.*, first.rank
      FROM (SELECT record_offset, row_number() OVER (PARTITION BY scope ORDER BY came) AS rank
              FROM stored WHERE NOT is_blocked ORDER BY rank, came LIMIT 200) AS first
     -- BETWEEN with ORDER BY forces the primary key.
     CROSS JOIN LATERAL (SELECT * FROM countersign.inbox_hold
                          WHERE (consumer_id, effect_generation, topic, partition) = ($1, $2, $3, $4)
                            AND record_offset BETWEEN first.record_offset AND first.record_offset
                          ORDER BY record_offset LIMIT 1) AS h
)
SELECT partition, record_offset, record_key, record_value, event_id, contract_id, payload_version, traceparent,
       tracestate
  FROM (SELECT *, sum(octet_length(record_value)) OVER (ORDER BY rank, came) - octet_length(record_value)
                   AS bytes_before
          FROM retryable) AS sized
 WHERE bytes_before < 1 << 20
 ORDER BY rank, came
