-- A step of a verification, which compares a topic with the delivered events that it should
-- contain. $1 is the report and $2 the run. `OFFSET 0` forces an index lookup per row.
--
-- Removes one expected event per identical record: events of the `record` format have no id and may
-- be identical. A record that matches none marks the expected event with its id, if there is one.
WITH record AS MATERIALIZED (
    SELECT content_hash, count(*) AS copies, min(event_id) AS event_id
      FROM unnest($3::bytea[], $4::text[]) AS given (content_hash, event_id) GROUP BY content_hash
), matched AS MATERIALIZED (
    SELECT r.event_id, found.ctid AS row_id FROM record r
      LEFT JOIN LATERAL (SELECT ctid FROM (
            SELECT x.ctid, x.run FROM countersign.outbox_verification_expected x
             WHERE x.content_hash = r.content_hash OFFSET 0) AS same WHERE run = $2 LIMIT r.copies) AS found ON true
), removed AS (
    DELETE FROM countersign.outbox_verification_expected
     WHERE ctid = ANY (ARRAY(SELECT row_id FROM matched WHERE row_id IS NOT NULL)) RETURNING position, sent_tick
), marked AS (
    UPDATE countersign.outbox_verification_expected SET id_found = true WHERE ctid = ANY (ARRAY(
        SELECT x.ctid FROM matched m
         CROSS JOIN LATERAL (SELECT position FROM countersign.outbox_event WHERE event_id = m.event_id COLLATE "C" OFFSET 0) AS e
         CROSS JOIN LATERAL (SELECT ctid FROM countersign.outbox_verification_expected
                              WHERE run = $2 AND position = e.position OFFSET 0) AS x
         WHERE m.row_id IS NULL
        EXCEPT SELECT row_id FROM matched))
)
UPDATE countersign.outbox_verification v
   SET records = records + cardinality($3), found = found + (SELECT count(*) FROM removed),
       -- Only a mirror has an event that was sent once, while an earlier incarnation was still seen. A record without the event's id
       -- may be a later twin.
       oldest_incarnation = least(oldest_incarnation, (
            SELECT (SELECT min(t.incarnation) FROM countersign.outbox_topic t
                     WHERE t.destination = v.destination
                       AND coalesce(r.sent_tick <= t.last_seen_tick, e.lane IS NULL AND e.created_at <= t.last_seen_at))
              FROM (SELECT * FROM removed ORDER BY position LIMIT 100) AS r
             CROSS JOIN LATERAL (SELECT event_id, lane, created_at FROM countersign.outbox_event WHERE position = r.position OFFSET 0) AS e
             WHERE e.event_id = ANY ($4) AND NOT EXISTS (
                    SELECT FROM countersign.outbox_delivery d WHERE d.position = r.position AND d.resent_at IS NOT NULL OFFSET 0)
             ORDER BY r.position LIMIT 1))
 WHERE report_id = $1
