-- Continues around.sql. Returns the latest $3 batches that had the event at position $2, with their results.
--
-- A batch has a row from when it was OPENED, which lists the events sent, and one for each result, which lists those
-- acknowledged and their offsets. `numbers` decodes the lists. `others` is how many other events were not acknowledged,
-- if this one was not.
SELECT (extract(epoch FROM opened.written_at) * 1000000)::bigint AS sent_at, result.phase,
       (countersign.numbers(result.offsets))[array_position(countersign.numbers(result.positions), $2)] AS at_offset,
       coalesce(cardinality(countersign.numbers(opened.positions))
                - cardinality(countersign.numbers(result.positions)) - 1, 0)::bigint AS others,
       $2 = ANY (countersign.numbers(result.positions)) AS acknowledged,
       result.certainty, result.failure_class, result.reason
  FROM around opened
  LEFT JOIN countersign.outbox_window result ON result.window_id = opened.window_id AND result.phase <> 'OPENED'
 WHERE opened.phase = 'OPENED' AND $2 = ANY (countersign.numbers(opened.positions))
 ORDER BY opened.written_at DESC LIMIT $3
