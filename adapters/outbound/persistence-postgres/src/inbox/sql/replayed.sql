-- Tells what a replay, which reads a range of a topic again, does with some events. For each, in the order given, it
-- returns one of these, or null if nothing keeps the replay from delivering it:
-- - SKIPPED: an operator has skipped it.
-- - APPLIED, DELIVERED: it was applied before the replay started, or since then.
-- - HELD, RETRYING: it is the first stored record of its ordering key (`scope`) by arrival (`came`), in that state.
-- - BLOCKED: another record of its key is stored, behind which it has to wait.
--
-- $1: the replay
-- $2 to $4: parallel arrays of the events' tenants, ids and ordering keys
--
-- A replay that release 0.1.9 started has no `started_at`, so the time of its request stands in.
SELECT coalesce(
           (SELECT CASE WHEN c.skipped THEN 'SKIPPED'
                        WHEN r.state = 'PREVIEWED' OR c.applied_at < coalesce(r.started_at, r.asked_at) THEN 'APPLIED'
                        ELSE 'DELIVERED' END
              FROM countersign.inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                 = (r.consumer_id, r.effect_generation, given.tenant, given.event)),
           (SELECT CASE WHEN h.event_id IS DISTINCT FROM given.event THEN 'BLOCKED'
                        WHEN h.state = 'HELD' THEN 'HELD'
                        WHEN h.state IN ('RETRYING', 'RELEASED') THEN 'RETRYING' END
              FROM countersign.inbox_stored_record h
             WHERE (h.consumer_id, h.effect_generation, h.topic, h.scope)
                 = (r.consumer_id, r.effect_generation, r.topic, given.scope)
             ORDER BY h.came LIMIT 1))
  FROM countersign.inbox_replay r,
       unnest($2::text[], $3::text[], $4::bytea[]) WITH ORDINALITY AS given (tenant, event, scope, place)
 WHERE r.replay_id = $1
 ORDER BY place
