-- A page of the blocked ordering keys, each with its first event, which has failed or whose key is
-- paused. A parked row at position 0 marks a paused key. One call examines up to 10,000 parked
-- events; `further` is the position to continue from if there may be more.
--
-- $1, $2: the destinations and tenants, where null matches all
-- $3, $4: the position to start after, and the page size
-- $5: the limit for `blocks`, the number of events parked behind each one
WITH blocked AS MATERIALIZED (
    SELECT l.*, d.state, d.certainty, d.failure_class, d.reason, d.delivery_generation, d.row_version, d.written_at,
           coalesce(d.destination, head.fields ->> 'logicalDestination') AS destination,
           coalesce(d.tenant_scope, head.fields ->> 'tenantId', 'system') AS tenant_scope
      -- Read by position, so that the scan stops when the page is full.
      FROM (SELECT partition_key_text AS key, position FROM countersign.outbox_parked
             WHERE position > $3 AND blocks ORDER BY position LIMIT 10000) AS l
     -- The key's first blocking row, which is 0 if it is paused, and its first blocking event. Each of these lateral
     -- subqueries returns one row, so that the planner has only one possible plan.
     CROSS JOIN LATERAL (
            SELECT min(p.position) AS first_row, min(p.position) FILTER (WHERE p.position > 0) AS first_event FROM (
                SELECT position FROM countersign.outbox_parked p
                 WHERE p.partition_key_text = l.key AND p.blocks ORDER BY p.position LIMIT 2) AS p
     ) AS of_key
      LEFT JOIN LATERAL (SELECT * FROM countersign.outbox_delivery d WHERE d.position = l.position LIMIT 1) AS d ON true
      -- An event that has not failed has no delivery row, so its destination and tenant come from its JSON metadata.
      LEFT JOIN LATERAL (
            SELECT h.head::json AS fields FROM countersign.outbox_head h
             WHERE h.position = l.position AND d.position IS NULL
             LIMIT 1) AS head ON true
     WHERE of_key.first_event = l.position AND (d.state IN ('EXHAUSTED', 'HOLD') OR of_key.first_row = 0)
       AND ($1::text[] IS NULL OR coalesce(d.destination, head.fields ->> 'logicalDestination') = ANY ($1))
       AND ($2::text[] IS NULL OR coalesce(d.tenant_scope, head.fields ->> 'tenantId', 'system') = ANY ($2))
     ORDER BY l.position LIMIT $4
)
SELECT (SELECT position FROM countersign.outbox_parked
         WHERE position > $3 AND blocks ORDER BY position OFFSET 9999 LIMIT 1) AS further,
       e.event_id, s.key AS partition_key_text, s.position, s.destination, s.tenant_scope,
       e.head, e.head::json ->> 'contractId' AS contract_id,
       coalesce(s.delivery_generation, 1) AS delivery_generation, coalesce(s.row_version, 0) AS row_version,
       s.state, s.certainty, s.failure_class, s.reason,
       (extract(epoch FROM coalesce(s.written_at, e.created_at)) * 1000000)::bigint AS written_at,
       (SELECT count(*) FROM (
            SELECT FROM countersign.outbox_parked behind
             WHERE behind.partition_key_text = s.key AND behind.position > s.position
             LIMIT $5) AS limited) AS blocks
  -- An empty page still has one row, which carries `further`.
  FROM (SELECT) AS single_row
  LEFT JOIN blocked s ON true
  LEFT JOIN LATERAL (
        SELECT e.event_id, e.created_at, h.head
          FROM countersign.outbox_event e JOIN countersign.outbox_head h USING (position)
         WHERE e.position = s.position LIMIT 1) AS e ON true
 ORDER BY s.position
