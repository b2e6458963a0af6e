-- Records the failure of the pending event at the outbox position $1. It does nothing if the event has left the queue.
--
-- $2: its new state, EXHAUSTED or HOLD
-- $3 to $5: how certain it is that the broker lacks the event, the failure's class, and its reason
INSERT INTO outbox_delivery AS d (position, state, certainty, failure_class, reason,
                                  contract_id, destination, tenant_scope, aggregate_id)
SELECT e.position, $2, $3, $4, $5, e.contract_id,
       coalesce(c.destination, json_extract(h.head, '$.logicalDestination')),
       coalesce(json_extract(h.head, '$.tenantId'), 'system'),
       json_extract(h.head, '$.aggregate.id')
  FROM outbox_waiting w JOIN outbox_event e USING (position) JOIN outbox_head h USING (position)
  LEFT JOIN outbox_contract c USING (contract_id, payload_version)
 WHERE w.position = $1
ON CONFLICT DO UPDATE
   SET state = excluded.state, certainty = excluded.certainty, failure_class = excluded.failure_class,
       reason = excluded.reason, row_version = d.row_version + 1, written_at = excluded.written_at
