-- The oldest running replay of subscription $1 on topics $2, unless the subscription is paused. A
-- replay goes last if it has read all its records and only waits for retries, or for operators to resolve
-- the held ones.
SELECT r.*, r.records_left IS NOT DISTINCT FROM 0
            AND NOT EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id) AS is_finished
  FROM countersign.inbox_replay r
 WHERE r.consumer_id = $1 AND r.topic = ANY ($2) AND r.state = 'RUNNING'
   AND NOT EXISTS (SELECT FROM countersign.inbox_pause u WHERE u.consumer_id = $1 AND u.resumed_at IS NULL)
 ORDER BY r.records_left IS NOT DISTINCT FROM 0
          AND EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id)
          AND NOT EXISTS (SELECT FROM countersign.inbox_replay_hold h WHERE h.replay_id = r.replay_id AND h.goes_on),
          r.asked_at
 LIMIT 1
