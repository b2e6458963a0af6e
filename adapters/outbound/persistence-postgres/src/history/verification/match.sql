-- Removes one expected event per identical record: events of the `record` format have no id and may be identical. A
-- record that matches none marks the expected event with its id, if there is one.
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
     WHERE ctid = ANY (ARRAY(SELECT row_id FROM matched WHERE row_id IS NOT NULL)) RETURNING 1
), marked AS (
    UPDATE countersign.outbox_verification_expected SET id_found = true WHERE ctid = ANY (ARRAY(
        SELECT x.ctid FROM matched m
         CROSS JOIN LATERAL (SELECT position FROM countersign.outbox_event WHERE event_id = m.event_id COLLATE "C" OFFSET 0) AS e
         CROSS JOIN LATERAL (SELECT ctid FROM countersign.outbox_verification_expected
                              WHERE run = $2 AND position = e.position OFFSET 0) AS x
         WHERE m.row_id IS NULL
        EXCEPT SELECT row_id FROM matched))
)
UPDATE countersign.outbox_verification SET records = records + cardinality($3), found = found + (SELECT count(*) FROM removed)
 WHERE report_id = $1
