-- Stores an erasure request. A concurrent duplicate inserts nothing, and is recognized by its
-- idempotency key.
INSERT INTO countersign.outbox_erasure (erasure_id, aggregate_id, aggregate_sha256, aggregate_type, tenant_scope, requested_by, reference)
VALUES ($1, $2, sha256(convert_to($2, 'UTF8')), $3, $4, $5, $6)
    ON CONFLICT DO NOTHING
