-- A page of the events that have failed or that an operator has acted on, by position. One call
-- examines up to 10,000 rows; `further` is the position to continue from if there may be more.
--
-- $1: the states
-- $2 to $7: the failure class, contract, destinations, tenants, time limit in Unix microseconds, and aggregate id.
--   Null matches all. The lists are JSON arrays.
-- $8, $9: the position to start after, and the page size
-- $10: the limit for `blocks`, the number of events parked behind each one
WITH examined AS MATERIALIZED (
    -- Only one branch has rows: the first reads by state, and the second by the aggregate id if there is one.
    SELECT * FROM (
        SELECT * FROM outbox_delivery
         WHERE $7 IS NULL AND state IN (SELECT value FROM json_each($1)) AND position > $8
         ORDER BY position LIMIT 10000)
     UNION ALL
    SELECT * FROM (
        SELECT * FROM outbox_delivery WHERE aggregate_id = $7 AND position > $8 ORDER BY position LIMIT 10000)
), page AS MATERIALIZED (
    SELECT * FROM examined
     WHERE state IN (SELECT value FROM json_each($1))
       AND ($2 IS NULL OR failure_class = $2)
       AND ($3 IS NULL OR contract_id = $3)
       AND ($4 IS NULL OR destination IN (SELECT value FROM json_each($4)))
       AND ($5 IS NULL OR tenant_scope IN (SELECT value FROM json_each($5)))
       AND ($6 IS NULL OR written_at < $6)
     ORDER BY position LIMIT $9
)
SELECT (SELECT max(position) FROM examined HAVING count(*) = 10000) AS further,
       e.event_id, e.partition_key_text, f.*, (SELECT head FROM outbox_head h WHERE h.position = f.position) AS head,
       (SELECT count(*) FROM (
            SELECT 1 FROM outbox_parked own JOIN outbox_parked behind USING (partition_key_text)
             WHERE own.partition_key_text = e.partition_key_text AND own.position = f.position AND own.blocks
               AND behind.position > f.position
             LIMIT $10)) AS blocks
  -- An empty page still has one row, which carries `further`.
  FROM (SELECT 1) AS single_row
  LEFT JOIN page f ON true LEFT JOIN outbox_event e ON e.position = f.position
 ORDER BY f.position
