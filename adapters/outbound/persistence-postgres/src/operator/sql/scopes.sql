-- The first event of each ordering scope that stands still, in their order: in trouble, or kept back with its scope.
-- Ten thousand parked events are looked at in one call; `further` tells where to go on when there may be more.
WITH still AS MATERIALIZED (
    SELECT l.*, d.state, d.certainty, d.failure_class, d.reason, d.delivery_generation, d.row_version, d.written_at,
           coalesce(d.destination, head.says ->> 'logicalDestination') AS destination,
           coalesce(d.tenant_scope, head.says ->> 'tenantId', 'system') AS tenant_scope
      -- Read in their order, so that it ends with the page.
      FROM (SELECT partition_key_text AS key, position FROM countersign.outbox_parked
             WHERE position > $3 AND blocks ORDER BY position LIMIT 10000) AS l
     -- One row each, so that the planner has one way to go.
     CROSS JOIN LATERAL (
            SELECT min(p.position) AS fence, min(p.position) FILTER (WHERE p.position > 0) AS first FROM (
                SELECT position FROM countersign.outbox_parked p
                 WHERE p.partition_key_text = l.key AND p.blocks ORDER BY p.position LIMIT 2) AS p
     ) AS scope
      LEFT JOIN LATERAL (SELECT * FROM countersign.outbox_delivery d WHERE d.position = l.position LIMIT 1) AS d ON true
      LEFT JOIN LATERAL (
            SELECT h.head::json AS says FROM countersign.outbox_head h WHERE h.position = l.position AND d.position IS NULL
             LIMIT 1) AS head ON true
     WHERE scope.first = l.position AND (d.state IN ('EXHAUSTED', 'HOLD') OR scope.fence = 0)
       AND ($1::text[] IS NULL OR coalesce(d.destination, head.says ->> 'logicalDestination') = ANY ($1))
       AND ($2::text[] IS NULL OR coalesce(d.tenant_scope, head.says ->> 'tenantId', 'system') = ANY ($2))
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
             LIMIT $5) AS kept_back) AS blocks
  FROM (SELECT) AS one
  LEFT JOIN still s ON true
  LEFT JOIN LATERAL (
        SELECT e.event_id, e.created_at, h.head
          FROM countersign.outbox_event e JOIN countersign.outbox_head h USING (position)
         WHERE e.position = s.position LIMIT 1) AS e ON true
 ORDER BY s.position
