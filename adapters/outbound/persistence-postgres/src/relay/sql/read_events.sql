-- Loads the events at the outbox positions $3 for the relay, with the database's time.
--
-- $1 and $2 are parallel arrays of the first and last positions of ranges that cover them, because a range scan costs a
-- quarter of one index lookup per event. The double negation means IN, but forces a hashed subplan.
SELECT e.*, (SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint) AS now_micros
  FROM unnest($1, $2) AS run (first, last)
  JOIN countersign.outbox_relay_event e ON e.position BETWEEN run.first AND run.last
 WHERE NOT e.position NOT IN (SELECT unnest($3))
