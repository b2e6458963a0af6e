-- Continues around.sql. The latest $3 batches with the event, and their results.
SELECT (extract(epoch FROM o.written_at) * 1000000)::bigint AS sent_at, e.phase,
       (countersign.numbers(e.offsets))[array_position(countersign.numbers(e.positions), $2)] AS at_offset,
       coalesce(cardinality(countersign.numbers(o.positions)) - cardinality(countersign.numbers(e.positions)) - 1, 0)::bigint
           AS others,
       $2 = ANY (countersign.numbers(e.positions)) AS acknowledged, e.certainty, e.failure_class, e.reason
  FROM around o
  LEFT JOIN countersign.outbox_window e ON e.window_id = o.window_id AND e.phase <> 'OPENED'
 WHERE o.phase = 'OPENED' AND $2 = ANY (countersign.numbers(o.positions))
 ORDER BY o.written_at DESC LIMIT $3
