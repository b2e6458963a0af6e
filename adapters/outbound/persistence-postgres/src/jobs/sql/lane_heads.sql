-- Returns the position of the first pending event in each lane that may send now. A destination gets new lanes, with a
-- higher `binding_revision`, when its topic or partitions change. Those wait until the earlier ones are empty.
SELECT lane, destination, partition, position FROM (
    SELECT l.lane, l.destination, l.partition, first.position,
           l.binding_revision = min(l.binding_revision) OVER (PARTITION BY l.destination) AS may_send
      FROM countersign.outbox_open_lane l CROSS JOIN LATERAL (
        SELECT w.position FROM countersign.outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position LIMIT 1) AS first
) AS head WHERE may_send
