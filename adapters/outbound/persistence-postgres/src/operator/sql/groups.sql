-- Returns the 100 largest groups of failed events (EXHAUSTED or HOLD) by cause, destination and contract. `more` is
-- true if there may be others. Each has its number of `events`, the times of its `first` and `last` failure in Unix
-- microseconds, and the number of events that it `blocks`. Both counts stop at 1,000.
--
-- $1, $2: the destinations and tenants, where null matches all
--
-- The conditions repeat `coalesce(failure_class, '')`, which is the index's expression.
WITH RECURSIVE combination AS (
    -- A skip scan of the index, which finds each combination of a group and a tenant, with its first failure.
    (SELECT coalesce(failure_class, '') AS class, destination, contract_id, tenant_scope, written_at AS first
       FROM countersign.outbox_delivery WHERE state IN ('EXHAUSTED', 'HOLD')
      ORDER BY coalesce(failure_class, ''), destination, contract_id, tenant_scope, written_at LIMIT 1)
    UNION ALL
    SELECT following.* FROM combination CROSS JOIN LATERAL (
        SELECT coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope, d.written_at
          FROM countersign.outbox_delivery d
         WHERE d.state IN ('EXHAUSTED', 'HOLD')
           AND (coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope)
             > (combination.class, combination.destination, combination.contract_id, combination.tenant_scope)
         ORDER BY coalesce(d.failure_class, ''), d.destination, d.contract_id, d.tenant_scope, d.written_at LIMIT 1
    ) AS following
), examined AS MATERIALIZED (
    SELECT * FROM combination
     WHERE ($1::text[] IS NULL OR destination = ANY ($1)) AND ($2::text[] IS NULL OR tenant_scope = ANY ($2))
     LIMIT 10000
), failure_group AS MATERIALIZED (
    -- Merge the tenants of each group, and look up its last failure.
    SELECT class, destination, contract_id, array_agg(tenant_scope) AS tenants, min(first) AS first, max(last) AS last
      FROM examined part
     CROSS JOIN LATERAL (
        SELECT d.written_at AS last FROM countersign.outbox_delivery d
         WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = part.class
           AND d.destination = part.destination AND d.contract_id = part.contract_id
           AND d.tenant_scope = part.tenant_scope
         ORDER BY d.written_at DESC LIMIT 1) AS last
     GROUP BY class, destination, contract_id
), largest AS MATERIALIZED (
    SELECT * FROM failure_group grp
     CROSS JOIN LATERAL (
        SELECT count(*) AS events FROM (
            SELECT FROM unnest(grp.tenants) AS tenant CROSS JOIN LATERAL (
                SELECT FROM countersign.outbox_delivery d
                 WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = grp.class
                   AND d.destination = grp.destination AND d.contract_id = grp.contract_id AND d.tenant_scope = tenant
                 LIMIT 1000) AS of_tenant
             LIMIT 1000) AS counted) AS counted
     ORDER BY events DESC, class, destination, contract_id LIMIT 100
)
SELECT nullif(class, '') AS failure_class, destination, contract_id, events,
       (extract(epoch FROM first) * 1000000)::bigint AS first, (extract(epoch FROM last) * 1000000)::bigint AS last,
       blocks,
       (SELECT count(*) = 10000 FROM examined) OR (SELECT count(*) > 100 FROM failure_group) AS more
  FROM largest grp
 -- Take a sample of 100 of the group's events, by their positions in the outbox.
 CROSS JOIN LATERAL (
    SELECT ARRAY(SELECT d.position FROM countersign.outbox_delivery d
                  WHERE d.state IN ('EXHAUSTED', 'HOLD') AND coalesce(d.failure_class, '') = grp.class
                    AND d.destination = grp.destination AND d.contract_id = grp.contract_id
                    AND d.tenant_scope = ANY (grp.tenants)
                  LIMIT 100) AS positions OFFSET 0) AS sample
 -- Count the later events of their ordering keys, which are parked behind them.
 CROSS JOIN LATERAL (
    SELECT count(DISTINCT position) AS blocks FROM (
        SELECT behind.position FROM unnest(sample.positions) AS failed (position)
          JOIN countersign.outbox_event e ON e.position = failed.position
          JOIN countersign.outbox_parked own
            ON own.partition_key_text = e.partition_key_text AND own.position = failed.position AND own.blocks
          JOIN countersign.outbox_parked behind
            ON behind.partition_key_text = e.partition_key_text AND behind.position > failed.position
         WHERE behind.position <> ALL (sample.positions)
         LIMIT 1000) AS parked
     -- The group's own failed events do not count. In a larger group than the sample, each must be looked up.
     WHERE grp.events <= 100
        OR (SELECT (coalesce(d.failure_class, ''), d.contract_id) = (grp.class, grp.contract_id) AND d.state <> 'READY'
              FROM countersign.outbox_delivery d WHERE d.position = parked.position) IS NOT TRUE) AS blocks
 ORDER BY events DESC, class, destination, contract_id
