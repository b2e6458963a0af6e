-- The widest pause (`fence`) that covers the event at position $1: that of the outbox, of its
-- destination, or of its ordering key (`SCOPE`).
SELECT f.kind, f.name
  FROM countersign.outbox_event_lane e
  JOIN countersign.outbox_lane l USING (lane)
 CROSS JOIN LATERAL (VALUES (1, 'EVERYTHING', ''), (2, 'DESTINATION', l.destination),
                            (3, 'SCOPE', e.partition_key_text)) AS around (place, kind, name)
  JOIN countersign.outbox_fence f ON f.kind = around.kind AND f.name = around.name
 WHERE e.position = $1
 ORDER BY around.place LIMIT 1
