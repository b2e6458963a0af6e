-- Stores and returns the preview of bulk action $1: its selected events (`matched`), their ordering
-- keys (`scopes`), and the other events that are parked under those keys (`waiting`).
UPDATE outbox_bulk AS b SET matched = effect.matched, scopes = effect.scopes, waiting = effect.waiting
  FROM (SELECT coalesce(sum(events), 0) AS matched, count(*) AS scopes,
               coalesce(sum((SELECT count(*) FROM outbox_parked p
                              WHERE p.partition_key_text = key AND p.position > 0
                                AND NOT EXISTS (SELECT 1 FROM outbox_bulk_item i
                                                 WHERE i.bulk_id = $1 AND i.position = p.position))), 0) AS waiting
          FROM (SELECT e.partition_key_text AS key, count(*) AS events
                  FROM outbox_bulk_item i JOIN outbox_event e USING (position)
                 WHERE i.bulk_id = $1 GROUP BY e.partition_key_text)) AS effect
 WHERE b.bulk_id = $1
RETURNING matched, scopes, waiting
