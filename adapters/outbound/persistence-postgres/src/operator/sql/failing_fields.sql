-- The validation errors of up to 1,000 of a contract's failed events, and the text of its schemas.
SELECT ARRAY(SELECT coalesce(reason, '') FROM countersign.outbox_delivery
              WHERE state IN ('EXHAUSTED', 'HOLD') AND coalesce(failure_class, '') = 'INVALID_PAYLOAD'
                AND destination = $1 AND contract_id = $2 AND ($3::text[] IS NULL OR tenant_scope = ANY ($3))
              LIMIT 1000) AS reasons,
       (SELECT coalesce(string_agg(schema, ''), '') FROM countersign.outbox_contract WHERE contract_id = $2) AS schemas
