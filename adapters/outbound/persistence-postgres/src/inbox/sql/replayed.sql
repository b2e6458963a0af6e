-- Tells what a replay, which reads a range of a topic again, has done with some events. For each, in the order given,
-- it returns true if it was applied since the replay started, false if it was finished before, and otherwise null.
--
-- $1: the replay
-- $2, $3: parallel arrays of the events' tenants and ids
--
-- A replay that release 0.1.9 started has no `started_at`, so the time of its request stands in.
SELECT (SELECT CASE WHEN r.state = 'PREVIEWED' OR c.applied_at < coalesce(r.started_at, r.asked_at) THEN false
                    WHEN c.skipped IS NOT TRUE THEN true END
          FROM countersign.inbox_consumption c
         WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
             = (r.consumer_id, r.effect_generation, given.tenant, given.event))
  FROM countersign.inbox_replay r, unnest($2::text[], $3::text[]) WITH ORDINALITY AS given (tenant, event, place)
 WHERE r.replay_id = $1
 ORDER BY place
