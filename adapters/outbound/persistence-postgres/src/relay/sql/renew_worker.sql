INSERT INTO countersign.outbox_worker (token, worker, workers, lease_until, leaving, knows_formats)
VALUES ($1, $2, $3, clock_timestamp() + $4 * interval '1 second', $5, true)
ON CONFLICT (token) DO UPDATE SET lease_until = excluded.lease_until, leaving = excluded.leaving
