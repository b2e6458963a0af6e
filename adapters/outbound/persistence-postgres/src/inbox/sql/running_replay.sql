-- Returns the running replay that subscription $1 should work on next, on one of the topics $2, unless the subscription
-- is paused. A replay reads a range of a topic again. It `is_finished` once it has read all its records (`records_left`
-- is 0), and has none stored for another attempt (`inbox_replay_hold`).
SELECT r.*, r.records_left IS NOT DISTINCT FROM 0
            AND NOT EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id) AS is_finished
  FROM countersign.inbox_replay r
 WHERE r.consumer_id = $1 AND r.topic = ANY ($2) AND r.state = 'RUNNING'
   AND NOT EXISTS (SELECT FROM countersign.inbox_pause u WHERE u.consumer_id = $1 AND u.resumed_at IS NULL)
 -- The oldest comes first. One goes last if it has read all its records, and none of its stored ones can be attempted
 -- now (`goes_on`), because they wait for a retry or for an operator.
 ORDER BY r.records_left IS NOT DISTINCT FROM 0
          AND EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id)
          AND NOT EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id AND h.goes_on),
          r.asked_at
 LIMIT 1
