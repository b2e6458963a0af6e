-- Events that wait for a person, by destination and cause. So many are read of each state, in no order: another index
-- would have to be read whole for that.
SELECT t.destination, t.state, coalesce(t.failure_class, '') AS class, count(*) AS events
  FROM unnest(ARRAY['EXHAUSTED', 'HOLD', 'LEGACY_RECORDED_UNVERIFIED']) AS trouble (state)
 CROSS JOIN LATERAL (
    SELECT d.destination, d.state, d.failure_class FROM countersign.outbox_delivery d
     WHERE d.state = trouble.state LIMIT $1) AS t
 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3
