-- Adds the events that match filters $1 to $7 to bulk action $8. It stores their current versions,
-- so that a change after the preview is noticed. Unverified events match only if $9 is true.
--
-- The filters are the states, failure class, contract, destinations, tenants, a time limit in Unix microseconds, and an
-- aggregate id. A null matches all.
INSERT INTO countersign.outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
SELECT $8, position, delivery_generation, row_version FROM countersign.outbox_delivery
 WHERE state = ANY ($1::text[])
   AND ($2::text IS NULL OR failure_class = $2)
   AND ($3::text IS NULL OR contract_id = $3)
   AND ($4::text[] IS NULL OR destination = ANY ($4))
   AND ($5::text[] IS NULL OR tenant_scope = ANY ($5))
   AND ($6::bigint IS NULL OR extract(epoch FROM written_at) * 1000000 < $6)
   AND ($7::text IS NULL OR aggregate_id = $7)
   AND ($9 OR state <> 'LEGACY_RECORDED_UNVERIFIED')
