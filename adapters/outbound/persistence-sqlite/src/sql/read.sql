-- Fetches the first $2 pending events for the relay, up to about $3 bytes, except those in flight ($1, a JSON array of
-- positions). Sizes are summed before any envelope is loaded.
--
-- `vouched` says that the payload was validated at the append. `age` is the microseconds since the event was appended
-- or queued again. A `blocked` event is behind a parked one of its ordering key, and must be parked instead of sent.
SELECT l.revision, e.position, e.event_id, e.partition_key_text, e.envelope_bytes, e.envelope_sha256,
       e.traceparent, e.tracestate, e.vouched,
       (SELECT now FROM outbox_clock) - coalesce(page.since, e.created_at) AS age,
       -- A paused key has a parked row at position 0, which blocks unordered events too.
       EXISTS (SELECT 1 FROM outbox_parked p
                WHERE p.partition_key_text = e.partition_key_text AND p.position < e.position AND p.blocks
                  AND (p.position = 0 OR coalesce((SELECT c.ordered FROM outbox_contract c
                        WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), true)))
                            AS blocked
  FROM outbox_open_lane l
 CROSS JOIN (
    SELECT position, since, sum(bytes) OVER (ORDER BY position ROWS UNBOUNDED PRECEDING) - bytes AS bytes_before
      FROM (SELECT w.position, w.since, length(e.envelope_bytes) AS bytes
              FROM outbox_waiting w JOIN outbox_event e ON e.position = w.position
             WHERE w.position NOT IN (SELECT value FROM json_each($1))
             ORDER BY w.position LIMIT $2)
 ) AS page
 CROSS JOIN outbox_event e ON e.position = page.position
 WHERE page.bytes_before < $3
 ORDER BY e.position
