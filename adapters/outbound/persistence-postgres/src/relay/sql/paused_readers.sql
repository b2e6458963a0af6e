-- Returns the names of the paused subscriptions that a handover of the destination $1 waits for, or null. A handover
-- keeps a changed set of partitions closed until the consumer groups have read what was sent before.
SELECT string_agg(DISTINCT s.consumer_id, ', ')
  FROM countersign.outbox_handover h JOIN countersign.inbox_subscription s ON s.group_id = ANY (h.groups)
  JOIN countersign.inbox_pause p USING (consumer_id)
 WHERE h.destination = $1 AND p.resumed_at IS NULL
