-- The next events of a selection. Lanes are locked in one order, as everybody does: any may be one that events go to.
WITH next AS MATERIALIZED (
    SELECT i.position, i.delivery_generation, i.row_version, e.event_id
      FROM countersign.outbox_bulk_item i LEFT JOIN countersign.outbox_event e USING (position)
     WHERE i.bulk_id = $1 AND i.position > $2 ORDER BY i.position LIMIT $3
), locked AS MATERIALIZED (
    SELECT lane FROM countersign.outbox_lane ORDER BY lane FOR NO KEY UPDATE
)
SELECT next.* FROM next, (SELECT count(*) FROM locked) AS all_of_them ORDER BY position
