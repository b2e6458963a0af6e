-- Assigns worker $1 its share of the lanes, releases its other lanes unless they are busy ($2), and returns the share.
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
    -- Each process's first worker ranks before any second one, and workers that have not started yet are counted.
    SELECT pool, ranked.place, ranked.workers FROM (SELECT DISTINCT pool FROM served) AS pools CROSS JOIN LATERAL (
        SELECT token, row_number() OVER (ORDER BY nth, worker) AS place,
               greatest((SELECT sum(workers) FROM (SELECT DISTINCT worker, workers FROM alive WHERE number = ANY (pool)) AS process),
                        count(*) OVER ()) AS workers -- Processes may have the same name.
          FROM (SELECT *, row_number() OVER (PARTITION BY worker ORDER BY number) AS nth FROM alive WHERE number = ANY (pool)) AS one
    ) AS ranked
     WHERE ranked.token = $1
), due AS MATERIALIZED (
    -- The lanes of each destination's oldest binding that still has pending events.
    SELECT l.lane, l.owner, l.partition, d.pool
      FROM served d
      JOIN countersign.outbox_open_lane l ON l.destination = d.destination
       AND l.binding_revision = coalesce((
               SELECT o.binding_revision FROM countersign.outbox_lane o
                WHERE o.destination = d.destination AND o.binding_revision < d.binding_revision
                  AND EXISTS (SELECT FROM countersign.outbox_waiting w WHERE w.lane = o.lane)
                ORDER BY o.binding_revision LIMIT 1), d.binding_revision)
), share AS MATERIALIZED (
    -- Ordered by partition before lane, so that every worker gets a part of a busy destination.
    SELECT taken.* FROM member m CROSS JOIN LATERAL (
        SELECT lane, owner FROM due
         WHERE pool = m.pool AND (owner IS NULL OR owner = $1 OR owner NOT IN (SELECT token FROM alive))
         ORDER BY lane = ANY ($2) DESC, owner IS NOT DISTINCT FROM $1 DESC, partition, lane
         LIMIT ((SELECT count(*) FROM due WHERE pool = m.pool) + m.workers - m.place) / m.workers
    ) AS taken
), change AS MATERIALIZED (
    SELECT lane, owner AS before, $1 AS after FROM share WHERE owner IS DISTINCT FROM $1
     UNION ALL
    SELECT lane, owner, NULL FROM countersign.outbox_lane
     WHERE owner = $1 AND NOT lane = ANY ($2) AND lane NOT IN (SELECT lane FROM share)
     ORDER BY lane
), changed AS (
    UPDATE countersign.outbox_lane l SET owner = change.after, owned_since = clock_timestamp()
      FROM change WHERE l.lane = change.lane AND l.owner IS NOT DISTINCT FROM change.before
    RETURNING l.lane
)
SELECT l.lane, l.destination, l.partition FROM share JOIN countersign.outbox_lane l ON l.lane = share.lane
 WHERE share.owner = $1 OR share.lane IN (SELECT lane FROM changed) ORDER BY l.lane
