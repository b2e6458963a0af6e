-- Deletes some of the expected events of ended runs, and of the items of an incomplete report ($1).
WITH expected AS (
    DELETE FROM countersign.outbox_verification_expected WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM countersign.outbox_verification_expected
         WHERE run < (SELECT coalesce(min(run), 9223372036854775807) FROM countersign.outbox_verification WHERE state = 'RUNNING')
         LIMIT 20000))
    RETURNING 1
), items AS (
    DELETE FROM countersign.outbox_verification_item WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM countersign.outbox_verification_item
         WHERE report_id = $1 AND EXISTS (SELECT FROM countersign.outbox_verification
                                           WHERE report_id = $1 AND (state = 'FAILED' OR state = 'RUNNING' AND run = $2))
         LIMIT 20000))
    RETURNING 1
)
SELECT EXISTS (TABLE expected) OR EXISTS (TABLE items) AS deleted
