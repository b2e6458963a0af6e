-- Returns an ordering key's parked events to the queue, once nothing blocks them.
--
-- An ordering key (`partition_key_text`) is shared by an aggregate's events, which are sent in order. When one of them
-- fails (its state is EXHAUSTED or HOLD), it is parked in `outbox_parked`, and the key's later events are parked behind
-- it. A parked event `blocks` if its contract is ordered: it waits for earlier such events, and later ones wait for it.
--
-- Entry point: `release_scope`, at the end of this file; "scope" is the stored name of an ordering key. Operator
-- actions, erasures, republishes and maintenance call it.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A destination is draining (`outbox_draining`) while its topic or number of partitions has changed, and its former
--   lanes still have pending events.
-- - A republish sends delivered events again. Its barrier is a resent event that stays parked, so that live events
--   queue behind it.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the destination and current lane of a key's first parked event after a position, or nulls if it has none.
CREATE OR REPLACE FUNCTION lane_of_parked_key(key text, after_position bigint, OUT destination text, OUT lane integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT d.destination, d.first_lane + partition_of_event(key, e.key_hash, d.partitions) INTO destination, lane
      FROM outbox_parked p JOIN outbox_event e ON e.position = p.position
      JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
      JOIN outbox_destination d ON d.destination = c.destination
     WHERE p.partition_key_text = key AND p.position > after_position ORDER BY p.position LIMIT 1;
END $$;

-- Returns whether an operator has paused a key. The pause is stored as a parked row at position 0, which is no event.
CREATE OR REPLACE FUNCTION is_key_paused(key text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = 0);
END $$;

-- Examines the next page of a key's parked events, oldest first. Returns the page's size, its last position, and the
-- positions of the events that may leave.
CREATE OR REPLACE FUNCTION examine_parked(key text, after_position bigint, page_size bigint,
                                          OUT examined bigint, OUT last_position bigint, OUT releasable bigint[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    republish_barrier       bigint := (SELECT min(k.barrier) FROM outbox_republish_key k
                                        WHERE k.partition_key_text = key);
    blocked_by_earlier_page boolean := EXISTS (
        SELECT FROM outbox_parked p
         WHERE p.partition_key_text = key AND p.position BETWEEN 1 AND after_position AND p.blocks);
BEGIN
    WITH page AS MATERIALIZED (
        -- An event stays if it has failed, or if it is ordered and not before the barrier.
        SELECT p.position, p.blocks AS is_ordered,
               coalesce(d.state IN ('EXHAUSTED', 'HOLD') OR (p.blocks AND p.position >= republish_barrier), false)
                   AS stays
          FROM outbox_parked p LEFT JOIN outbox_delivery d ON d.position = p.position
         WHERE p.partition_key_text = key AND p.position > after_position ORDER BY p.position LIMIT page_size
    ), blocker AS MATERIALIZED (
        SELECT min(position) AS first_blocker FROM page WHERE stays AND is_ordered
    ), judged AS (
        -- An ordered event also stays if an earlier ordered one does.
        SELECT position, stays,
               is_ordered AND (blocked_by_earlier_page OR coalesce(position >= first_blocker, false)) AS is_blocked
          FROM page CROSS JOIN blocker
    )
    SELECT count(*), max(position), array_agg(position) FILTER (WHERE NOT stays AND NOT is_blocked)
      INTO examined, last_position, releasable
      FROM judged;
END $$;

-- Moves parked events of a key to the queue of a lane. An event's row is never updated, so `outbox_placement` records
-- its lane if that has changed.
CREATE OR REPLACE FUNCTION unpark(key text, positions bigint[], target_lane integer) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    DELETE FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = ANY (positions);

    INSERT INTO outbox_placement (position, lane)
    SELECT e.position, target_lane FROM outbox_event_lane e
     WHERE e.position = ANY (positions) AND e.lane <> target_lane
        ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at;

    -- A contract's requeue horizon is how long after its append an event may still be sent. The relay gives up on an
    -- event three quarters of that time after `since`, which normally restarts now. An operator's requeue within the
    -- horizon must not extend it, so its `since` is at most one quarter of the horizon after the append.
    INSERT INTO outbox_waiting (part, lane, bytes, position, since)
    SELECT e.position >> 16 & 7, -- The queue is a ring of 8 table partitions, each taking 2^16 positions in turn.
           target_lane, octet_length(e.envelope_bytes), e.position,
           CASE WHEN is_requeued_within_horizon THEN least(clock_timestamp(), appended + c.requeue_horizon / 4)
                ELSE clock_timestamp() END
      FROM outbox_event e
      LEFT JOIN outbox_delivery d ON d.position = e.position
      LEFT JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
     CROSS JOIN LATERAL (SELECT coalesce(d.appended_at, e.created_at) AS appended) AS event_time
     CROSS JOIN LATERAL (
            -- `written_at` is the time of the last change of state. It equals `resent_at` if that change was no
            -- requeue, but the resending of a delivered event.
            SELECT d.written_at < appended + c.requeue_horizon AND d.written_at IS DISTINCT FROM d.resent_at
                       AS is_requeued_within_horizon) AS requeue
     WHERE e.position = ANY (positions);
END $$;

-- Asks the maintenance job to call `release_scope` again, for the key's events after a position.
CREATE OR REPLACE FUNCTION continue_release_later(key text, destination_name text, after_position bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_release (partition_key_text, destination, done_to)
    VALUES (key, destination_name, after_position)
        ON CONFLICT (partition_key_text) DO UPDATE SET done_to = excluded.done_to;
END $$;

-- Queues a key's parked events, up to its first failed event or the barrier of a republish. Examines at most `most`
-- events after the position `done_to`, and returns their number. The maintenance job continues with the rest.
CREATE OR REPLACE FUNCTION release_scope(key text, most bigint DEFAULT 200, done_to bigint DEFAULT 0) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    target record := lane_of_parked_key(key, done_to);
    page   record;
BEGIN
    -- While former lanes are draining, a later event in one of them would overtake those that are released.
    IF target.destination IN (SELECT destination FROM outbox_draining) THEN
        PERFORM continue_release_later(key, target.destination, done_to);
        RETURN 0;
    END IF;

    -- Lock the lane. Its new revision stops its worker from parking more events on the basis of an earlier fetch.
    UPDATE outbox_lane SET revision = revision + 1 WHERE lane = target.lane;

    page := examine_parked(key, done_to, most);
    IF is_key_paused(key) THEN
        -- Nothing moves. Unpausing the key releases it from its first event.
        page.examined := 0;
    ELSE
        PERFORM unpark(key, page.releasable, target.lane);
    END IF;

    -- A full page means that there may be more.
    IF page.examined = most THEN
        PERFORM continue_release_later(key, target.destination, page.last_position);
    ELSE
        DELETE FROM outbox_release r WHERE r.partition_key_text = key;
    END IF;
    RETURN page.examined;
END $$;
