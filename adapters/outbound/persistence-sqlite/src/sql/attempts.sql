-- The latest $2 batches that contained the event at position $1, and their results. Batch rows
-- outlive events, so only the 10,000 nearest are examined.
--
-- A batch has a row from when it was OPENED, which lists the events sent, and one for each result, which lists those
-- acknowledged and their offsets. `others` is how many other events were not acknowledged, if this one was not.
SELECT opened.written_at AS sent_at, result.phase, result.certainty, result.failure_class, result.reason,
       (SELECT offset.value FROM json_each(result.positions) p
          JOIN json_each(result.offsets) offset ON offset.key = p.key
         WHERE p.value = $1) AS at_offset,
       json_array_length(opened.positions) - json_array_length(result.positions) - 1 AS others,
       EXISTS (SELECT 1 FROM json_each(result.positions) p WHERE p.value = $1) AS acknowledged
  FROM (SELECT * FROM outbox_window
         WHERE phase = 'OPENED' AND last_position >= $1 ORDER BY last_position LIMIT 10000) opened
  LEFT JOIN outbox_window result ON result.window_id = opened.window_id AND result.phase <> 'OPENED'
 WHERE opened.first_position <= $1 AND EXISTS (SELECT 1 FROM json_each(opened.positions) p WHERE p.value = $1)
 ORDER BY opened.written_at DESC LIMIT $2
