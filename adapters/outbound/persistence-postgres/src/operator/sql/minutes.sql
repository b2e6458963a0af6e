-- The events sent in each minute of the last hour, where minute 0 ends now. A batch row
-- (`outbox_window`) has its worker's running total, so `last` skips through the index to the last
-- batch of each minute. `took` is the median latency of the oldest events in a few of the minute's
-- batches.
WITH RECURSIVE clock AS MATERIALIZED (
    SELECT clock_timestamp() AS now
), last AS (
    SELECT o.number AS worker, w.*, greatest(floor(extract(epoch FROM now - w.written_at) / 60), 0) AS minute
      FROM clock CROSS JOIN countersign.outbox_worker o CROSS JOIN LATERAL (
        SELECT sent, written_at FROM countersign.outbox_window w WHERE w.worker = o.number AND w.sent IS NOT NULL
         ORDER BY w.written_at DESC, w.sent DESC LIMIT 1) AS w
    UNION ALL
    SELECT last.worker, w.*, floor(extract(epoch FROM now - w.written_at) / 60)
      FROM clock CROSS JOIN last CROSS JOIN LATERAL (
        SELECT sent, written_at FROM countersign.outbox_window w WHERE w.worker = last.worker AND w.sent IS NOT NULL
           AND w.written_at <= now - (last.minute + 1)::float8 * interval '1 minute'
         ORDER BY w.written_at DESC, w.sent DESC LIMIT 1) AS w
     WHERE last.minute < 60
), of_worker AS (
    SELECT *, greatest(sent - coalesce(lead(sent) OVER before, 0), 0) AS added, lead(written_at) OVER before AS began
      FROM last WINDOW before AS (PARTITION BY worker ORDER BY minute)
)
SELECT minute::integer, sum(added)::bigint AS sent,
       (extract(epoch FROM percentile_disc(0.5) WITHIN GROUP (ORDER BY took)) * 1000000)::bigint AS took
  FROM of_worker o
 CROSS JOIN LATERAL (
    SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY few.written_at - e.created_at) AS took
      FROM (SELECT written_at, first_position FROM countersign.outbox_window w
             WHERE w.worker = o.worker AND w.sent IS NOT NULL AND w.written_at <= o.written_at
               AND w.written_at > coalesce(o.began, '-infinity')
             ORDER BY w.written_at DESC, w.sent DESC LIMIT 9) AS few
      JOIN countersign.outbox_event e ON e.position = few.first_position) AS took
 WHERE minute < 60 GROUP BY minute
