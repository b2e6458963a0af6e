-- Returns the audit row of the republish that last queued the event at position $1. A republish sends delivered events
-- again, and writes one audit row for each step, with the range of positions that the step covered. That row was
-- written in the transaction that set the event's `resent_at`, so it is looked for in the minute after that time.
SELECT a.*, (extract(epoch FROM a.acted_at) * 1000000)::bigint AS acted_micros
  FROM countersign.outbox_delivery d
  JOIN countersign.outbox_republish r ON r.first_position <= d.position AND r.next_batch_at >= d.resent_at
  JOIN countersign.outbox_audit a ON a.subject = r.bulk_id COLLATE "default" AND a.act = 'republish'
 WHERE d.position = $1 AND a.acted_at BETWEEN d.resent_at AND d.resent_at + interval '1 minute'
   AND CASE WHEN a.details IS JSON OBJECT
            THEN to_jsonb(d.position) BETWEEN a.details::jsonb -> 'firstPosition'
                                          AND a.details::jsonb -> 'lastPosition' END
 ORDER BY a.number LIMIT 1
