-- The progress of republishes $1. `open_keys` counts the ordering keys that are started but not
-- finished. An unfinished republish is `blocked` if the publication epoch has changed.
-- The totals in `b.*` are read here too, so that they agree with `open_keys`.
SELECT b.*, r.selected, r.past_horizon, r.out_of_order::text,
       CASE WHEN b.state IN ('DONE', 'CANCELLED') THEN r.past_horizon > 0 ELSE r.horizon_at <= clock_timestamp() END AS needs_approval,
       (SELECT count(*) FROM countersign.outbox_republish_key k
         WHERE k.bulk_id = r.bulk_id AND k.first_position <= b.done_to) AS open_keys,
       b.state NOT IN ('DONE', 'CANCELLED') AND r.epoch <> (SELECT epoch FROM countersign.outbox_gate) AS blocked
  FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id)
 WHERE r.bulk_id = ANY ($1)
