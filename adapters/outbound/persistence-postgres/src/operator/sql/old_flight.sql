-- Whether a worker still has a window open in a lane of an earlier binding, and until when.
SELECT (extract(epoch FROM f.until) * 1000000)::bigint AS until
  FROM countersign.outbox_flight f JOIN countersign.outbox_destination d USING (destination)
 WHERE d.destination = $1 AND f.binding_revision < d.binding_revision LIMIT 1
