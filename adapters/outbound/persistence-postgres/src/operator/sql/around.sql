-- The first part of a statement, which attempts.sql, in_log.sql or offset.sql completes.
--
-- `around` has up to 20,000 rows of the batch history whose range of outbox positions includes the event at $2. They
-- are those of its lane (partition queue) $1 and, since the event was last resent, of its destination's other lanes.
WITH around AS MATERIALIZED (
    SELECT b.*
      FROM (SELECT (SELECT resent_at FROM countersign.outbox_delivery WHERE position = $2)) AS delivery (resent_at)
      JOIN countersign.outbox_lane l
        ON l.lane = $1
        OR resent_at IS NOT NULL AND l.destination = (SELECT destination FROM countersign.outbox_lane WHERE lane = $1)
     CROSS JOIN countersign.batches_between(l.lane, $2, $2) AS b
     WHERE b.lane = $1 OR b.written_at >= resent_at
     LIMIT 20000
)
