-- Returns the parked events of ordering key $1 to the queue, up to its first failed event. Nothing
-- moves while the key is paused, which a parked row at position 0 marks.
--
-- An event's requeue horizon is how long after its append it may be sent again. The relay gives up three quarters of
-- that time after `since`, which restarts now. For a requeued event, `since` is at most a quarter of the horizon after
-- the append, so that it expires with its original horizon, unless the requeue was approved after that had passed.
INSERT INTO outbox_waiting (position, since)
SELECT p.position, min(clock.now, coalesce((
           SELECT e.created_at + c.requeue_horizon / 4 FROM outbox_event e
             JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
            WHERE e.position = d.position AND d.written_at < e.created_at + c.requeue_horizon), clock.now))
  FROM outbox_clock AS clock, outbox_parked p LEFT JOIN outbox_delivery d ON d.position = p.position
 WHERE p.partition_key_text = $1 AND coalesce(d.state, 'READY') NOT IN ('EXHAUSTED', 'HOLD')
   AND NOT EXISTS (SELECT 1 FROM outbox_parked WHERE partition_key_text = $1 AND position = 0)
   -- An ordered event (`blocks`) must precede the key's first failed one. Without one, there is no bound.
   AND (NOT p.blocks OR p.position < (
            SELECT coalesce(min(failed.position), 9223372036854775807)
              FROM outbox_parked failed JOIN outbox_delivery failure ON failure.position = failed.position
             WHERE failed.partition_key_text = $1 AND failed.blocks AND failure.state IN ('EXHAUSTED', 'HOLD')));
DELETE FROM outbox_parked WHERE partition_key_text = $1 AND position IN (SELECT position FROM outbox_waiting);
