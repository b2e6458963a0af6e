-- Saves the progress of a cutover, which changes the system that publishes. It updates nothing if another run has taken
-- over. `committed` is never reset.
--
-- $1, $2: the cutover's id, and the number of the caller's run
-- $3: its new state
-- $4: the JSON of the Rust type `Cutover`
UPDATE countersign.cutover
   SET state = $3, done = (saved ->> 'done')::integer, started = (saved ->> 'started')::integer,
       committed = committed OR (saved ->> 'committed')::boolean, data = saved -> 'data',
       progress = saved ->> 'progress', error = saved ->> 'error', approved_by = saved ->> 'approvedBy',
       updated_at = clock_timestamp()
  FROM CAST($4::text AS jsonb) AS saved
 WHERE id = $1 AND run = $2
