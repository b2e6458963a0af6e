-- The failed event that blocks the parked event at position $1: the first one of its ordering key.
SELECT e.event_id
  FROM countersign.outbox_parked p
  JOIN countersign.outbox_parked before
    ON before.partition_key_text = p.partition_key_text AND before.position < p.position
  JOIN countersign.outbox_delivery d ON d.position = before.position AND d.state IN ('EXHAUSTED', 'HOLD')
  JOIN countersign.outbox_event e ON e.position = before.position
 WHERE p.position = $1
 ORDER BY before.position LIMIT 1
