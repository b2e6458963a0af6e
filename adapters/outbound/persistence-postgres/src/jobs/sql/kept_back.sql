-- How many events wait for one before them, among the first that do not wait in their lane; and how many were in
-- trouble, and sent again because somebody said so.
SELECT (SELECT count(*)
          FROM (SELECT position FROM countersign.outbox_parked WHERE position > 0 ORDER BY position LIMIT $1) AS p
         -- By position alone: a sample of a large table can miss every failed event, and their index then looks empty.
         WHERE (SELECT d.state IN ('EXHAUSTED', 'HOLD') FROM countersign.outbox_delivery d WHERE d.position = p.position) IS NOT TRUE) AS parked,
       (SELECT count(*)
          FROM (SELECT FROM countersign.outbox_delivery WHERE state = 'READY' LIMIT $1) AS again) AS requeued
