-- Returns the epoch, unless it is no longer $5 or the subscription has left revision $3. The row lock orders the
-- assignment with a reset. Replay $4 does not depend on the subscription's row.
WITH subscription AS MATERIALIZED (
    SELECT FROM countersign.inbox_subscription
     WHERE consumer_id = $1 AND topic = $2 AND revision = $3 AND $4::text IS NULL FOR NO KEY UPDATE
)
SELECT countersign.inbox_epoch() AS epoch
 WHERE ($4 IS NOT NULL OR EXISTS (SELECT FROM subscription)) AND NOT countersign.inbox_lost_progress(NULL, NULL, $5)
