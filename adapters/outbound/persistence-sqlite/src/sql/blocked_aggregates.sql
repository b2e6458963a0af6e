-- A page of the blocked ordering keys, each with its first event, which has failed or whose key is
-- paused. A parked row at position 0 marks a paused key. One call examines up to 10,000 parked
-- events; `further` is the position to continue from if there may be more.
--
-- $1, $2: the destinations and tenants, where null matches all
-- $3, $4: the position to start after, and the page size
-- $5: the limit for `blocks`, the number of events parked behind each one
WITH examined AS MATERIALIZED (
    SELECT partition_key_text, position FROM outbox_parked WHERE position > $3 AND blocks ORDER BY position LIMIT 10000
), blocked AS MATERIALIZED (
    SELECT l.*, h.head, d.state, d.certainty, d.failure_class, d.reason, d.written_at,
           coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
           h.head ->> 'logicalDestination' AS destination, coalesce(h.head ->> 'tenantId', 'system') AS tenant_scope
      FROM examined l JOIN outbox_head h USING (position) LEFT JOIN outbox_delivery d USING (position)
     WHERE NOT EXISTS (
            SELECT 1 FROM outbox_parked earlier
             WHERE earlier.partition_key_text = l.partition_key_text AND earlier.blocks
               AND earlier.position > 0 AND earlier.position < l.position)
       AND (d.state IN ('EXHAUSTED', 'HOLD') OR EXISTS (
            SELECT 1 FROM outbox_parked pause
             WHERE pause.partition_key_text = l.partition_key_text AND pause.position = 0))
       AND ($1 IS NULL OR h.head ->> 'logicalDestination' IN (SELECT value FROM json_each($1)))
       AND ($2 IS NULL OR coalesce(h.head ->> 'tenantId', 'system') IN (SELECT value FROM json_each($2)))
     ORDER BY l.position LIMIT $4
)
SELECT (SELECT max(position) FROM examined HAVING count(*) = 10000) AS further,
       e.event_id, e.contract_id, s.partition_key_text, s.position, s.destination, s.tenant_scope, s.head,
       s.delivery_generation, s.row_version, s.state, s.certainty, s.failure_class, s.reason,
       coalesce(s.written_at, e.created_at) AS written_at,
       (SELECT count(*) FROM (
            SELECT 1 FROM outbox_parked behind
             WHERE behind.partition_key_text = s.partition_key_text AND behind.position > s.position
             LIMIT $5)) AS blocks
  -- An empty page still has one row, which carries `further`.
  FROM (SELECT 1) AS single_row
  LEFT JOIN blocked s ON true LEFT JOIN outbox_event e ON e.position = s.position
 ORDER BY s.position
