-- Parks the events at positions $1, a JSON array: moves them out of the queue, because their
-- ordering key has a failed event or is paused. An event of an ordered or deleted contract `blocks`
-- the later events of its key.
INSERT INTO outbox_parked (partition_key_text, position, blocks)
SELECT e.partition_key_text, e.position, coalesce(c.ordered, true)
  FROM outbox_waiting w JOIN outbox_event e USING (position)
  LEFT JOIN outbox_contract c USING (contract_id, payload_version)
 WHERE w.position IN (SELECT value FROM json_each($1));
DELETE FROM outbox_waiting WHERE position IN (SELECT value FROM json_each($1));
