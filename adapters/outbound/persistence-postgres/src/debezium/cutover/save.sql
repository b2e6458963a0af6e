-- Saves the progress of the runner whose ticket is ($1, $2).
UPDATE countersign.cutover
   SET state = $3, done = (saved ->> 'done')::integer, started = (saved ->> 'started')::integer,
       committed = committed OR (saved ->> 'committed')::boolean, data = saved -> 'data',
       progress = saved ->> 'progress', error = saved ->> 'error', approved_by = saved ->> 'approvedBy',
       updated_at = clock_timestamp()
  FROM CAST($4::text AS jsonb) AS saved
 WHERE id = $1 AND run = $2
