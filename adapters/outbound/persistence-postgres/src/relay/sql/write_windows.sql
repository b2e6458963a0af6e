-- Inserts batch rows, ignoring duplicates, and dequeues the acknowledged events of settled batches. A batch without an
-- OPENED row was opened before a failover or restore; its positions may belong to other events by now, so it is stored
-- as LATE and dequeues nothing. The double negation forces a hashed subplan. OFFSET 0 prevents one: a plan that was
-- cached while there were few batches would read all of them on every call.
WITH given AS MATERIALIZED (
    SELECT * FROM unnest($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $13)
        AS one (window_id, phase, lane, first, last, positions, offsets, producer, certainty, class, reason, events)
), judged AS MATERIALIZED (
    SELECT *, phase = 'SETTLED' AND (
                  EXISTS (SELECT FROM countersign.outbox_window o WHERE o.window_id = given.window_id AND o.phase = 'OPENED' OFFSET 0)
                  OR EXISTS (SELECT FROM given o WHERE o.window_id = given.window_id AND o.phase = 'OPENED')) AS settles
      FROM given
), worker AS MATERIALIZED (
    SELECT number, coalesce((SELECT w.sent FROM countersign.outbox_window w WHERE w.worker = number AND w.sent IS NOT NULL
                              ORDER BY w.written_at DESC, w.sent DESC LIMIT 1), 0) AS sent
      FROM countersign.outbox_worker WHERE token = $14
), written AS (
    INSERT INTO countersign.outbox_window (window_id, phase, lane, first_position, last_position, positions,
                                           offsets, producer, certainty, failure_class, reason, worker, sent)
    SELECT window_id, CASE WHEN phase = 'SETTLED' AND NOT settles THEN 'LATE' ELSE phase END,
           lane, first, last, positions, offsets, producer, certainty, class, reason, worker.number,
           CASE WHEN settles AND events > 0
                THEN worker.sent + sum(events) FILTER (WHERE settles) OVER (ROWS UNBOUNDED PRECEDING) END
      FROM judged LEFT JOIN worker ON true
    ON CONFLICT DO NOTHING
    RETURNING phase, lane, first_position, last_position
)
DELETE FROM countersign.outbox_waiting w USING written
 WHERE written.phase = 'SETTLED' AND w.lane = written.lane
   AND w.position BETWEEN written.first_position AND written.last_position
   AND NOT w.position NOT IN (SELECT unnest($12))
