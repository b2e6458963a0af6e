-- Creates or locks the row of subscription $1 for topic $2, and saves its settings: its group $3, its time limit $4 in
-- seconds, and the contracts $5 if it delivers to workers.
INSERT INTO countersign.inbox_subscription AS s
       (consumer_id, topic, group_id, request_timeout, worker_contracts, workers_since)
VALUES ($1, $2, $3, $4 * interval '1 second', $5::text[], CASE WHEN $5::text[] IS NOT NULL THEN now() END)
    ON CONFLICT (consumer_id, topic) DO UPDATE
   SET group_id = $3, request_timeout = excluded.request_timeout, worker_contracts = excluded.worker_contracts,
       workers_since = CASE WHEN s.worker_contracts = excluded.worker_contracts THEN s.workers_since
                            ELSE excluded.workers_since END
RETURNING *
