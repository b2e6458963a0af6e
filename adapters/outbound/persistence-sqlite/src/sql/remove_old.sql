-- Deletes up to $2 events that were appended and resolved over $1 microseconds ago, oldest first.
-- The nearest settled batch gives the time of an acknowledgement. An event that has failed has its
-- own time in `outbox_delivery`.
DELETE FROM outbox_event WHERE position IN (
    SELECT e.position
      FROM (SELECT now - $1 AS cutoff FROM outbox_clock) CROSS JOIN outbox_event e
     WHERE e.created_at < cutoff
       AND NOT EXISTS (SELECT 1 FROM outbox_waiting w WHERE w.position = e.position)
       AND NOT EXISTS (SELECT 1 FROM outbox_parked p WHERE p.position = e.position)
       AND NOT EXISTS (SELECT 1 FROM outbox_legal_hold h WHERE h.position = e.position)
       AND NOT EXISTS (SELECT 1 FROM outbox_delivery d WHERE d.position = e.position
                          AND (d.written_at >= cutoff OR d.state = 'LEGACY_RECORDED_UNVERIFIED'))
       AND coalesce((SELECT s.written_at < cutoff FROM outbox_window s
                      WHERE s.last_position >= e.position AND s.phase = 'SETTLED'
                      ORDER BY s.last_position LIMIT 1), true)
     ORDER BY e.created_at LIMIT $2)
