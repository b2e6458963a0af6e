-- Returns the number of events `sent` in each minute of the last hour, where minute 0 ends now. Times are in
-- microseconds, so a minute is 60,000,000.
--
-- A batch row (`outbox_window`) has a running total, so `last_batch` skips through the index to the last batch of each
-- minute, and the total of the one before is subtracted. `took` is the latency of that batch's oldest event.
WITH RECURSIVE last_batch (id, minute) AS (
    SELECT w.rowid, max((now - w.written_at) / 60000000, 0) FROM outbox_clock JOIN outbox_window w ON w.rowid = (
        SELECT rowid FROM outbox_window WHERE sent IS NOT NULL ORDER BY written_at DESC, sent DESC LIMIT 1)
    UNION ALL
    SELECT w.rowid, (now - w.written_at) / 60000000 FROM last_batch JOIN outbox_clock
      JOIN outbox_window w ON w.rowid = (
        SELECT rowid FROM outbox_window
         WHERE sent IS NOT NULL AND written_at <= now - (last_batch.minute + 1) * 60000000
         ORDER BY written_at DESC, sent DESC LIMIT 1)
     WHERE last_batch.minute < 60
), by_minute AS (
    SELECT minute, max(sent - coalesce(lead(sent) OVER (ORDER BY minute), 0), 0) AS sent,
           written_at - (SELECT created_at FROM outbox_event WHERE position = first_position) AS took
      FROM last_batch JOIN outbox_window w ON w.rowid = last_batch.id
)
SELECT minute, sent, took FROM by_minute WHERE minute < 60
