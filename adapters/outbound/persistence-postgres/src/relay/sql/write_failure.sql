-- Records that a pending event has failed: moves it from the queue to `outbox_parked`, where it blocks the later events
-- of its key if its contract is ordered, and saves the failure in `outbox_delivery`. It does nothing if the event is no
-- longer pending, and also works for an event whose contract has been deleted.
--
-- $1, $2: the event's lane (the queue of its partition), and its position in the outbox
-- $3: its new state, EXHAUSTED or HOLD
-- $4 to $6: how certain it is that the broker lacks the event, the failure's class, and its reason
WITH dequeued AS (
    DELETE FROM countersign.outbox_waiting WHERE lane = $1 AND position = $2 RETURNING position
), event AS MATERIALIZED (
    SELECT e.position, e.partition_key_text, coalesce(c.ordered, true) AS ordered, e.contract_id,
           coalesce(c.destination, (SELECT destination FROM countersign.outbox_lane WHERE lane = $1)) AS destination,
           coalesce(head.fields ->> 'tenantId', 'system') AS tenant_scope,
           head.fields #>> '{aggregate,id}' AS aggregate_id
      FROM dequeued JOIN countersign.outbox_event e USING (position)
      LEFT JOIN countersign.outbox_contract c USING (contract_id, payload_version)
     CROSS JOIN LATERAL (SELECT countersign.head(e.envelope_bytes)::json AS fields) AS head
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
