-- Counts the events that need an operator, by destination, state and cause. It reads at most $1
-- events of each state, unsorted, because an order would need a full scan of another index.
SELECT t.destination, t.state, coalesce(t.failure_class, '') AS class, count(*) AS events
  FROM unnest(ARRAY['EXHAUSTED', 'HOLD', 'LEGACY_RECORDED_UNVERIFIED']) AS trouble (state)
 CROSS JOIN LATERAL (
    SELECT d.destination, d.state, d.failure_class FROM countersign.outbox_delivery d
     WHERE d.state = trouble.state LIMIT $1) AS t
 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3
