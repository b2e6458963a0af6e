-- A step of a verification, which compares a topic with the delivered events that it should contain. It moves events
-- that were not found from the expected set to the report. All are counted, and the MISSING and DIFFERENT ones are also
-- listed. An event that was deleted during the run gets a null `absence`, and is taken out of the total.
--
-- $1, $2: the verification and its run (attempt)
-- $3, $4: parallel arrays of the events' outbox positions, and of the reasons for their absence
--
-- `OFFSET 0` forces an index lookup for each row.
WITH absent AS MATERIALIZED (
    SELECT expected.ctid AS row_id, given.position, expected.partition, expected.record_offset, e.event_id,
           CASE WHEN e.event_id IS NOT NULL THEN given.absence END AS absence
      FROM unnest($3::bigint[], $4::text[]) AS given (position, absence)
     CROSS JOIN LATERAL (SELECT ctid, * FROM countersign.outbox_verification_expected
                          WHERE run = $2 AND position = given.position OFFSET 0) AS expected
      LEFT JOIN LATERAL (SELECT event_id FROM countersign.outbox_event WHERE position = given.position OFFSET 0) AS e
        ON true
), removed AS (
    DELETE FROM countersign.outbox_verification_expected WHERE ctid = ANY (ARRAY(SELECT row_id FROM absent))
), items AS (
    INSERT INTO countersign.outbox_verification_item (report_id, position, problem, event_id, partition, record_offset)
    SELECT $1, position, absence, event_id, partition, record_offset FROM absent
     WHERE absence IN ('MISSING', 'DIFFERENT')
)
UPDATE countersign.outbox_verification v SET (events, missing, different, expired, compacted, other_topic) = (
    SELECT v.events - count(*) FILTER (WHERE absence IS NULL),
           v.missing + count(*) FILTER (WHERE absence = 'MISSING'),
           v.different + count(*) FILTER (WHERE absence = 'DIFFERENT'),
           v.expired + count(*) FILTER (WHERE absence = 'EXPIRED'),
           v.compacted + count(*) FILTER (WHERE absence = 'COMPACTED'),
           v.other_topic + count(*) FILTER (WHERE absence = 'OTHER_TOPIC')
      FROM absent)
 WHERE report_id = $1
