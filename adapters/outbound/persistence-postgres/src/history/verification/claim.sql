-- Claims the oldest unfinished verification that has no lease, and starts a new run (attempt) with empty counts. A
-- verification compares a topic with the delivered events that it should contain.
--
-- $1: the verification's id, or null for any
-- $2: the lease in seconds
-- $3: the name of this process. If it has a relay, the run also ends with that relay's lease.
--
-- A run's number is its transaction id, so it is above those of all earlier runs.
UPDATE countersign.outbox_verification
   SET state = 'RUNNING', run = pg_current_xact_id()::text::bigint, attempts = attempts + 1,
       lease_until = clock_timestamp() + $2 * interval '1 second',
       worker = (SELECT max(number) FROM countersign.outbox_worker
                  WHERE worker = $3 AND lease_until > clock_timestamp()),
       events = 0, records = 0, found = 0, missing = 0, different = 0, expired = 0, compacted = 0, other_topic = 0,
       oldest_incarnation = NULL
 WHERE report_id = (SELECT report_id FROM countersign.outbox_verification
                     WHERE state IN ('PENDING', 'RUNNING') AND lease_until < clock_timestamp()
                       AND ($1::text IS NULL OR report_id = $1)
                     ORDER BY requested_at LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED)
RETURNING report_id, run, topic, attempts,
          -- For the reconciliation job's check of recent events, the Unix milliseconds from which records are expected.
          CASE WHEN requested_by = 'system:reconciliation'
               THEN (extract(epoch FROM since - interval '15 minutes') * 1000)::bigint END AS recent_from,
          -- The outbox position to start after. Positions increase only roughly with time, hence the minute's margin.
          CASE WHEN since IS NULL THEN 0
               ELSE countersign.position_at(since - interval '1 minute') - 1 END AS start_after
