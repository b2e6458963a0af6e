-- A step of a verification, which compares a topic with the delivered events that it should contain. It takes a page of
-- the topic's records, and removes the events that they match from `outbox_verification_expected`.
--
-- $1, $2: the verification and its run (attempt)
-- $3, $4: parallel arrays of the records' content hashes and event ids. A record may have no id.
--
-- `OFFSET 0` forces an index lookup for each row.
WITH record AS MATERIALIZED (
    SELECT content_hash, count(*) AS copies, min(event_id) AS event_id
      FROM unnest($3::bytea[], $4::text[]) AS given (content_hash, event_id) GROUP BY content_hash
), matched AS MATERIALIZED (
    -- Events without an id can be identical, so each copy of a record matches one. `row_id` is null without a match.
    SELECT r.event_id, found.ctid AS row_id FROM record r
      LEFT JOIN LATERAL (SELECT ctid FROM (
            SELECT expected.ctid, expected.run FROM countersign.outbox_verification_expected expected
             WHERE expected.content_hash = r.content_hash OFFSET 0) AS same
            WHERE run = $2 LIMIT r.copies) AS found ON true
), removed AS (
    DELETE FROM countersign.outbox_verification_expected
     WHERE ctid = ANY (ARRAY(SELECT row_id FROM matched WHERE row_id IS NOT NULL)) RETURNING position, sent_tick
), marked AS (
    -- A record that matches nothing, but has an expected event's id, shows that this event has other content there.
    UPDATE countersign.outbox_verification_expected SET id_found = true WHERE ctid = ANY (ARRAY(
        SELECT expected.ctid FROM matched m
         CROSS JOIN LATERAL (SELECT position FROM countersign.outbox_event
                              WHERE event_id = m.event_id COLLATE "C" OFFSET 0) AS e
         CROSS JOIN LATERAL (SELECT ctid FROM countersign.outbox_verification_expected
                              WHERE run = $2 AND position = e.position OFFSET 0) AS expected
         WHERE m.row_id IS NULL
        EXCEPT SELECT row_id FROM matched))
)
UPDATE countersign.outbox_verification v
   SET records = records + cardinality($3), found = found + (SELECT count(*) FROM removed),
       -- An incarnation is one lifetime of the destination's topic. If the topic has an event that was sent only to an
       -- earlier incarnation, it is a mirror of that one, and must have its other events too. So find the incarnation
       -- of the page's oldest match. An event counts only if it was never resent, and if its record has its id, because
       -- a record without one may be a later, identical event.
       oldest_incarnation = least(oldest_incarnation, (
            SELECT (SELECT min(t.incarnation) FROM countersign.outbox_topic t
                     WHERE t.destination = v.destination
                       -- Ticks are a logical clock. An event of another publisher has no lane, and only its time.
                       AND coalesce(r.sent_tick <= t.last_seen_tick, e.lane IS NULL AND e.created_at <= t.last_seen_at))
              FROM (SELECT * FROM removed ORDER BY position LIMIT 100) AS r
             CROSS JOIN LATERAL (SELECT event_id, lane, created_at FROM countersign.outbox_event
                                  WHERE position = r.position OFFSET 0) AS e
             WHERE e.event_id = ANY ($4) AND NOT EXISTS (
                    SELECT FROM countersign.outbox_delivery d
                     WHERE d.position = r.position AND d.resent_at IS NOT NULL OFFSET 0)
             ORDER BY r.position LIMIT 1))
 WHERE report_id = $1
