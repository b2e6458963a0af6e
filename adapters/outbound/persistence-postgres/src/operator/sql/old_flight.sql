-- Whether destination $1 still has a batch in flight in a lane of an earlier binding (its former
-- topic or partition count), and until when.
SELECT (extract(epoch FROM f.until) * 1000000)::bigint AS until
  FROM countersign.outbox_flight f JOIN countersign.outbox_destination d USING (destination)
 WHERE d.destination = $1 AND f.binding_revision < d.binding_revision LIMIT 1
