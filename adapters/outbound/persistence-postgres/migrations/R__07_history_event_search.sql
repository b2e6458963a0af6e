-- Searches events, page by page, for the operator API. Start at `search_events`, at the end of this file.
--
-- An event's position is its number in the outbox. A search goes through the positions in ranges of `range_size`, lists
-- the candidates of each range, and tests them against the filter with `matching_events`.
--
-- The index (R__07_history_event_index.sql) lets it skip ranges and narrow their candidates. A row of
-- `outbox_history_index` describes one range: its contracts (event types) as bits, its `earliest` and `latest` time,
-- and an entry for each event. An entry has the hash of the event's term, which is its aggregate id as spelled in the
-- bytes of its JSON envelope.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the candidates that match a search's filter, in ascending order. `filter` has these optional members:
-- - `aggregate`: an aggregate id. `event`, an event id, is an alternative to it, and has no effect without it.
-- - `contract`, and `state` as in `outbox_status`.
-- - `destinations` and `tenants`: arrays. An event without a tenant has `system`.
-- - `since` (inclusive) and `until` (exclusive): the time of the append, in Unix microseconds.
CREATE OR REPLACE FUNCTION matching_events(candidates bigint[], filter jsonb) RETURNS bigint[] LANGUAGE plpgsql STABLE
    SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    term     text := aggregate_term(filter ->> 'aggregate');
    event    text := filter ->> 'event';
    contract text := filter ->> 'contract';
    since    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'since' || ' us')::interval, '-infinity');
    until    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'until' || ' us')::interval, 'infinity');
    matches  bigint[];
BEGIN
    -- The cheap conditions come first: time, contract and aggregate.
    --
    -- An event's time is normally its `created_at`. When an operator replaces failed events in bulk, they move to a
    -- later position and `created_at`, and the earlier `outbox_delivery.appended_at` counts instead. That lookup is
    -- skipped if there is no `since` and `created_at` is already before `until`.
    matches := ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (candidates) AND e.created_at >= since
           AND (NOT isfinite(since) AND e.created_at < until
                OR coalesce((SELECT d.appended_at >= since AND d.appended_at < until FROM outbox_delivery d
                              WHERE d.position = e.position AND d.appended_at < e.created_at),
                            e.created_at < until))
           AND (contract IS NULL OR e.contract_id = contract)
           AND (term IS NULL OR e.event_id = event OR envelope_term(e.envelope_bytes) = term)
         ORDER BY e.position);

    -- Destinations and tenants are in the envelope's metadata (`head`). `OFFSET 0` has it parsed once for each event.
    IF filter ->> 'destinations' IS NOT NULL OR filter ->> 'tenants' IS NOT NULL THEN
        matches := ARRAY(
            SELECT e.position
              FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
             WHERE e.position = ANY (matches)
               AND (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? (header ->> 'logicalDestination'))
               AND (filter ->> 'tenants' IS NULL OR filter -> 'tenants' ? coalesce(header ->> 'tenantId', 'system'))
             ORDER BY e.position);
    END IF;

    IF filter ->> 'state' IS NOT NULL THEN
        matches := ARRAY(SELECT s.position FROM outbox_status s
                          WHERE s.position = ANY (matches) AND s.state = filter ->> 'state' ORDER BY s.position);
    END IF;
    RETURN matches;
END $$;

-- Returns the first position from `low` to `high` that has an event, or the last with `newest_first`; null if none has.
-- With `wanted`, the event must have that state in `outbox_delivery`, which has only the events that have failed or
-- that an operator has acted on.
CREATE OR REPLACE FUNCTION nearest_position(wanted text, newest_first boolean, low bigint, high bigint) RETURNS bigint
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    IF wanted IS NOT NULL AND newest_first THEN
        RETURN (SELECT max(position) FROM outbox_delivery WHERE state = wanted AND position BETWEEN low AND high);
    ELSIF wanted IS NOT NULL THEN
        RETURN (SELECT min(position) FROM outbox_delivery WHERE state = wanted AND position BETWEEN low AND high);
    ELSIF newest_first THEN
        RETURN (SELECT max(position) FROM outbox_event WHERE position BETWEEN low AND high);
    ELSE
        RETURN (SELECT min(position) FROM outbox_event WHERE position BETWEEN low AND high);
    END IF;
END $$;

-- Moves `start` to the next indexed range that can have a match, in the direction of the search. Such a range:
-- - has one of the `contract` bits,
-- - overlaps the time from `since` to `until`, and
-- - if `hash` is not null, has an entry with that hash or contains the position `by_id`. `hits` returns those entries.
--
-- Without such a range, a search for the newest events has reached `low`, and `start` is null. One for the oldest
-- continues at `indexed`, where the index ends.
CREATE OR REPLACE FUNCTION next_indexed_range(
    INOUT start bigint, newest_first boolean, low bigint, indexed bigint, contract bigint, since timestamptz,
    until timestamptz, hash integer, by_id bigint, OUT hits integer[]
) LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    IF newest_first THEN
        SELECT first_position, entries_with(entries, hash) INTO start, hits FROM outbox_history_index
         WHERE first_position <= start AND first_position > low - range_size()
           AND contracts & contract <> 0 AND latest >= since AND earliest < until
           AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = range_start(by_id))
         ORDER BY first_position DESC LIMIT 1;
    ELSE
        SELECT first_position, entries_with(entries, hash) INTO start, hits FROM outbox_history_index
         WHERE first_position >= start AND first_position < indexed
           AND contracts & contract <> 0 AND latest >= since AND earliest < until
           AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = range_start(by_id))
         ORDER BY first_position LIMIT 1;
        start := coalesce(start, indexed);
    END IF;
