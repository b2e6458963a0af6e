-- The status of the event with id $1, and the facts that an operator's decision is checked against.
-- `blocks` counts the events parked behind it, up to 1,000.
SELECT s.*, h.head, c.ordered, c.sensitivity,
       (SELECT now FROM outbox_clock) >= s.created_at + c.requeue_horizon AS horizon_passed,
       -- From the batch in which it was acknowledged.
       (SELECT o.value FROM outbox_window w, json_each(w.positions) p, json_each(w.offsets) o
         WHERE w.phase IN ('SETTLED', 'LATE') AND w.last_position >= s.position AND w.first_position <= s.position
           AND p.value = s.position AND o.key = p.key
         ORDER BY w.last_position LIMIT 1) AS offset,
       (SELECT count(*) FROM (
            SELECT 1 FROM outbox_parked p
             WHERE p.partition_key_text = s.partition_key_text AND p.position > s.position
               AND s.state IN ('EXHAUSTED', 'HOLD') AND c.ordered
             LIMIT 1000)) AS blocks
  FROM outbox_status s JOIN outbox_head h USING (position) JOIN outbox_contract c USING (contract_id, payload_version)
 WHERE s.event_id = $1
