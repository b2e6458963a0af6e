-- Returns the parked events of ordering key $1 to the queue, up to its first failed event. Nothing
-- moves while the key is paused, which a parked row at position 0 marks.
--
-- The delivery deadline restarts: an event expires three quarters of its requeue horizon after
-- `since`. For a requeued event, `since` is capped so that it expires with its original horizon,
-- unless the requeue was approved after that had passed.
INSERT INTO outbox_waiting (position, since)
SELECT p.position, min(clock.now, coalesce((
           SELECT e.created_at + c.requeue_horizon / 4 FROM outbox_event e
             JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
            WHERE e.position = d.position AND d.written_at < e.created_at + c.requeue_horizon), clock.now))
  FROM outbox_clock AS clock, outbox_parked p LEFT JOIN outbox_delivery d ON d.position = p.position
 WHERE p.partition_key_text = $1 AND coalesce(d.state, 'READY') NOT IN ('EXHAUSTED', 'HOLD')
   AND NOT EXISTS (SELECT 1 FROM outbox_parked WHERE partition_key_text = $1 AND position = 0)
   AND (NOT p.blocks OR p.position < (
            SELECT coalesce(min(t.position), 9223372036854775807)
              FROM outbox_parked t JOIN outbox_delivery td ON td.position = t.position
             WHERE t.partition_key_text = $1 AND t.blocks AND td.state IN ('EXHAUSTED', 'HOLD')));
DELETE FROM outbox_parked WHERE partition_key_text = $1 AND position IN (SELECT position FROM outbox_waiting);
