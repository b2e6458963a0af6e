-- A page of the blocked ordering keys, each with its first event, which has failed or whose key is
-- paused. A parked row at position 0 marks a paused key. One call examines up to 10,000 parked
-- events; `further` is the position to continue from if there may be more.
--
-- $1, $2: the destinations and tenants, where null matches all
-- $3, $4: the position to start after, and the page size
-- $5: the limit for `blocks`, the number of events parked behind each one
WITH looked AS MATERIALIZED (
    SELECT partition_key_text, position FROM outbox_parked WHERE position > $3 AND blocks ORDER BY position LIMIT 10000
), still AS MATERIALIZED (
    SELECT l.*, h.head, d.state, d.certainty, d.failure_class, d.reason, d.written_at,
           coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
           h.head ->> 'logicalDestination' AS destination, coalesce(h.head ->> 'tenantId', 'system') AS tenant_scope
      FROM looked l JOIN outbox_head h USING (position) LEFT JOIN outbox_delivery d USING (position)
     WHERE NOT EXISTS (
            SELECT 1 FROM outbox_parked before
             WHERE before.partition_key_text = l.partition_key_text AND before.blocks
               AND before.position > 0 AND before.position < l.position)
       AND (d.state IN ('EXHAUSTED', 'HOLD') OR EXISTS (
            SELECT 1 FROM outbox_parked fence
             WHERE fence.partition_key_text = l.partition_key_text AND fence.position = 0))
       AND ($1 IS NULL OR h.head ->> 'logicalDestination' IN (SELECT value FROM json_each($1)))
       AND ($2 IS NULL OR coalesce(h.head ->> 'tenantId', 'system') IN (SELECT value FROM json_each($2)))
     ORDER BY l.position LIMIT $4
)
SELECT (SELECT max(position) FROM looked HAVING count(*) = 10000) AS further,
       e.event_id, e.contract_id, s.partition_key_text, s.position, s.destination, s.tenant_scope, s.head,
       s.delivery_generation, s.row_version, s.state, s.certainty, s.failure_class, s.reason,
       coalesce(s.written_at, e.created_at) AS written_at,
       (SELECT count(*) FROM (
            SELECT 1 FROM outbox_parked behind
             WHERE behind.partition_key_text = s.partition_key_text AND behind.position > s.position
             LIMIT $5)) AS blocks
  FROM (SELECT 1) AS one
  LEFT JOIN still s ON true LEFT JOIN outbox_event e ON e.position = s.position
 ORDER BY s.position
