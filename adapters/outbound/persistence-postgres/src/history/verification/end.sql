-- Ends a run in state $3. A verification that stays RUNNING can be claimed again after a pause.
UPDATE countersign.outbox_verification
   SET state = $3, error = $4, topic_exists = $5, finished_at = CASE WHEN $3 = 'DONE' THEN clock_timestamp() END,
       run = NULL, lease_until = clock_timestamp() + interval '5 seconds'
 WHERE report_id = $1 AND run = $2
