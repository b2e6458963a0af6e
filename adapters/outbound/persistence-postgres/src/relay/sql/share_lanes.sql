-- Rebalances the lanes for one relay worker, and returns those that it should send from. The worker takes free lanes up
-- to its share, and releases any others.
--
-- $1: the worker's token
-- $2: its busy lanes, which it must not release
--
-- In `outbox_worker`, `worker` is the name of the worker's process, and `workers` is how many that process runs.
WITH alive AS MATERIALIZED (
    SELECT token, worker, workers, number, leaving, destinations FROM countersign.outbox_worker
     WHERE lease_until > clock_timestamp()
), served AS MATERIALIZED (
    -- This worker's destinations, each with the pool of workers that serve it. Destinations with the same pool are
    -- balanced together, so that many small ones do not all go to the same worker.
    SELECT d.destination, d.binding_revision, array_agg(w.number ORDER BY w.number) AS pool
      FROM countersign.outbox_destination d
      JOIN alive w ON NOT w.leaving AND countersign.can_serve(w.destinations, d.destination)
     GROUP BY d.destination HAVING bool_or(w.token = $1)
), member AS MATERIALIZED (
    -- This worker's rank (`place`) in each pool, and the pool's size (`workers`). Each process's first worker ranks
    -- before any second one. The size includes the workers that have not started yet, and is at least the number of
    -- live ones, because two processes may have the same name.
    SELECT pool, ranked.place, ranked.workers FROM (SELECT DISTINCT pool FROM served) AS pools CROSS JOIN LATERAL (
        SELECT token, row_number() OVER (ORDER BY place_in_process, worker) AS place,
               greatest((SELECT sum(workers)
                           FROM (SELECT DISTINCT worker, workers FROM alive WHERE number = ANY (pool)) AS process),
                        count(*) OVER ()) AS workers
          FROM (SELECT *, row_number() OVER (PARTITION BY worker ORDER BY number) AS place_in_process FROM alive
                 WHERE number = ANY (pool)) AS pool_worker
    ) AS ranked
     WHERE ranked.token = $1
), sendable AS MATERIALIZED (
    -- A destination gets new lanes, with a higher `binding_revision`, when its topic or partitions change. Only the
    -- oldest set that still has pending events may send, or else the current one.
    SELECT l.lane, l.owner, l.partition, d.pool
      FROM served d
      JOIN countersign.outbox_open_lane l ON l.destination = d.destination
       AND l.binding_revision = coalesce((
               SELECT o.binding_revision FROM countersign.outbox_lane o
                WHERE o.destination = d.destination AND o.binding_revision < d.binding_revision
                  AND EXISTS (SELECT FROM countersign.outbox_waiting w WHERE w.lane = o.lane)
                ORDER BY o.binding_revision LIMIT 1), d.binding_revision)
), share AS MATERIALIZED (
    -- Choose among the lanes that are free or this worker's: its busy ones first, and then its others. The rest are
    -- ordered by partition before lane, so that every worker gets a part of a busy destination.
    SELECT taken.* FROM member m CROSS JOIN LATERAL (
        SELECT lane, owner FROM sendable
         WHERE pool = m.pool AND (owner IS NULL OR owner = $1 OR owner NOT IN (SELECT token FROM alive))
         ORDER BY lane = ANY ($2) DESC, owner IS NOT DISTINCT FROM $1 DESC, partition, lane
         -- An equal share, with one more lane for the first ranks if there is a remainder.
         LIMIT ((SELECT count(*) FROM sendable WHERE pool = m.pool) + m.workers - m.place) / m.workers
    ) AS taken
), change AS MATERIALIZED (
    -- The lanes to take and to release, each with its owner before and after.
    SELECT lane, owner AS before, $1 AS after FROM share WHERE owner IS DISTINCT FROM $1
     UNION ALL
    SELECT lane, owner, NULL FROM countersign.outbox_lane
     WHERE owner = $1 AND NOT lane = ANY ($2) AND lane NOT IN (SELECT lane FROM share)
     ORDER BY lane
), changed AS (
    -- A lane whose owner has changed meanwhile is left alone.
    UPDATE countersign.outbox_lane l SET owner = change.after, owned_since = clock_timestamp()
      FROM change WHERE l.lane = change.lane AND l.owner IS NOT DISTINCT FROM change.before
    RETURNING l.lane
)
SELECT l.lane, l.destination, l.partition FROM share JOIN countersign.outbox_lane l ON l.lane = share.lane
 WHERE share.owner = $1 OR share.lane IN (SELECT lane FROM changed) ORDER BY l.lane
