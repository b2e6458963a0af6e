-- Adds failed events that an operator has listed to a bulk action, unless they have changed or are outside its filter.
--
-- $1: the bulk action
-- $2 to $4: parallel arrays of the event ids, and of the delivery generations and row versions that the operator saw
-- $5 to $7: the allowed states, destinations and tenants. Null allows all destinations or tenants.
INSERT INTO countersign.outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
SELECT $1, d.position, d.delivery_generation, d.row_version
  FROM (SELECT DISTINCT *
          FROM unnest($2::text[], $3::bigint[], $4::bigint[]) AS l (event_id, generation, version)) AS listed
  JOIN countersign.outbox_event e ON e.event_id = listed.event_id
  JOIN countersign.outbox_delivery d ON d.position = e.position
 WHERE (d.delivery_generation, d.row_version) = (listed.generation, listed.version)
   AND d.state = ANY ($5::text[])
   AND ($6::text[] IS NULL OR d.destination = ANY ($6))
   AND ($7::text[] IS NULL OR d.tenant_scope = ANY ($7))
