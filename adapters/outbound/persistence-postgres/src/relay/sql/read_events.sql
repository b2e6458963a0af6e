-- Loads the events at positions $3, which lie in the ranges from $1 to $2. A range scan costs a quarter of one index
-- lookup per event. The double negation forces a hashed subplan.
SELECT e.*, (SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint) AS now_micros
  FROM unnest($1, $2) AS run (first, last)
  JOIN countersign.outbox_relay_event e ON e.position BETWEEN run.first AND run.last
 WHERE NOT e.position NOT IN (SELECT unnest($3))
