-- The latest $2 batches that contained the event at position $1, and their results. Batch rows
-- outlive events, so only the 10,000 nearest are examined.
SELECT o.written_at AS sent_at, e.phase, e.certainty, e.failure_class, e.reason,
       (SELECT offset.value FROM json_each(e.positions) p JOIN json_each(e.offsets) offset ON offset.key = p.key
         WHERE p.value = $1) AS at_offset,
       json_array_length(o.positions) - json_array_length(e.positions) - 1 AS others,
       EXISTS (SELECT 1 FROM json_each(e.positions) p WHERE p.value = $1) AS acknowledged
  FROM (SELECT * FROM outbox_window
         WHERE phase = 'OPENED' AND last_position >= $1 ORDER BY last_position LIMIT 10000) o
  LEFT JOIN outbox_window e ON e.window_id = o.window_id AND e.phase <> 'OPENED'
 WHERE o.first_position <= $1 AND EXISTS (SELECT 1 FROM json_each(o.positions) p WHERE p.value = $1)
 ORDER BY o.written_at DESC LIMIT $2
