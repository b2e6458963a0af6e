-- Returns the oldest unclaimed topic verification of a destination that the process named $1 serves. $2 restricts it to
-- one verification, unless it is null. A restarted process can have the same name, so its latest worker row counts.
SELECT v.report_id FROM countersign.outbox_verification v
 WHERE v.state IN ('PENDING', 'RUNNING') AND v.lease_until < clock_timestamp()
   AND ($2::text IS NULL OR v.report_id = $2)
   AND (SELECT countersign.can_serve(w.destinations, v.destination) FROM countersign.outbox_worker w
         WHERE w.worker = $1 ORDER BY w.number DESC LIMIT 1)
 ORDER BY v.requested_at LIMIT 1
