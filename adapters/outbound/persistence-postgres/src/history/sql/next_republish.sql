-- Locks the republish that has waited longest for its next step. A republish is a bulk action (`outbox_bulk`) that
-- sends delivered events again, one ordering key after another.
--
-- The columns are those of next_bulk.sql. `idle` is the microseconds since `paced_to`, from which the rate limit
-- counts. A preview that was cancelled has no operator and no `paced_to`.
SELECT b.bulk_id, b.state, b.disposition, b.canary, b.rate, b.done_to, b.approver, coalesce(b.operator, '') AS operator,
       b.permission, b.reason_code, b.reason, b.reference, coalesce(b.approval, b.approver) AS approval,
       false AS of_holds,
       (extract(epoch FROM clock_timestamp() - coalesce(b.paced_to, b.selected_at)) * 1000000)::bigint AS idle
  FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id)
 WHERE NOT r.finished AND r.next_batch_at <= clock_timestamp()
   -- One that has ended must still finish its started keys and delete the others. Any other has work if it is running
   -- or has started keys (those up to `done_to`), unless the system that publishes, and so the epoch, has changed.
   AND (b.state IN ('CANCELLED', 'DONE')
        OR r.epoch = (SELECT epoch FROM countersign.outbox_gate)
           AND (b.state = 'RUNNING'
                OR EXISTS (SELECT FROM countersign.outbox_republish_key k
                            WHERE k.bulk_id = b.bulk_id AND k.first_position <= b.done_to)))
   -- The rate, in events per second, allows at least one event. 0 is unlimited.
   AND (b.rate = 0 OR b.rate * extract(epoch FROM clock_timestamp() - coalesce(b.paced_to, b.selected_at)) >= 1)
 ORDER BY r.next_batch_at LIMIT 1 FOR UPDATE OF b SKIP LOCKED
