-- A step of a verification, which compares a topic with the delivered events that it should contain. It stops expecting
-- those of the given events for whose key no record was found. They stay in the report's total, but get no verdict.
--
-- $1: the verification's run (attempt)
-- $2: the events' outbox positions
--
-- `OFFSET 0` forces an index lookup for each row.
DELETE FROM countersign.outbox_verification_expected WHERE ctid = ANY (ARRAY(
    SELECT expected.ctid FROM unnest($2::bigint[]) AS given (position)
     CROSS JOIN LATERAL (SELECT ctid, * FROM countersign.outbox_verification_expected
                          WHERE run = $1 AND position = given.position OFFSET 0) AS expected
     WHERE expected.key_hash IS NOT NULL AND NOT expected.key_found))
