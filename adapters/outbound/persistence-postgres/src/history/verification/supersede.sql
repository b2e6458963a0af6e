-- A step of a verification, which compares a topic with the delivered events that it should contain. For a page of a
-- compacted topic's records, it marks the expected events with the same key: `key_found` always, and `superseded` if a
-- record is later than the event, so that compaction may have deleted the event's own.
--
-- $1, $2: the verification and its run (attempt)
-- $3 to $7: parallel arrays of the records' key hashes, partitions, offsets, Unix milliseconds and event ids
--
-- `OFFSET 0` forces an index lookup for each row.
WITH current_topic AS MATERIALIZED (
    -- When the topic was last replaced, on the logical clock, or 0. Offsets from before that are not comparable.
    SELECT coalesce(max(t.first_seen_tick) FILTER (WHERE t.incarnation > 1), 0) AS since_tick
      FROM countersign.outbox_verification v JOIN countersign.outbox_topic t USING (destination) WHERE v.report_id = $1
), same_key AS MATERIALIZED (
    SELECT expected.ctid AS row_id, expected.key_found,
           -- The record is later by its event's outbox position, or else by its offset if that is comparable. A record
           -- without an event can otherwise be placed only by its time.
           expected.position < last_record.position
           OR CASE WHEN expected.record_offset IS NOT NULL AND expected.sent_tick >= (TABLE current_topic)
                   THEN expected.partition = last_record.partition
                        AND expected.record_offset < last_record.record_offset
                   ELSE (SELECT floor(extract(epoch FROM e.created_at) * 1000) FROM countersign.outbox_event e
                          WHERE e.position = expected.position) <= last_record.millis END AS superseded
      FROM (SELECT key_hash, partition, max(record_offset) AS record_offset, max(e.position) AS position,
                   max(millis) FILTER (WHERE e.position IS NULL) AS millis
              FROM unnest($3::bytea[], $4::integer[], $5::bigint[], $6::bigint[], $7::text[])
                   AS given (key_hash, partition, record_offset, millis, id)
              LEFT JOIN LATERAL (SELECT position FROM countersign.outbox_event
                                  WHERE event_id = given.id COLLATE "C" OFFSET 0) AS e ON true
             GROUP BY key_hash, partition) AS last_record
     CROSS JOIN LATERAL (SELECT ctid, * FROM countersign.outbox_verification_expected
                          WHERE key_hash = last_record.key_hash AND NOT superseded OFFSET 0) AS expected
     WHERE expected.run = $2
), not_superseded AS (
    -- EXCEPT leaves the superseded rows to the final UPDATE, because one statement cannot update a row twice.
    UPDATE countersign.outbox_verification_expected SET key_found = true WHERE ctid = ANY (ARRAY(
        SELECT row_id FROM same_key WHERE NOT key_found EXCEPT SELECT row_id FROM same_key WHERE superseded))
)
UPDATE countersign.outbox_verification_expected SET key_found = true, superseded = true
 WHERE ctid = ANY (ARRAY(SELECT row_id FROM same_key WHERE superseded))
