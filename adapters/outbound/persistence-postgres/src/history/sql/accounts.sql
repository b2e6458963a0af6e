-- The reconciliation status of each destination and subscription.
WITH stalled AS MATERIALIZED (SELECT * FROM countersign.stalled_accounts())
SELECT a.*, s.writers, s.destination IS NOT NULL AS is_behind
  FROM countersign.reconciliation_status() WITH ORDINALITY AS a
  LEFT JOIN stalled s ON s.destination = a.destination AND a.consumer_id IS NULL
 ORDER BY a.ordinality
