-- Returns each destination's number of pending events, and the age of the oldest in seconds.
--
-- They wait in lanes, the queues of its partitions, or as captured rows of an application's adopted outbox table
-- (`queued_depths`). It counts up to $1 in each of those, and `uncounted` is the number of them that have more.
WITH waiting_lane (lane, position) AS MATERIALIZED (
    -- Each lane's oldest event has its own lookup, because a skip scan would pass the same dead rows for every lane.
    SELECT l.lane, first.position FROM countersign.outbox_lane l CROSS JOIN LATERAL (
        SELECT w.position FROM countersign.outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position LIMIT 1
    ) AS first
), depth AS MATERIALIZED (
    SELECT l.destination, e.created_at,
           (SELECT count(*) FROM (SELECT FROM countersign.outbox_waiting w
                                   WHERE w.lane = waiting_lane.lane AND w.position >= waiting_lane.position
                                   LIMIT $1 + 1) AS limited) AS events
      FROM waiting_lane JOIN countersign.outbox_lane l USING (lane) JOIN countersign.outbox_event e USING (position)
), counted AS MATERIALIZED (
    SELECT destination, created_at, least(events, $1) AS events, events > $1 AS capped FROM depth
     UNION ALL
    SELECT * FROM countersign.queued_depths($1)
)
SELECT destination, coalesce(sum(events), 0)::bigint AS events, count(*) FILTER (WHERE capped) AS uncounted,
       coalesce(greatest(extract(epoch FROM clock_timestamp() - min(created_at)), 0), 0)::float8 AS age
  FROM countersign.outbox_destination d LEFT JOIN counted USING (destination)
 WHERE NOT countersign.is_retired(d.destination)
 GROUP BY destination ORDER BY destination
