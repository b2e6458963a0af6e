-- Publishes a contract version and its destination. A published version never changes, so the last
-- statement returns a row only if the stored one equals the given one.
--
-- $1 to $4: the contract's name, version, destination and aggregate type
-- $5 to $7: whether it is ordered, its requeue horizon in microseconds, and its sensitivity
-- $8, $9: the hash and the text of its JSON Schema
-- $10, $11: the destination's largest envelope in bytes, and whether tenants are optional, required or forbidden
INSERT INTO outbox_destination VALUES ($3, $10, $11)
    ON CONFLICT DO UPDATE SET maximum_envelope_bytes = excluded.maximum_envelope_bytes, tenants = excluded.tenants;
INSERT INTO outbox_contract VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9) ON CONFLICT DO NOTHING;
SELECT 1 FROM outbox_contract
 WHERE (contract_id, payload_version, destination, aggregate_type, ordered, requeue_horizon, sensitivity, schema_sha256)
     = ($1, $2, $3, $4, $5, $6, $7, $8);
