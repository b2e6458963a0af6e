-- A step of a verification, which compares a topic with the delivered events that it should
-- contain. $1 is the report and $2 the run. `OFFSET 0` forces an index lookup per row.
--
-- Marks the expected events whose key has a record, and those that a later one has made eligible
-- for compaction. Offsets compare only within an incarnation, so a record is also placed by its
-- event or, if it has none, by its time.
WITH latest AS MATERIALIZED (
    SELECT coalesce(max(t.first_seen_tick) FILTER (WHERE t.incarnation > 1), 0) AS since_tick
      FROM countersign.outbox_verification v JOIN countersign.outbox_topic t USING (destination) WHERE v.report_id = $1
), same_key AS MATERIALIZED (
    SELECT x.ctid AS row_id, x.key_found, x.position < later.position OR CASE
           WHEN x.record_offset IS NOT NULL AND x.sent_tick >= (TABLE latest)
           THEN x.partition = later.partition AND x.record_offset < later.record_offset
           ELSE (SELECT floor(extract(epoch FROM e.created_at) * 1000) FROM countersign.outbox_event e WHERE e.position = x.position)
                <= later.millis END AS superseded
      FROM (SELECT key_hash, partition, max(record_offset) AS record_offset, max(e.position) AS position,
                   max(millis) FILTER (WHERE e.position IS NULL) AS millis
              FROM unnest($3::bytea[], $4::integer[], $5::bigint[], $6::bigint[], $7::text[]) AS given (key_hash, partition, record_offset, millis, id)
              LEFT JOIN LATERAL (SELECT position FROM countersign.outbox_event WHERE event_id = given.id COLLATE "C" OFFSET 0) AS e ON true
             GROUP BY key_hash, partition) AS later
     CROSS JOIN LATERAL (SELECT ctid, * FROM countersign.outbox_verification_expected
                          WHERE key_hash = later.key_hash AND NOT superseded OFFSET 0) AS x
     WHERE x.run = $2
), earlier AS (
    UPDATE countersign.outbox_verification_expected SET key_found = true WHERE ctid = ANY (ARRAY(
        SELECT row_id FROM same_key WHERE NOT key_found EXCEPT SELECT row_id FROM same_key WHERE superseded))
)
UPDATE countersign.outbox_verification_expected SET key_found = true, superseded = true
 WHERE ctid = ANY (ARRAY(SELECT row_id FROM same_key WHERE superseded))
