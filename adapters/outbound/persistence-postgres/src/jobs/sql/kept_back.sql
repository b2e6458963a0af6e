-- Counts the events that are parked behind a failure or pause, and the events that an operator has requeued. Each count
-- reads at most $1 rows. A parked row at position 0 marks a paused key, and is no event.
SELECT (SELECT count(*)
          FROM (SELECT position FROM countersign.outbox_parked WHERE position > 0 ORDER BY position LIMIT $1) AS p
         -- Leave out the failed events themselves. They are looked up by position alone, because the statistics of a
         -- large table can miss all of them, and the planner would then scan their index for each row.
         WHERE (SELECT d.state IN ('EXHAUSTED', 'HOLD') FROM countersign.outbox_delivery d
                 WHERE d.position = p.position) IS NOT TRUE) AS parked,
       (SELECT count(*)
          FROM (SELECT FROM countersign.outbox_delivery WHERE state = 'READY' LIMIT $1) AS limited) AS requeued
