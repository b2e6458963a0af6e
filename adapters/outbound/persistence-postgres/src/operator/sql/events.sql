-- A page of the events that have failed or that an operator has acted on, by position. One call
-- examines up to 10,000 rows; `further` is the position to continue from if there may be more.
--
-- $1: the states
-- $2 to $7: the failure class, contract, destinations, tenants, time limit in Unix microseconds, and aggregate id.
--   Null matches all.
-- $8, $9: the position to start after, and the page size
-- $10: the limit for `blocks`, the number of events parked behind each one
WITH examined AS MATERIALIZED (
    -- Without an aggregate id, read each state's events from the index by state.
    SELECT found.* FROM unnest($1::text[]) AS wanted (state)
     CROSS JOIN LATERAL (
        -- The two bounds amount to an equality, but keep the planner from choosing another index.
        SELECT * FROM countersign.outbox_delivery d
         WHERE $7::text IS NULL AND (d.state, d.position) > (wanted.state, $8) AND d.state <= wanted.state
         ORDER BY d.state, d.position LIMIT 10000) AS found
     UNION ALL
    -- With one, use the index by aggregate in the same way.
    SELECT found.* FROM (
        SELECT * FROM countersign.outbox_delivery d
         WHERE (d.aggregate_id, d.position) > ($7, $8) AND d.aggregate_id <= $7
         ORDER BY d.aggregate_id, d.position LIMIT 10000) AS found
     ORDER BY position LIMIT 10000
), page AS MATERIALIZED (
    SELECT * FROM examined
     WHERE state = ANY ($1::text[])
       AND ($2::text IS NULL OR failure_class = $2)
       AND ($3::text IS NULL OR contract_id = $3)
       AND ($4::text[] IS NULL OR destination = ANY ($4))
       AND ($5::text[] IS NULL OR tenant_scope = ANY ($5))
       AND ($6::bigint IS NULL OR extract(epoch FROM written_at) * 1000000 < $6)
     ORDER BY position LIMIT $9
)
SELECT (SELECT max(position) FROM examined HAVING count(*) = 10000) AS further,
       e.event_id, e.partition_key_text, f.position, f.destination, f.tenant_scope, f.contract_id,
       (SELECT head FROM countersign.outbox_head h WHERE h.position = f.position) AS head,
       f.delivery_generation, f.row_version, f.state, f.certainty, f.failure_class, f.reason,
       (extract(epoch FROM f.written_at) * 1000000)::bigint AS written_at,
       (SELECT count(*) FROM (
            SELECT FROM countersign.outbox_parked own
              JOIN countersign.outbox_parked behind USING (partition_key_text)
             WHERE own.partition_key_text = e.partition_key_text AND own.position = f.position AND own.blocks
               AND behind.position > f.position
             LIMIT $10) AS limited) AS blocks
  -- An empty page still has one row, which carries `further`.
  FROM (SELECT) AS single_row
  LEFT JOIN (page f JOIN countersign.outbox_event e USING (position)) ON true
 ORDER BY f.position
