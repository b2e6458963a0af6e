-- Stores and returns the preview of bulk action $1: its selected events (`matched`), their ordering
-- keys (`scopes`), and the other events that are parked under those keys (`waiting`).
WITH selected AS MATERIALIZED (
    SELECT e.partition_key_text AS key, count(*) AS events
      FROM countersign.outbox_bulk_item i JOIN countersign.outbox_event e USING (position)
     WHERE i.bulk_id = $1 GROUP BY e.partition_key_text
), effect AS MATERIALIZED (
    SELECT sum(events)::bigint AS matched, count(*) AS scopes,
           coalesce(sum((SELECT count(*) FROM countersign.outbox_parked p
                          WHERE p.partition_key_text = key AND p.position > 0
                            AND NOT EXISTS (SELECT FROM countersign.outbox_bulk_item i
                                             WHERE i.bulk_id = $1 AND i.position = p.position))), 0)::bigint AS waiting
      FROM selected
)
UPDATE countersign.outbox_bulk b
   SET matched = coalesce(effect.matched, 0), scopes = effect.scopes, waiting = effect.waiting
  FROM effect WHERE b.bulk_id = $1
RETURNING b.matched, b.scopes, b.waiting
