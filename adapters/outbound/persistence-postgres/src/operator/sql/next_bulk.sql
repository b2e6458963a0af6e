-- Locks a running bulk action that its rate allows to continue. For republishes, see next_republish.sql.
SELECT *, (extract(epoch FROM clock_timestamp() - paced_to) * 1000000)::bigint AS idle, filter::jsonb ? 'records' AS of_holds
  FROM countersign.outbox_bulk
 WHERE state = 'RUNNING' AND filter::jsonb ->> 'republish' IS NULL
   AND (rate = 0 OR rate * extract(epoch FROM clock_timestamp() - paced_to) >= 1)
 ORDER BY bulk_id LIMIT 1 FOR UPDATE SKIP LOCKED
