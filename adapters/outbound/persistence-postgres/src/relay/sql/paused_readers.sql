-- The paused subscriptions that a handover of destination $1 waits for, or null.
SELECT string_agg(DISTINCT s.consumer_id, ', ')
  FROM countersign.outbox_handover h JOIN countersign.inbox_subscription s ON s.group_id = ANY (h.groups)
  JOIN countersign.inbox_pause p USING (consumer_id)
 WHERE h.destination = $1 AND p.resumed_at IS NULL
