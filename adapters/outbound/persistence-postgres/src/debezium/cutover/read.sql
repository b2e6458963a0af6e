-- Returns the cutover with the id $1, or the latest if that is null, as the JSON of the Rust type `Cutover`. A cutover
-- is a plan of steps that changes the system that publishes, and its runner is the process that carries it out.
SELECT jsonb_build_object(
           'id', id, 'kind', kind, 'parameters', parameters, 'steps', steps, 'state', state, 'done', done,
           'started', started, 'committed', committed, 'data', data, 'progress', progress, 'error', error,
           'plannedBy', planned_by, 'approvedBy', approved_by, 'run', run, 'frozen', frozen_at IS NOT NULL,
           'freezeMillis', freeze_millis,
           'idleSeconds', greatest(extract(epoch FROM clock_timestamp() - updated_at), 0)::bigint,
           'runnerAlive', CASE WHEN state IN ('RUNNING', 'ABORTING') THEN countersign.cutover_runner_alive()
                               ELSE false END
       )::text
  FROM countersign.cutover
 WHERE id = coalesce($1, (SELECT max(id) FROM countersign.cutover))
