-- Adds the events that match filters $1 to $7 to bulk action $8. It stores their current versions,
-- so that a change after the preview is noticed. Unverified events match only if $9 is true.
--
-- The filters are the states, failure class, contract, destinations, tenants, a time limit in Unix microseconds, and an
-- aggregate id. The lists are JSON arrays, and a null matches all.
INSERT INTO outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
SELECT $8, position, delivery_generation, row_version FROM outbox_delivery
 WHERE state IN (SELECT value FROM json_each($1))
   AND ($2 IS NULL OR failure_class = $2)
   AND ($3 IS NULL OR contract_id = $3)
   AND ($4 IS NULL OR destination IN (SELECT value FROM json_each($4)))
   AND ($5 IS NULL OR tenant_scope IN (SELECT value FROM json_each($5)))
   AND ($6 IS NULL OR written_at < $6)
   AND ($7 IS NULL OR aggregate_id = $7)
   AND ($9 OR state <> 'LEGACY_RECORDED_UNVERIFIED')
