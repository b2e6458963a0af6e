-- The first positions that wait in each lane that was asked for ($1, ascending), with what is under way ($2 has room for
-- it). Lanes are found by leaping through the index from one that was asked for to the next: those with nothing waiting
-- cost nothing, and nor do the dead rows of others.
WITH RECURSIVE waiting_lane (lane, position) AS (
    (SELECT lane, position FROM countersign.outbox_waiting WHERE lane >= ($1)[1] ORDER BY lane, position LIMIT 1)
    UNION ALL
    SELECT further.* FROM waiting_lane found CROSS JOIN LATERAL (
        SELECT w.lane, w.position FROM countersign.outbox_waiting w
         WHERE w.lane >= ($1)[width_bucket(found.lane, $1) + 1]
         ORDER BY w.lane, w.position LIMIT 1
    ) AS further
)
SELECT l.lane, l.revision, first.*
  FROM waiting_lane
  JOIN countersign.outbox_open_lane l ON l.lane = waiting_lane.lane
 CROSS JOIN LATERAL (
    SELECT array_agg(position) AS positions, array_agg(bytes) AS bytes,
           array_agg(date_part('epoch', now() - since)) AS ages
      -- Dead rows before the first are passed once.
      FROM (SELECT position, bytes, since FROM countersign.outbox_waiting w
             WHERE w.lane = l.lane AND w.position >= waiting_lane.position
             ORDER BY w.position LIMIT ($2)[array_position($1, l.lane)]) AS w
 ) AS first
 WHERE waiting_lane.lane = ANY ($1)
   -- What is under way may be positions of a past that a fail-over or restore forgot. Then they are others by now.
   AND (($3)[array_position($1, l.lane)] IS NULL
        OR EXISTS (SELECT FROM countersign.outbox_event known
                    WHERE known.position = ($3)[array_position($1, l.lane)]
                      AND substring(known.envelope_sha256 FOR 8) = int8send(($4)[array_position($1, l.lane)])
                   -- Looked up by its key, also by a plan that was made while all events would fit in a hash table.
                   OFFSET 0))
