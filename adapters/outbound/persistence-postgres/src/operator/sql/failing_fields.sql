-- Returns the validation errors of up to 1,000 failed events, and the JSON Schemas of all versions of their contract as
-- one text.
--
-- $1, $2: the destination and the contract (event type)
-- $3: the tenants, or null for all
SELECT ARRAY(SELECT coalesce(reason, '') FROM countersign.outbox_delivery
              WHERE state IN ('EXHAUSTED', 'HOLD') AND coalesce(failure_class, '') = 'INVALID_PAYLOAD'
                AND destination = $1 AND contract_id = $2 AND ($3::text[] IS NULL OR tenant_scope = ANY ($3))
              LIMIT 1000) AS reasons,
       (SELECT coalesce(string_agg(schema, ''), '') FROM countersign.outbox_contract WHERE contract_id = $2) AS schemas
