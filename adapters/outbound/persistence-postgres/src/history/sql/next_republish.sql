-- Locks the republish that has waited longest among those with work that their rate allows. A paused or cancelled one
-- still finishes the keys that it started, and a cancelled one then deletes the others.
-- A preview that was cancelled has no operator and no pace.
SELECT b.bulk_id, b.state, b.disposition, b.canary, b.rate, b.done_to, b.approver, coalesce(b.operator, '') AS operator,
       b.permission, b.reason_code, b.reason, b.reference, coalesce(b.approval, b.approver) AS approval, false AS of_holds,
       (extract(epoch FROM clock_timestamp() - coalesce(b.paced_to, b.selected_at)) * 1000000)::bigint AS idle
  FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id)
 WHERE NOT r.finished AND r.next_batch_at <= clock_timestamp()
   AND (b.state IN ('CANCELLED', 'DONE') OR r.epoch = (SELECT epoch FROM countersign.outbox_gate) AND (
            b.state = 'RUNNING' OR EXISTS (SELECT FROM countersign.outbox_republish_key k
                                            WHERE k.bulk_id = b.bulk_id AND k.first_position <= b.done_to)))
   AND (b.rate = 0 OR b.rate * extract(epoch FROM clock_timestamp() - coalesce(b.paced_to, b.selected_at)) >= 1)
 ORDER BY r.next_batch_at LIMIT 1 FOR UPDATE OF b SKIP LOCKED
