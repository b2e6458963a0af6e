-- Returns the progress of reconciliation, the job that checks that events have arrived: one row for each destination's
-- publication (with a null `consumer_id`), and one for each subscription. `is_behind` says that the check of a
-- publication has stalled, and `writers` describes the open transactions that it waits for, if any.
WITH stalled AS MATERIALIZED (SELECT * FROM countersign.stalled_accounts())
SELECT a.*, s.writers, s.destination IS NOT NULL AS is_behind
  FROM countersign.reconciliation_status() WITH ORDINALITY AS a
  LEFT JOIN stalled s ON s.destination = a.destination AND a.consumer_id IS NULL
 ORDER BY a.ordinality
