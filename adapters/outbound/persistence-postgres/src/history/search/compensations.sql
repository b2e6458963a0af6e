-- Returns the compensations that involve the events at the outbox positions $1. In a compensation, an operator replaces
-- a failed event with another. `is_replacement` says whether the event at `position` replaces the `other` event, or is
-- replaced by it. `other_position` is null if that is no longer stored.
--
-- A compensation's audit row has the failed event as its subject, and that is the replacement's causation id. Only the
-- row of a bulk compensation has the member `position`.
SELECT s.position, side.is_replacement, other.event_id AS other, stored.position AS other_position, audit.operator,
       (extract(epoch FROM audit.acted_at) * 1000000)::bigint AS acted_micros,
       CASE WHEN outcome ? 'position' THEN audit.command_id END AS bulk
  FROM countersign.outbox_status s
 -- Try the event in both roles. `failed` is the id of the failed event: its own, or the causation id in its metadata.
 CROSS JOIN LATERAL (VALUES
       (false, CASE WHEN s.state = 'COMPENSATED' THEN s.event_id END),
       (true, substring(s.head FROM '"causationId":"([A-Za-z0-9._:-]+)"'))) AS side (is_replacement, failed)
 CROSS JOIN LATERAL (SELECT * FROM countersign.outbox_audit
                      WHERE subject = side.failed COLLATE "default" AND act = 'compensate' AND details IS JSON
                      ORDER BY number DESC LIMIT 1) AS audit
 CROSS JOIN CAST(audit.details AS jsonb) AS outcome
 CROSS JOIN LATERAL (SELECT CASE WHEN side.is_replacement THEN side.failed COLLATE "C"
                                 ELSE outcome ->> 'compensatingEventId' END) AS other (event_id)
  LEFT JOIN countersign.outbox_event stored ON stored.event_id = other.event_id
 WHERE s.position = ANY ($1) AND other.event_id IS NOT NULL
   AND (NOT side.is_replacement OR outcome ->> 'compensatingEventId' = s.event_id)
