-- The 100 largest groups of failed events by cause, destination and contract, within destinations
-- $1 and tenants $2. `kind` is a skip scan of the index, which finds each combination of a group
-- and a tenant. Up to 10,000 of those are examined; `more` is true if there may be others.
WITH RECURSIVE kind AS (
    (SELECT coalesce(failure_class, '') AS class, destination, contract_id, tenant_scope, written_at AS first
       FROM countersign.outbox_delivery WHERE state IN ('EXHAUSTED', 'HOLD')
      ORDER BY coalesce(failure_class, ''), destination, contract_id, tenant_scope, written_at LIMIT 1)
    UNION ALL
    SELECT further.* FROM kind CROSS JOIN LATERAL (
        SELECT coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope, d.written_at
          FROM countersign.outbox_delivery d
         WHERE d.state IN ('EXHAUSTED', 'HOLD')
           AND (coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope)
             > (kind.class, kind.destination, kind.contract_id, kind.tenant_scope)
         ORDER BY coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope, d.written_at LIMIT 1
    ) AS further
), looked AS MATERIALIZED (
    SELECT * FROM kind
     WHERE ($1::text[] IS NULL OR destination = ANY ($1)) AND ($2::text[] IS NULL OR tenant_scope = ANY ($2))
     LIMIT 10000
), alike AS MATERIALIZED (
    SELECT class, destination, contract_id, array_agg(tenant_scope) AS tenants, min(first) AS first, max(last) AS last
      FROM looked k
     CROSS JOIN LATERAL (
        SELECT d.written_at AS last FROM countersign.outbox_delivery d
         WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = k.class
           AND d.destination = k.destination AND d.contract_id = k.contract_id AND d.tenant_scope = k.tenant_scope
         ORDER BY d.written_at DESC LIMIT 1) AS last
     GROUP BY class, destination, contract_id
), most AS MATERIALIZED (
    SELECT * FROM alike a
     CROSS JOIN LATERAL (
        SELECT count(*) AS events FROM (
            SELECT FROM unnest(a.tenants) AS tenant CROSS JOIN LATERAL (
                SELECT FROM countersign.outbox_delivery d
                 WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = a.class
                   AND d.destination = a.destination AND d.contract_id = a.contract_id AND d.tenant_scope = tenant
                 LIMIT 1000) AS of_tenant
             LIMIT 1000) AS counted) AS counted
     ORDER BY events DESC, class, destination, contract_id LIMIT 100
)
-- The events parked behind the first hundred of each cause. Its own failed events do not count, as in a bulk preview.
SELECT nullif(class, '') AS failure_class, destination, contract_id, events,
       (extract(epoch FROM first) * 1000000)::bigint AS first, (extract(epoch FROM last) * 1000000)::bigint AS last, blocks,
       (SELECT count(*) = 10000 FROM looked) OR (SELECT count(*) > 100 FROM alike) AS more
  FROM most a
 CROSS JOIN LATERAL (
    SELECT ARRAY(SELECT d.position FROM countersign.outbox_delivery d
                  WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = a.class
                    AND d.destination = a.destination AND d.contract_id = a.contract_id AND d.tenant_scope = ANY (a.tenants)
                  LIMIT 100) AS positions OFFSET 0) AS few
 CROSS JOIN LATERAL (
    SELECT count(DISTINCT position) AS blocks FROM (
        SELECT behind.position FROM unnest(few.positions) AS failed (position)
          JOIN countersign.outbox_event e ON e.position = failed.position
          JOIN countersign.outbox_parked own
            ON own.partition_key_text = e.partition_key_text AND own.position = failed.position AND own.blocks
          JOIN countersign.outbox_parked behind
            ON behind.partition_key_text = e.partition_key_text AND behind.position > failed.position
         WHERE behind.position <> ALL (few.positions)
         LIMIT 1000) AS parked
     WHERE a.events <= 100 OR (SELECT (coalesce(d.failure_class, ''), d.contract_id) = (a.class, a.contract_id) AND d.state <> 'READY'
                                 FROM countersign.outbox_delivery d WHERE d.position = parked.position) IS NOT TRUE) AS blocks
 ORDER BY events DESC, class, destination, contract_id
