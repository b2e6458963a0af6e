-- Moves a pending event to `outbox_delivery` as failed, and blocks its key if the contract is ordered. Does nothing if the
-- event is no longer pending. Also works for an event whose contract has been deleted.
WITH gone AS (
    DELETE FROM countersign.outbox_waiting WHERE lane = $1 AND position = $2 RETURNING position
), event AS MATERIALIZED (
    SELECT e.position, e.partition_key_text, coalesce(c.ordered, true) AS ordered, e.contract_id,
           coalesce(c.destination, (SELECT destination FROM countersign.outbox_lane WHERE lane = $1)) AS destination,
           coalesce(head.says ->> 'tenantId', 'system') AS tenant_scope, head.says #>> '{aggregate,id}' AS aggregate_id
      FROM gone JOIN countersign.outbox_event e USING (position)
      LEFT JOIN countersign.outbox_contract c USING (contract_id, payload_version)
     CROSS JOIN LATERAL (SELECT countersign.head(e.envelope_bytes)::json AS says) AS head
), parked AS (
    INSERT INTO countersign.outbox_parked (partition_key_text, position, blocks)
    SELECT partition_key_text, position, ordered FROM event
)
INSERT INTO countersign.outbox_delivery AS d (position, state, certainty, failure_class, reason,
                                              contract_id, destination, tenant_scope, aggregate_id)
SELECT position, $3, $4, $5, $6, contract_id, destination, tenant_scope, aggregate_id FROM event
ON CONFLICT (position) DO UPDATE
   SET state = excluded.state, certainty = excluded.certainty, failure_class = excluded.failure_class,
       reason = excluded.reason, row_version = d.row_version + 1, written_at = excluded.written_at
