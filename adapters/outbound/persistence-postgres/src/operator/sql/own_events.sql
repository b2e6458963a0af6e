-- Counts the unresolved and the missing events of some tenants, by destination. An event's tenant is only in its
-- envelope, so this examines a limited number of the oldest events of each kind, whichever tenants they have.
--
-- $1, $2: the destinations and tenants, where null matches all
-- $3: that limit
WITH examined (position, kind) AS MATERIALIZED (
    (SELECT w.position, 'pending' FROM countersign.outbox_lane l CROSS JOIN LATERAL (
        SELECT position FROM countersign.outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position LIMIT $3) AS w
      WHERE $1::text[] IS NULL OR l.destination = ANY ($1) ORDER BY w.position LIMIT $3)
    UNION ALL
    -- These include the failed events. A row at position 0 only marks a paused key.
    (SELECT position, 'parked' FROM countersign.outbox_parked WHERE position > 0 ORDER BY position LIMIT $3)
    UNION ALL
    -- The range amounts to an equality, but lets only the index on state provide this order.
    (SELECT position, 'unverified' FROM countersign.outbox_delivery
      WHERE state BETWEEN 'LEGACY_RECORDED_UNVERIFIED' AND 'LEGACY_RECORDED_UNVERIFIED'
      ORDER BY state, position LIMIT $3)
    UNION ALL
    (SELECT DISTINCT position, 'missing' FROM countersign.outbox_discrepancy
      WHERE consumer_id = '' AND kind <> 'UNEXPLAINED' AND acknowledged_at IS NULL
        AND ($1::text[] IS NULL OR destination = ANY ($1))
      ORDER BY position LIMIT $3)
)
SELECT e.header ->> 'logicalDestination' AS destination,
       count(*) FILTER (WHERE kind <> 'missing') AS unresolved,
       (extract(epoch FROM min(created_at) FILTER (WHERE kind <> 'missing')) * 1000000)::bigint AS oldest,
       count(*) FILTER (WHERE kind = 'pending') AS pending,
       greatest(extract(epoch FROM clock_timestamp() - min(created_at) FILTER (WHERE kind = 'pending')), 0)::bigint
           AS pending_seconds,
       count(*) FILTER (WHERE kind = 'missing') AS missing
  -- The limit makes each event an index lookup, and has its header parsed once.
  FROM examined x CROSS JOIN LATERAL (
    SELECT e.created_at, h.head::json AS header
      FROM countersign.outbox_event e JOIN countersign.outbox_head h USING (position)
     WHERE e.position = x.position LIMIT 1) AS e
 WHERE e.header ->> 'logicalDestination' IS NOT NULL
   AND ($1::text[] IS NULL OR e.header ->> 'logicalDestination' = ANY ($1))
   AND ($2::text[] IS NULL OR coalesce(e.header ->> 'tenantId', 'system') = ANY ($2))
 GROUP BY 1
