-- Returns those of the events at the outbox positions $1 that an operator has had sent again. `number` is the delivery
-- generation, which starts at 1 and rises each time. `resent_at` is in Unix microseconds, or 0 if it was only requeued.
SELECT position, delivery_generation::bigint AS number,
       coalesce((extract(epoch FROM resent_at) * 1000000)::bigint, 0) AS resent_at
  FROM countersign.outbox_delivery
 WHERE position = ANY ($1) AND delivery_generation > 1
