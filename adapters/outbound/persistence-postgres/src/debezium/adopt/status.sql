-- Returns each adopted table (an application's outbox table whose inserts become events) as the JSON of
-- `application_core::debezium::adopt::Status`.
--
-- Its captured rows are WAITING to become events, QUARANTINED, or BLOCKED behind a quarantined row of their key. Each
-- count stops at $1, so that the cost is bounded.
SELECT json_build_object(
    'table', a.name, 'state', a.state, 'source', a.source, 'mapping', a.mapping,
    'triggerEnabled', (SELECT coalesce(bool_and(enabled), false) FROM countersign.adoption_triggers(a.name)),
    'slotExists', EXISTS (SELECT FROM pg_replication_slots
                           WHERE slot_name = a.source ->> 'slot' AND database = current_database()),
    'waiting', counts.rows[1], 'quarantined', counts.rows[2], 'blocked', counts.rows[3],
    'waitingSeconds', coalesce((SELECT greatest(extract(epoch FROM clock_timestamp() - queued_at), 0)::bigint
                                  FROM countersign.outbox_adopted_row
                                 WHERE adoption = a.name AND state = 'WAITING' AND number >= floor
                                 ORDER BY number LIMIT 1), 0)
)::text
-- `floor` is the row number from which the queue is read. It bounds only the WAITING rows: for the other states,
-- -(1 << 62) is below every number. `counts.rows` has the three counts in the order of `states`.
FROM countersign.outbox_adoption a, countersign.queue_floor(a.name) AS floor, LATERAL (
    SELECT ARRAY(SELECT (SELECT count(*) FROM (SELECT FROM countersign.outbox_adopted_row r
                                                WHERE r.adoption = a.name AND r.state = states.state
                                                  AND r.number >= CASE states.state WHEN 'WAITING' THEN floor
                                                                                    ELSE -(1::bigint << 62) END
                                                ORDER BY r.number LIMIT $1) AS capped)
                   FROM unnest('{WAITING,QUARANTINED,BLOCKED}'::text[]) AS states (state)) AS rows
) AS counts
ORDER BY a.name
