-- Adds the listed failed events to bulk action $1, if they have the listed versions and are within its filter.
INSERT INTO countersign.outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
SELECT $1, d.position, d.delivery_generation, d.row_version
  FROM (SELECT DISTINCT * FROM unnest($2::text[], $3::bigint[], $4::bigint[]) AS l (event_id, generation, version)) AS listed
  JOIN countersign.outbox_event e ON e.event_id = listed.event_id
  JOIN countersign.outbox_delivery d ON d.position = e.position
 WHERE (d.delivery_generation, d.row_version) = (listed.generation, listed.version)
   AND d.state = ANY ($5::text[])
   AND ($6::text[] IS NULL OR d.destination = ANY ($6))
   AND ($7::text[] IS NULL OR d.tenant_scope = ANY ($7))
