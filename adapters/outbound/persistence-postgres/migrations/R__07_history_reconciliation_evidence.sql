-- Decides from the batch history whether the relay has published events. `judge_publication` is STABLE, so it sees one
-- snapshot: an event that moves from the queue to the history is never absent from both.
--
-- Entry points, and their callers:
-- - `judge_publication`: the reconciliation job. Start there.
-- - `acknowledgements` and `unresolved_events`: also the check of subscriptions, in
--   R__07_history_reconciliation_evidence_inbox.sql.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An event's offset in a batch's SETTLED row is its acknowledgement. An event that was sent again has several.
SET LOCAL search_path = countersign, pg_temp;

-- The acknowledged batches, with the time and tick of their sending and of their acknowledgement. `positions` and
-- `offsets` are parallel arrays, in which -1 is an unknown offset. A row from before ticks existed uses its time in
-- microseconds, which is below every tick. `sent_tick` is 0 if the OPENED row is gone.
CREATE OR REPLACE VIEW outbox_acknowledged_batch AS
SELECT w.window_id AS batch_id, w.lane, w.first_position, w.last_position, w.written_at AS acknowledged_at,
       coalesce((SELECT o.written_at FROM outbox_window o WHERE o.window_id = w.window_id AND o.phase = 'OPENED'),
                w.written_at) AS sent_at,
       numbers(w.positions) AS positions, numbers(w.offsets) AS offsets,
       coalesce(w.tick, (extract(epoch FROM w.written_at) * 1000000)::bigint) AS acknowledged_tick,
       coalesce((SELECT coalesce(o.tick, (extract(epoch FROM o.written_at) * 1000000)::bigint) FROM outbox_window o
                  WHERE o.window_id = w.window_id AND o.phase = 'OPENED'), 0) AS sent_tick
  FROM outbox_window w WHERE w.phase = 'SETTLED';

-- Returns the positions that are not among `others`, sorted and without duplicates. A null array counts as empty.
CREATE OR REPLACE FUNCTION positions_except(positions bigint[], others bigint[]) RETURNS bigint[]
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT ARRAY(SELECT unnest(positions) EXCEPT SELECT unnest(others) ORDER BY 1) $$;

-- Returns the acknowledgements of the events at the positions `wanted`. `record_offset` is null if it is unknown.
-- Without `thorough`, it reads one batch for each event and lane. That is cheap, and finds the first acknowledgement of
-- an event that was sent in order, but can miss others. With `thorough`, it returns all of them.
CREATE OR REPLACE FUNCTION acknowledgements(wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, partition integer, record_offset bigint, sent_tick bigint,
                   acknowledged_tick bigint, acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH event_lane AS MATERIALIZED (
        -- The lanes that can have sent each event: its original one, and the one to which it was moved.
        SELECT DISTINCT e.position, lanes.lane
          FROM outbox_event e
          LEFT JOIN outbox_placement p USING (position),
               LATERAL (VALUES (e.lane), (p.lane)) AS lanes (lane)
         WHERE e.position = ANY (wanted) AND lanes.lane IS NOT NULL
    ), batch AS MATERIALIZED (
        -- The cheap lookup: the lane's first batch that ends at or after the event.
        SELECT (SELECT b.batch_id FROM outbox_acknowledged_batch b
                 WHERE b.lane = p.lane AND b.last_position >= p.position ORDER BY b.last_position LIMIT 1) AS batch_id
          FROM event_lane p WHERE NOT thorough
         UNION
        -- The thorough lookup: every batch whose range of positions includes an event.
        SELECT batch_id
          FROM (SELECT lane, array_agg(position) AS positions FROM event_lane WHERE thorough GROUP BY lane) AS l,
               batches_around(l.lane, 'SETTLED', l.positions) AS batch_id
    )
    SELECT sent.position, l.partition, nullif(sent.record_offset, -1), b.sent_tick, b.acknowledged_tick,
           b.acknowledged_at
      FROM batch
     CROSS JOIN LATERAL (SELECT * FROM outbox_acknowledged_batch b WHERE b.batch_id = batch.batch_id OFFSET 0) AS b
      JOIN outbox_lane l USING (lane)
     CROSS JOIN LATERAL unnest(b.positions, b.offsets) AS sent (position, record_offset)
     -- The batches have other events too. This double negation means IN, but the planner cannot turn it into a join,
     -- and probes a hash table of the set instead.
     WHERE (sent.position NOT IN (SELECT unnest(wanted))) IS FALSE
$$;

-- Returns those of the events that still exist and that no operator has resolved, as by a skip. Delivered
-- events are among them.
-- - `pending`: the event has failed (EXHAUSTED or HOLD), is queued, or is parked outside the queue.
-- - `external`: it has no lane, because another system, such as a CDC connector, publishes it. It has no batches.
-- - `generation`: its delivery generation, which starts at 1 and rises each time that an operator has it sent again.
CREATE OR REPLACE FUNCTION unresolved_events(wanted bigint[])
    RETURNS TABLE ("position" bigint, pending boolean, external boolean, generation bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT e.position,
           -- After the WHERE clause, a state other than READY is a failure.
           coalesce(d.state <> 'READY', false)
           OR EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position OFFSET 0)
           OR EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position OFFSET 0) AS pending,
           e.lane IS NULL AS external,
           coalesce(d.delivery_generation, 1) AS generation
      FROM outbox_event_lane e LEFT JOIN outbox_delivery d ON d.position = e.position
     -- An event has a delivery row only after a failure or an operator action.
     WHERE e.position = ANY (wanted) AND coalesce(d.state IN ('READY', 'EXHAUSTED', 'HOLD'), true)
$$;

-- Checks that the relay has published the events. `in_transit` has those that are pending. `missing` has those that are
-- not, and have no acknowledgement. Acknowledged, resolved and external events are in neither.
CREATE OR REPLACE FUNCTION judge_publication(wanted bigint[], OUT in_transit bigint[], OUT missing bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(position) FILTER (WHERE pending), '{}'), array_agg(position) FILTER (WHERE NOT pending)
      INTO in_transit, missing FROM unresolved_events(wanted) WHERE NOT external;
    -- The cheap lookup clears most events, so that few need the thorough one.
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, thorough => false)));
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, thorough => true)));
END $$;