END $$;

-- Returns up to `most` positions that match a filter of `matching_events`, from the one after `cursor` in the given
-- direction. It stops early once the time `patience` has passed, so a short page need not be the last. `next` is the
-- cursor for the following page, and is null at the end.
CREATE OR REPLACE FUNCTION search_events(
    filter jsonb, cursor bigint, newest_first boolean, most integer, patience interval,
    OUT positions bigint[], OUT next bigint
) LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    deadline       timestamptz := clock_timestamp() + patience;

    -- The filter, in the forms that the index uses. -1 has all bits, and so admits any contract.
    aggregate_hash integer := term_hash(aggregate_term(filter ->> 'aggregate'));
    named_event    bigint := (SELECT position FROM outbox_event WHERE event_id = filter ->> 'event');
    contract_bits  bigint := coalesce(contract_bit(filter ->> 'contract'), -1);
    since          timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'since' || ' us')::interval, '-infinity');
    until          timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'until' || ' us')::interval, 'infinity');
    wanted_state   text := filter ->> 'state';
    -- Events in any other state than these three are in `outbox_delivery`, so that table lists the candidates.
    use_deliveries boolean := wanted_state NOT IN ('READY', 'CLAIMED', 'DELIVERY_RECORDED') AND aggregate_hash IS NULL;

    -- The events from this position on are not indexed yet.
    index_end      bigint := coalesce((SELECT indexed_below FROM outbox_history_progress), 0);
    -- The positions that are left to search, inclusive.
    low            bigint := CASE WHEN newest_first THEN 0 ELSE coalesce(cursor + 1, 0) END;
    high           bigint := least((SELECT max(position) FROM outbox_event),
                                   CASE WHEN newest_first THEN cursor - 1 END);

    -- The current range: its first position, its index entries with `aggregate_hash`, and its possible matches.
    range_first    bigint;
    hash_entries   integer[];
    candidates     bigint[];
BEGIN
    positions := '{}';

    -- A pending event (READY, or CLAIMED while it is sent) is queued in a lane, of which each topic partition has one,
    -- or parked behind a failed event. So the search can start at the first of those. That holds for CLAIMED only while
    -- the relay publishes (POLLING_V2), because a CDC connector's events are not queued.
    IF wanted_state = 'READY' OR wanted_state = 'CLAIMED' AND (SELECT authority FROM outbox_gate) = 'POLLING_V2' THEN
        low := greatest(low, least(
            -- With no pending event, nothing is left to search.
            high + 1,
            -- The first parked event. A row at position 0 only marks a pause.
            (SELECT min(position) FROM outbox_parked WHERE position > 0),
            -- The first queued event of any lane.
            (SELECT min((SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)) FROM outbox_lane l)));
    END IF;

    -- Each round reads one range.
    WHILE low <= high LOOP
        range_first := nearest_position(CASE WHEN use_deliveries THEN wanted_state END, newest_first, low, high);
        EXIT WHEN range_first IS NULL;

        -- Where the index exists, skip to a range that can match.
        range_first := range_start(range_first);
        hash_entries := NULL;
        IF range_first < index_end THEN
            SELECT r.start, r.hits INTO range_first, hash_entries
              FROM next_indexed_range(range_first, newest_first, low, index_end, contract_bits, since, until,
                                      aggregate_hash, named_event) AS r;
            EXIT WHEN range_first IS NULL;
        END IF;

        -- List the range's candidates.
        IF use_deliveries THEN
            candidates := ARRAY(SELECT position FROM outbox_delivery
                                 WHERE state = wanted_state
                                   AND position BETWEEN range_first AND range_end(range_first));
        ELSIF hash_entries IS NOT NULL THEN
            candidates := ARRAY(SELECT entry_position(range_first, unnest(hash_entries))) || named_event;
        ELSE
            candidates := ARRAY(SELECT generate_series(range_first, range_end(range_first)));
        END IF;

        -- Check the candidates against the whole filter, and move on.
        candidates := ARRAY(SELECT candidate FROM unnest(candidates) AS candidate
                             WHERE candidate BETWEEN greatest(low, range_first)
                                                 AND least(high, range_end(range_first)));
        candidates := matching_events(candidates, filter);
        IF newest_first THEN
            positions := positions || ARRAY(SELECT unnest(candidates) ORDER BY 1 DESC);
            high := range_first - 1;
        ELSE
            positions := positions || candidates;
            low := range_first + range_size();
        END IF;

        -- One match beyond the page shows that another page exists.
        IF cardinality(positions) > most THEN
            positions := positions[:most];
            next := positions[most];
            RETURN;
        ELSIF low <= high AND clock_timestamp() >= deadline THEN
            next := CASE WHEN newest_first THEN high + 1 ELSE low - 1 END;
            RETURN;
        END IF;
    END LOOP;
END $$;
