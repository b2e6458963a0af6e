-- The envelope header of an event of each ordering key in $1 that is or was paused. Events have no index by key, so
-- the candidates are a parked event, the one that the pause remembers, and those that the audit log's latest pauses
-- refer to. A key has no row once all of those are deleted.
SELECT wanted.key, named.head
  FROM unnest($1::text[]) AS wanted (key)
 CROSS JOIN LATERAL (
        SELECT h.head
          FROM (SELECT min(p.position) FROM countersign.outbox_parked p
                 WHERE p.partition_key_text = wanted.key AND p.position > 0
                 UNION ALL
                SELECT f.event_position FROM countersign.outbox_fence f WHERE f.kind = 'SCOPE' AND f.name = wanted.key
                 UNION ALL
               (SELECT substring(a.details FROM '"eventPosition":([0-9]{1,18})')::bigint FROM countersign.outbox_audit a
                 WHERE a.subject = wanted.key AND a.act = 'raise_fence' ORDER BY a.number DESC LIMIT 10)
               ) AS candidate (position)
          JOIN countersign.outbox_event e ON e.position = candidate.position AND e.partition_key_text = wanted.key
          JOIN countersign.outbox_head h ON h.position = candidate.position
         LIMIT 1) AS named
