-- Returns the number of events `sent` in each minute of the last hour, where minute 0 ends now. `took` is the median
-- latency, in microseconds, of the oldest events in a few of the minute's batches.
--
-- A batch row (`outbox_window`) has its relay worker's running total in `sent`. So it is enough to find each worker's
-- last batch of each minute, and to subtract the total of the one before.
WITH RECURSIVE clock AS MATERIALIZED (
    SELECT clock_timestamp() AS now
), last_batch AS (
    -- Start at each worker's latest batch, and skip through the index to its last batch of an earlier minute.
    SELECT o.number AS worker, w.*, greatest(floor(extract(epoch FROM now - w.written_at) / 60), 0) AS minute
      FROM clock CROSS JOIN countersign.outbox_worker o CROSS JOIN LATERAL (
        SELECT sent, written_at FROM countersign.outbox_window w WHERE w.worker = o.number AND w.sent IS NOT NULL
         ORDER BY w.written_at DESC, w.sent DESC LIMIT 1) AS w
    UNION ALL
    SELECT last_batch.worker, w.*, floor(extract(epoch FROM now - w.written_at) / 60)
      FROM clock CROSS JOIN last_batch CROSS JOIN LATERAL (
        SELECT sent, written_at FROM countersign.outbox_window w
         WHERE w.worker = last_batch.worker AND w.sent IS NOT NULL
           AND w.written_at <= now - (last_batch.minute + 1)::float8 * interval '1 minute'
         ORDER BY w.written_at DESC, w.sent DESC LIMIT 1) AS w
     WHERE last_batch.minute < 60
), of_worker AS (
    SELECT *, greatest(sent - coalesce(lead(sent) OVER newest_first, 0), 0) AS added,
           lead(written_at) OVER newest_first AS previous_at
      FROM last_batch WINDOW newest_first AS (PARTITION BY worker ORDER BY minute)
)
SELECT minute::integer, sum(added)::bigint AS sent,
       (extract(epoch FROM percentile_disc(0.5) WITHIN GROUP (ORDER BY took)) * 1000000)::bigint AS took
  FROM of_worker o
 CROSS JOIN LATERAL (
    -- The median over the worker's last nine batches of the minute.
    SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY sample.written_at - e.created_at) AS took
      FROM (SELECT written_at, first_position FROM countersign.outbox_window w
             WHERE w.worker = o.worker AND w.sent IS NOT NULL AND w.written_at <= o.written_at
               AND w.written_at > coalesce(o.previous_at, '-infinity')
             ORDER BY w.written_at DESC, w.sent DESC LIMIT 9) AS sample
      JOIN countersign.outbox_event e ON e.position = sample.first_position) AS took
 WHERE minute < 60 GROUP BY minute
