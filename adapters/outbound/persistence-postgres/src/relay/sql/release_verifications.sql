-- Ends the leases of topic verifications that nothing renews, so that they can be claimed at once. $1 is the number of
-- this process's previous run (attempt).
UPDATE countersign.outbox_verification SET run = NULL, lease_until = '-infinity' WHERE report_id IN (
    SELECT v.report_id FROM countersign.outbox_verification v
     WHERE v.state IN ('PENDING', 'RUNNING') AND v.lease_until > clock_timestamp()
       AND CASE
           -- The pause between two attempts lasts five seconds, unless the clock was set back.
           WHEN v.run IS NULL THEN v.lease_until > clock_timestamp() + interval '10 seconds'
           -- The run is this process's previous one, or its process has lost its relay lease.
           ELSE v.run = $1
                OR v.worker IS NOT NULL AND NOT EXISTS (SELECT FROM countersign.outbox_worker w
                                                         WHERE w.number = v.worker
                                                           AND w.lease_until > clock_timestamp())
           END
       FOR NO KEY UPDATE SKIP LOCKED)
