-- Marks the expected events that a later record of their key and partition has made eligible for compaction. An event
-- without an offset is placed by its time.
UPDATE countersign.outbox_verification_expected SET superseded = true WHERE ctid = ANY (ARRAY(
    SELECT x.ctid
      FROM (SELECT key_hash, partition, max(record_offset) AS record_offset, max(millis) AS millis
              FROM unnest($2::bytea[], $3::integer[], $4::bigint[], $5::bigint[]) AS given (key_hash, partition, record_offset, millis)
             GROUP BY key_hash, partition) AS later
     CROSS JOIN LATERAL (SELECT ctid, * FROM countersign.outbox_verification_expected
                          WHERE key_hash = later.key_hash AND NOT superseded OFFSET 0) AS x
     WHERE x.run = $1
       AND CASE WHEN x.record_offset IS NOT NULL THEN x.partition = later.partition AND x.record_offset < later.record_offset
                ELSE (SELECT floor(extract(epoch FROM e.created_at) * 1000) FROM countersign.outbox_event e
                       WHERE e.position = x.position) <= later.millis END))
