-- Ends a run (attempt) of a topic verification, unless another run has taken over.
--
-- $1, $2: the verification and the run
-- $3: the new state: DONE, FAILED, or RUNNING for another attempt, which can be claimed after five seconds
-- $4, $5: the error, if any, and whether the topic exists
UPDATE countersign.outbox_verification
   SET state = $3, error = $4, topic_exists = $5, finished_at = CASE WHEN $3 = 'DONE' THEN clock_timestamp() END,
       run = NULL, lease_until = clock_timestamp() + interval '5 seconds'
 WHERE report_id = $1 AND run = $2
