-- For each event, in the order given: true if it was applied since replay $1 started, false if it was finished before,
-- and otherwise null. A replay that 0.1.9 has started lacks its start time.
SELECT (SELECT CASE WHEN r.state = 'PREVIEWED' OR c.applied_at < coalesce(r.started_at, r.asked_at) THEN false
                    WHEN c.skipped IS NOT TRUE THEN true END
          FROM countersign.inbox_consumption c
         WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
             = (r.consumer_id, r.effect_generation, given.tenant, given.event))
  FROM countersign.inbox_replay r, unnest($2::text[], $3::text[]) WITH ORDINALITY AS given (tenant, event, place)
 WHERE r.replay_id = $1
 ORDER BY place
