-- Returns the progress of the republishes with the ids $1. A republish is a bulk action that sends delivered events
-- again.
--
-- - `needs_approval`: one of its events is past its requeue horizon, the time within which it may be sent again.
-- - `open_keys`: the ordering keys that are started but not finished. The totals in `b.*` are read by the same
--   statement, so that they agree with it.
-- - `blocked`: it is unfinished, and the system that publishes, and so the epoch, has changed since its preview.
SELECT b.*, r.selected, r.past_horizon, r.out_of_order::text,
       CASE WHEN b.state IN ('DONE', 'CANCELLED') THEN r.past_horizon > 0
            ELSE r.horizon_at <= clock_timestamp() END AS needs_approval,
       (SELECT count(*) FROM countersign.outbox_republish_key k
         WHERE k.bulk_id = r.bulk_id AND k.first_position <= b.done_to) AS open_keys,
       b.state NOT IN ('DONE', 'CANCELLED') AND r.epoch <> (SELECT epoch FROM countersign.outbox_gate) AS blocked
  FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id)
 WHERE r.bulk_id = ANY ($1)
