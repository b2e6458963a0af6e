-- Repairs the order of pending events after the sequence `outbox_position` has lagged, as after logical replication.
-- Events that were appended meanwhile have lower positions than older events, and would overtake them. This gives them
-- new positions after all others, in their order, and returns a message if there were any. Their contents stay.
WITH misplaced AS MATERIALIZED (
    SELECT position, lane, row_number() OVER (ORDER BY position)
           + greatest((SELECT max(position) FROM outbox_event), (SELECT last_sent_position())) AS new_position
      FROM outbox_waiting w
     -- The lagging sequence has issued its position, and it is younger than the event with the highest position.
     WHERE position <= (SELECT last_issued('outbox_position'))
       AND (SELECT last_issued('outbox_position') < max(position) FROM outbox_event)
       AND (SELECT created_at FROM outbox_event e WHERE e.position = w.position)
         > (SELECT created_at FROM outbox_event ORDER BY position DESC LIMIT 1)
), events AS (
    UPDATE outbox_event t SET position = new_position FROM misplaced m WHERE t.position = m.position
), pending AS (
    -- `position >> 16 & 7` is the queue's table partition for a position.
    UPDATE outbox_waiting t SET position = new_position, part = new_position >> 16 & 7
      FROM misplaced m WHERE t.lane = m.lane AND t.position = m.position
), deliveries AS (
    UPDATE outbox_delivery t SET position = new_position FROM misplaced m WHERE t.position = m.position
), placements AS (
    UPDATE outbox_placement t SET position = new_position FROM misplaced m WHERE t.position = m.position
), legal_holds AS (
    UPDATE outbox_legal_hold t SET position = new_position FROM misplaced m WHERE t.position = m.position
)
SELECT format('moved %s pending events behind the older ones', count(*)) FROM misplaced HAVING count(*) > 0
