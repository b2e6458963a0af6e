-- Starts to resume a consumer's newly assigned partitions. Returns the database's epoch, which changes with a restart,
-- failover or restore. Returns no row if the consumer is out of date, because its epoch or revision is not current.
--
-- $1, $2: the subscription and its topic
-- $3: the subscription's revision that the consumer knows, which a reset of its offsets raises
-- $4: the id of a replay, which does not depend on the revision, or null
-- $5: the epoch that the consumer knows, or null
--
-- The row lock orders the assignment with a concurrent reset.
WITH subscription AS MATERIALIZED (
    SELECT FROM countersign.inbox_subscription
     WHERE consumer_id = $1 AND topic = $2 AND revision = $3 AND $4::text IS NULL FOR NO KEY UPDATE
)
SELECT countersign.inbox_epoch() AS epoch
 WHERE ($4 IS NOT NULL OR EXISTS (SELECT FROM subscription))
   AND NOT countersign.inbox_lost_progress(checkpoint => NULL, passed => NULL, epoch => $5)
