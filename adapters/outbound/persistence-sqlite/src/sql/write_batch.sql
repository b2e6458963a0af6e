-- Adds a row to the history of the relay's batches, at most once for each batch and phase.
--
-- $1: the batch
-- $2: the phase: OPENED before the send, SETTLED with its result, or LATE for a result from a worker that has lost its
--   lease. A LATE result is dropped if the batch is SETTLED.
-- $3 to $5: the first and last of its events' positions, and all of them as a JSON array. A result lists only the
--   acknowledged events.
-- $6 to $10: a result's offsets and producer, and the certainty, class and reason of its failure
--
-- `sent` is the running total of acknowledged events.
INSERT INTO outbox_window (window_id, phase, first_position, last_position, positions,
                           offsets, producer, certainty, failure_class, reason, sent)
SELECT $1, $2, $3, $4, $5, $6, $7, $8, $9, $10,
       CASE WHEN $2 = 'SETTLED' AND $3 IS NOT NULL THEN json_array_length($5) + coalesce((
            SELECT sent FROM outbox_window WHERE sent IS NOT NULL ORDER BY written_at DESC, sent DESC LIMIT 1), 0) END
 WHERE $2 <> 'LATE' OR NOT EXISTS (SELECT 1 FROM outbox_window WHERE window_id = $1 AND phase = 'SETTLED')
ON CONFLICT DO NOTHING
