-- Returns the status of the events at the outbox positions $1, in that order. A `parked` event is pending, but waits
-- behind a failure or pause. `created_at` is the time of the original append in Unix microseconds, which `appended_at`
-- keeps for an event that was moved to a later position.
SELECT s.position, s.event_id, s.contract_id, s.head, s.state, s.certainty, s.failure_class, s.reason,
       s.state = 'READY' AND EXISTS (SELECT FROM countersign.outbox_parked p WHERE p.position = s.position) AS parked,
       (extract(epoch FROM least(s.created_at, (
            SELECT d.appended_at FROM countersign.outbox_delivery d WHERE d.position = s.position))) * 1000000)::bigint
                AS created_at
  FROM unnest($1::bigint[]) WITH ORDINALITY AS wanted (position, place)
  JOIN countersign.outbox_status s USING (position)
 ORDER BY wanted.place
