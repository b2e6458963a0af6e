-- The envelope header of an event of each paused ordering key in $1: a pending one, or else the one that the pause
-- remembers. A key without either has no row.
SELECT f.name, h.head
  FROM countersign.outbox_fence f
  JOIN countersign.outbox_head h
    ON h.position = coalesce((SELECT min(p.position) FROM countersign.outbox_parked p
                               WHERE p.partition_key_text = f.name AND p.position > 0), f.event_position)
 WHERE f.kind = 'SCOPE' AND f.name = ANY ($1)
