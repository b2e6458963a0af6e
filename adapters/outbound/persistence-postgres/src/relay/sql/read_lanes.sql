-- The first positions that wait in each lane that was asked for, with what is under way (`room` counts it), and the hash
-- of the last. Each lane is looked up by itself: a search for the next one with anything waiting would pass the dead rows
-- of all that follow, again for each.
SELECT l.lane, countersign.revision_here(l.revision) AS revision, first.*, last.*
  FROM (
    -- With many lanes and a short queue, one scan of the queue rules out the empty lanes for less than their lookups.
    SELECT * FROM unnest($1, $2, $3, $4) AS ask (lane, room, seen, digest)
     WHERE cardinality($1) <= 16 OR coalesce(lane = ANY ((
               SELECT CASE WHEN count(*) < 8 * cardinality($1) THEN coalesce(array_agg(DISTINCT lane), '{}') END
                 FROM (SELECT lane FROM countersign.outbox_waiting LIMIT 8 * cardinality($1)) AS queue)::integer[]), true)
    OFFSET 0
 ) AS ask
 CROSS JOIN LATERAL (
    SELECT array_agg(position) AS positions, array_agg(bytes) AS bytes,
           array_agg((date_part('epoch', since) * 1000000)::bigint) AS since
      FROM (SELECT position, bytes, since FROM countersign.outbox_waiting w
             WHERE w.lane = ask.lane ORDER BY w.position LIMIT ask.room) AS w
    HAVING count(*) > 0
 ) AS first
 CROSS JOIN LATERAL (
    -- Or of the one before it, so that an event which somebody deleted by hand stops no others.
    SELECT e.position, e.envelope_sha256 FROM countersign.outbox_event e
     WHERE e.position <= first.positions[cardinality(first.positions)] ORDER BY e.position DESC LIMIT 1
 ) AS last
 -- `OFFSET 0`: looked up by its key, also by a plan that was made while the table was small.
 CROSS JOIN LATERAL (
    SELECT * FROM countersign.outbox_open_lane l WHERE l.lane = ask.lane AND first.positions IS NOT NULL OFFSET 0
 ) AS l
 -- What is under way may be positions of a past that a fail-over or restore forgot. Then they are others by now.
 WHERE ask.seen IS NULL
    OR EXISTS (SELECT FROM countersign.outbox_event known
                WHERE known.position = ask.seen AND substring(known.envelope_sha256 FOR 8) = int8send(ask.digest) OFFSET 0)
