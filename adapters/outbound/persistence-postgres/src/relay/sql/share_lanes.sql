-- Gives the worker its share of the lanes that are due, and takes back what it has too many. The lanes of a
-- destination that are due are those of its oldest binding with anything waiting. By partition, so that each gets some
-- of a busy destination. A busy lane beyond the share stays its own, but is not in the answer: it comes to rest, and
-- then another gets it.
WITH alive AS MATERIALIZED (
    SELECT token, worker, workers, number, leaving FROM countersign.outbox_worker WHERE lease_until > clock_timestamp()
), sharing AS MATERIALIZED (
    -- The first worker of each process comes before any second one, so that processes get as much as each other. The
    -- second one's share is left to it before it comes.
    SELECT token, row_number() OVER (ORDER BY nth, worker) AS place,
           greatest((SELECT sum(workers) FROM (SELECT DISTINCT worker, workers FROM alive WHERE NOT leaving) AS process),
                    count(*) OVER ()) AS workers -- Processes may have the same name.
      FROM (SELECT *, row_number() OVER (PARTITION BY worker ORDER BY number) AS nth FROM alive WHERE NOT leaving) AS one
), due AS MATERIALIZED (
    SELECT l.lane, l.owner, l.partition
      FROM countersign.outbox_destination d
      JOIN countersign.outbox_open_lane l ON l.destination = d.destination
       AND l.binding_revision = coalesce((
               SELECT o.binding_revision FROM countersign.outbox_lane o
                WHERE o.destination = d.destination AND o.binding_revision < d.binding_revision
                  AND EXISTS (SELECT FROM countersign.outbox_waiting w WHERE w.lane = o.lane)
                ORDER BY o.binding_revision LIMIT 1), d.binding_revision)
), share AS MATERIALIZED (
    SELECT lane, owner FROM due
     WHERE NOT $3 AND (owner IS NULL OR owner = $1 OR owner NOT IN (SELECT token FROM alive))
     ORDER BY lane = ANY ($2) DESC, owner IS NOT DISTINCT FROM $1 DESC, partition, lane
     LIMIT (SELECT ((SELECT count(*) FROM due) + workers - place) / workers FROM sharing WHERE token = $1)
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
