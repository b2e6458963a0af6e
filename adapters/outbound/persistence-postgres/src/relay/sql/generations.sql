-- Those of the events at positions $1 that were requeued or resent.
SELECT position, delivery_generation::bigint AS number, coalesce((extract(epoch FROM resent_at) * 1000000)::bigint, 0) AS resent_at
  FROM countersign.outbox_delivery
 WHERE position = ANY ($1) AND delivery_generation > 1
