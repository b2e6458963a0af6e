-- The next $3 events of bulk action $1 after position $2. It locks every lane (partition queue),
-- because the events may move to any of them, and does so in ascending order to prevent deadlocks.
WITH next AS MATERIALIZED (
    SELECT i.position, i.delivery_generation, i.row_version, e.event_id
      FROM countersign.outbox_bulk_item i LEFT JOIN countersign.outbox_event e USING (position)
     WHERE i.bulk_id = $1 AND i.position > $2 ORDER BY i.position LIMIT $3
), locked AS MATERIALIZED (
    SELECT lane FROM countersign.outbox_lane ORDER BY lane FOR NO KEY UPDATE
)
-- Counting `locked` makes it run to its end, which takes the locks.
SELECT next.* FROM next, (SELECT count(*) FROM locked) AS lock_count ORDER BY position
