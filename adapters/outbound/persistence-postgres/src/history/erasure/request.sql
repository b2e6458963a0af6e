-- Stores a request to erase the events of an aggregate or a tenant. A concurrent duplicate inserts nothing.
--
-- $1: the erasure's id, which is the request's idempotency key
-- $2 to $4: the aggregate id, aggregate type and tenant, of which a null matches any
-- $5, $6: the operator, and the ticket that the request refers to
INSERT INTO countersign.outbox_erasure (erasure_id, aggregate_id, aggregate_sha256, aggregate_type, tenant_scope,
                                        requested_by, reference)
VALUES ($1, $2, sha256(convert_to($2, 'UTF8')), $3, $4, $5, $6)
    ON CONFLICT DO NOTHING
