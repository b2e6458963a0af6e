-- Locks a running bulk action whose rate allows it at least one more item. The rate is in items per second, counts from
-- `paced_to`, and is unlimited if 0. For republishes, see next_republish.sql.
--
-- `idle` is the microseconds since `paced_to`. `of_holds` says that the items are consumers' held records, not events.
SELECT *, (extract(epoch FROM clock_timestamp() - paced_to) * 1000000)::bigint AS idle,
       filter::jsonb ? 'records' AS of_holds
  FROM countersign.outbox_bulk
 WHERE state = 'RUNNING' AND filter::jsonb ->> 'republish' IS NULL
   AND (rate = 0 OR rate * extract(epoch FROM clock_timestamp() - paced_to) >= 1)
 ORDER BY bulk_id LIMIT 1 FOR UPDATE SKIP LOCKED
