-- Saves an operator's decision, which puts the event at position $2 into state $3. A held event
-- leaves the queue and is parked, and a resolved one stops blocking its ordering key. The new lane
-- revision invalidates the relay's earlier fetches (protocol rule L6).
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
UPDATE countersign.outbox_lane SET revision = revision + 1
 -- Later events of the key may be in another lane by now.
 WHERE lane = ANY (ARRAY[$1, (SELECT d.first_lane + countersign.partition_of_event($6, e.key_hash, d.partitions)
                                FROM countersign.outbox_destination d, countersign.outbox_event e
                               WHERE d.destination = $9 AND e.position = $2)])
