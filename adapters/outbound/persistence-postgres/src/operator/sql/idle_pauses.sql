-- The first 1,000 paused ordering keys that blocked_aggregates.sql omits, because they have no blocking parked event.
-- The parked row at position 0 is the pause's own marker.
SELECT f.name
  FROM countersign.outbox_fence f
 WHERE f.kind = 'SCOPE'
   AND NOT EXISTS (SELECT FROM countersign.outbox_parked p
                    WHERE p.partition_key_text = f.name AND p.position > 0 AND p.blocks OFFSET 0)
 ORDER BY f.name LIMIT 1000
