-- Saves an operator's decision on an event.
--
-- $1: the event's position in the outbox
-- $2 to $4: its new state, delivery generation and row version
-- $5, $6: its ordering key, and whether it blocks the later events of that key
-- $7 to $10: its contract, destination, tenant and aggregate id
INSERT INTO outbox_delivery AS d (position, state, delivery_generation, row_version,
                                  contract_id, destination, tenant_scope, aggregate_id)
VALUES ($1, $2, $3, $4, $7, $8, $9, $10)
ON CONFLICT DO UPDATE
   SET state = $2, delivery_generation = $3, row_version = $4, written_at = excluded.written_at,
       certainty = CASE WHEN $2 <> 'READY' THEN d.certainty END,
       failure_class = CASE WHEN $2 <> 'READY' THEN d.failure_class END,
       reason = CASE WHEN $2 <> 'READY' THEN d.reason END;

-- A held event leaves the queue and is parked, and a resolved one stops blocking its ordering key.
INSERT INTO outbox_parked (partition_key_text, position, blocks)
SELECT $5, position, $6 FROM outbox_waiting WHERE $2 = 'HOLD' AND position = $1;
DELETE FROM outbox_waiting WHERE $2 = 'HOLD' AND position = $1;
DELETE FROM outbox_parked WHERE $2 NOT IN ('HOLD', 'READY') AND partition_key_text = $5 AND position = $1;

-- The new revision invalidates the relay's earlier fetches (docs/internals/protocol.md, L6).
UPDATE outbox_lane SET revision = revision + 1;
