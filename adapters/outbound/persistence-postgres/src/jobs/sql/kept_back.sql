-- Counts the events that are parked behind a failure or pause, and the events that were requeued.
-- Each count reads at most $1 rows. Position 0 marks a paused key and is no event.
SELECT (SELECT count(*)
          FROM (SELECT position FROM countersign.outbox_parked WHERE position > 0 ORDER BY position LIMIT $1) AS p
         -- By position alone: a sample of a large table can miss every failed event, and their index then looks empty.
         WHERE (SELECT d.state IN ('EXHAUSTED', 'HOLD') FROM countersign.outbox_delivery d WHERE d.position = p.position) IS NOT TRUE) AS parked,
       (SELECT count(*)
          FROM (SELECT FROM countersign.outbox_delivery WHERE state = 'READY' LIMIT $1) AS again) AS requeued
