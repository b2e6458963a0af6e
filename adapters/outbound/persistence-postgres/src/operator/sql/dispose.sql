-- Saves an operator's decision on an event. A held event leaves the queue and is parked, and a resolved one (in any
-- state but HOLD and READY) stops blocking its ordering key. A requeued one (READY) loses its failure.
--
-- $1, $2: the event's lane (the queue of its partition), and its position in the outbox
-- $3 to $5: its new state, delivery generation and row version
-- $6, $7: its ordering key, and whether it blocks the later events of that key
-- $8 to $11: its contract, destination, tenant and aggregate id
WITH delivery AS (
    INSERT INTO countersign.outbox_delivery AS d (position, delivery_generation, row_version, state,
                                                  contract_id, destination, tenant_scope, aggregate_id)
    VALUES ($2, $4, $5, $3, $8, $9, $10, $11)
    ON CONFLICT (position) DO UPDATE
       SET delivery_generation = $4, row_version = $5, state = $3, written_at = clock_timestamp(),
           certainty = CASE WHEN $3 <> 'READY' THEN d.certainty END,
           failure_class = CASE WHEN $3 <> 'READY' THEN d.failure_class END,
           reason = CASE WHEN $3 <> 'READY' THEN d.reason END
), held AS (
    DELETE FROM countersign.outbox_waiting WHERE $3 = 'HOLD' AND lane = $1 AND position = $2 RETURNING position
), parked AS (
    INSERT INTO countersign.outbox_parked (partition_key_text, position, blocks)
    SELECT $6, position, $7 FROM held
), resolved AS (
    DELETE FROM countersign.outbox_parked
     WHERE $3 NOT IN ('HOLD', 'READY') AND partition_key_text = $6 AND position = $2
)
-- The new revision invalidates the relay's earlier fetches (docs/internals/protocol.md, L6).
UPDATE countersign.outbox_lane SET revision = revision + 1
 -- The event's own lane, and the one that its key maps to now, which may have the key's later events.
 WHERE lane = ANY (ARRAY[$1, (SELECT d.first_lane + countersign.partition_of_event($6, e.key_hash, d.partitions)
                                FROM countersign.outbox_destination d, countersign.outbox_event e
                               WHERE d.destination = $9 AND e.position = $2)])
