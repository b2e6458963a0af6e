-- Ends the leases that nothing renews: that of this process's previous run ($1), those of processes whose relay lease has
-- expired, and a pause between attempts that a clock step has stretched.
UPDATE countersign.outbox_verification SET run = NULL, lease_until = '-infinity' WHERE report_id IN (
    SELECT v.report_id FROM countersign.outbox_verification v
     WHERE v.state IN ('PENDING', 'RUNNING') AND v.lease_until > clock_timestamp()
       AND CASE WHEN v.run IS NULL THEN v.lease_until > clock_timestamp() + interval '10 seconds'
                ELSE v.run = $1 OR v.worker IS NOT NULL AND NOT EXISTS (
                    SELECT FROM countersign.outbox_worker w WHERE w.number = v.worker AND w.lease_until > clock_timestamp()) END
       FOR NO KEY UPDATE SKIP LOCKED)
