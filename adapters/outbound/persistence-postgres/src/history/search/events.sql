-- The events at the given positions, in that order.
SELECT s.position, s.event_id, s.contract_id, s.head, s.state, s.certainty, s.failure_class, s.reason,
       s.state = 'READY' AND EXISTS (SELECT FROM countersign.outbox_parked p WHERE p.position = s.position) AS parked,
       (extract(epoch FROM s.created_at) * 1000000)::bigint AS created_at
  FROM unnest($1::bigint[]) WITH ORDINALITY AS wanted (position, place)
  JOIN countersign.outbox_status s USING (position)
 ORDER BY wanted.place
