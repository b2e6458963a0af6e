-- The events sent in each minute of the last hour, where minute 0 ends now. A batch row
-- (`outbox_window`) has a running total, so `last` skips through the index to the last batch of
-- each minute. `took` is the latency of that batch's oldest event.
WITH RECURSIVE last (id, minute) AS (
    SELECT w.rowid, max((now - w.written_at) / 60000000, 0) FROM outbox_clock JOIN outbox_window w ON w.rowid = (
        SELECT rowid FROM outbox_window WHERE sent IS NOT NULL ORDER BY written_at DESC, sent DESC LIMIT 1)
    UNION ALL
    SELECT w.rowid, (now - w.written_at) / 60000000 FROM last JOIN outbox_clock JOIN outbox_window w ON w.rowid = (
        SELECT rowid FROM outbox_window WHERE sent IS NOT NULL AND written_at <= now - (last.minute + 1) * 60000000
         ORDER BY written_at DESC, sent DESC LIMIT 1)
     WHERE last.minute < 60
), told AS (
    SELECT minute, max(sent - coalesce(lead(sent) OVER (ORDER BY minute), 0), 0) AS sent,
           written_at - (SELECT created_at FROM outbox_event WHERE position = first_position) AS took
      FROM last JOIN outbox_window w ON w.rowid = last.id
)
SELECT minute, sent, took FROM told WHERE minute < 60
