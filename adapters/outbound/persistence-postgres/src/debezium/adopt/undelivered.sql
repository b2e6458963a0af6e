-- Tells whether the adopted table $1, an application's outbox table whose inserts become events, has anything left to
-- deliver. Returns two booleans:
-- 1. It has captured rows that are not events yet, or its destinations have events that are queued or parked.
-- 2. Its destinations have failed events.
WITH destination AS (
    SELECT c.destination
      FROM countersign.outbox_adoption a, jsonb_each_text(a.mapping -> 'topics') AS routed (topic, contract)
      JOIN countersign.outbox_contract c ON c.contract_id = contract
     WHERE a.name = $1
), lane AS (SELECT lane FROM countersign.outbox_lane JOIN destination USING (destination))
SELECT EXISTS (SELECT FROM countersign.outbox_adopted_row WHERE adoption = $1)
    OR EXISTS (SELECT FROM countersign.outbox_waiting JOIN lane USING (lane))
    OR EXISTS (SELECT FROM countersign.outbox_parked JOIN countersign.outbox_event USING (position)
                 JOIN lane USING (lane)),
       EXISTS (SELECT FROM countersign.outbox_delivery JOIN destination USING (destination)
                WHERE state IN ('EXHAUSTED', 'HOLD'))
