-- Locks the lanes in ascending order, which prevents deadlocks, and only then checks the lease. `forgot` is true if the
-- last event of a fetch ($3 to $5) is gone or has changed, as after a failover or restore.
SELECT lane, revision, coalesce(lease_until > clock_timestamp(), false) AS held, (
           SELECT count(*) > 0
             FROM unnest($3, $4, $5) AS seen (lane, position, digest)
            WHERE seen.lane = locked.lane
              AND NOT EXISTS (SELECT FROM countersign.outbox_event e
                               WHERE e.position = seen.position AND substring(e.envelope_sha256 FOR 8) = int8send(seen.digest))
       ) AS forgot
  FROM (
    SELECT l.lane, countersign.revision_here(l.revision) AS revision, (
               SELECT w.lease_until FROM countersign.outbox_worker w WHERE w.token = l.owner AND l.owner = $1
           ) AS lease_until
      FROM countersign.outbox_lane l WHERE l.lane = ANY ($2) ORDER BY l.lane FOR NO KEY UPDATE
) AS locked
