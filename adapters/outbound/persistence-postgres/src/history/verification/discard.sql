-- Deletes a page of the working rows that ended runs (attempts) of topic verifications have left, and returns whether
-- there were any. $1 is the caller's verification, and $2 its run.
WITH expected AS (
    -- The expected events of all runs before the oldest running one. With none running, there is no bound.
    DELETE FROM countersign.outbox_verification_expected WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM countersign.outbox_verification_expected
         WHERE run < (SELECT coalesce(min(run), 9223372036854775807) FROM countersign.outbox_verification
                       WHERE state = 'RUNNING')
         LIMIT 20000))
    RETURNING 1
), items AS (
    -- The findings of an incomplete report: this verification has failed, or is starting again in the caller's run.
    DELETE FROM countersign.outbox_verification_item WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM countersign.outbox_verification_item
         WHERE report_id = $1 AND EXISTS (SELECT FROM countersign.outbox_verification
                                           WHERE report_id = $1
                                             AND (state = 'FAILED' OR state = 'RUNNING' AND run = $2))
         LIMIT 20000))
    RETURNING 1
)
SELECT EXISTS (TABLE expected) OR EXISTS (TABLE items) AS deleted
