-- Records the failure of the pending event at position $1. Does nothing if it has left the queue.
INSERT INTO outbox_delivery AS d (position, state, certainty, failure_class, reason,
                                  contract_id, destination, tenant_scope, aggregate_id)
SELECT e.position, $2, $3, $4, $5, e.contract_id,
       coalesce(c.destination, json_extract(h.head, '$.logicalDestination')), coalesce(json_extract(h.head, '$.tenantId'), 'system'),
       json_extract(h.head, '$.aggregate.id')
  FROM outbox_waiting w JOIN outbox_event e USING (position) JOIN outbox_head h USING (position)
  LEFT JOIN outbox_contract c USING (contract_id, payload_version)
 WHERE w.position = $1
ON CONFLICT DO UPDATE
   SET state = excluded.state, certainty = excluded.certainty, failure_class = excluded.failure_class,
       reason = excluded.reason, row_version = d.row_version + 1, written_at = excluded.written_at
