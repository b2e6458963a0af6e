-- Returns the first $2 pending positions of each lane in $1, and the hash of the last of them. Each lane has its own index
-- lookup: a scan for the next non-empty lane would pass the dead rows of all later lanes, once for each lane.
SELECT l.lane, countersign.revision_here(l.revision) AS revision, first.*, last.*
  FROM (
    -- With many lanes and a short queue, one scan of the queue rules out the empty lanes for less than their lookups.
    SELECT * FROM unnest($1, $2, $3, $4) AS request (lane, scan_limit, seen, digest)
     WHERE cardinality($1) <= 16 OR coalesce(lane = ANY ((
               SELECT CASE WHEN count(*) < 8 * cardinality($1) THEN coalesce(array_agg(DISTINCT lane), '{}') END
                 FROM (SELECT lane FROM countersign.outbox_waiting LIMIT 8 * cardinality($1)) AS queue)::integer[]), true)
    OFFSET 0
 ) AS request
 CROSS JOIN LATERAL (
    SELECT array_agg(position) AS positions, array_agg(bytes) AS bytes,
           array_agg((date_part('epoch', since) * 1000000)::bigint) AS since_micros
      FROM (SELECT position, bytes, since FROM countersign.outbox_waiting w
             WHERE w.lane = request.lane ORDER BY w.position LIMIT request.scan_limit) AS w
    HAVING count(*) > 0
 ) AS first
 CROSS JOIN LATERAL (
    -- Falls back to the previous event, so that a row deleted by hand does not stall the lane.
    SELECT e.position AS last_position, e.envelope_sha256 AS last_sha256 FROM countersign.outbox_event e
     WHERE e.position <= first.positions[cardinality(first.positions)] ORDER BY e.position DESC LIMIT 1
 ) AS last
 -- OFFSET 0 forces a primary key lookup, even in a plan that was cached while the table was small.
 CROSS JOIN LATERAL (
    SELECT * FROM countersign.outbox_open_lane l WHERE l.lane = request.lane AND first.positions IS NOT NULL OFFSET 0
 ) AS l
 -- Omits a lane whose last fetched event ($3, with digest $4) was lost in a failover or restore.
 WHERE request.seen IS NULL
    OR EXISTS (SELECT FROM countersign.outbox_event known
                WHERE known.position = request.seen AND substring(known.envelope_sha256 FOR 8) = int8send(request.digest) OFFSET 0)
