-- Searches events, page by page. It goes through the positions in ranges, lists the candidates of each, and tests them
-- against the filter. The index (R__07_history_event_index.sql) lets it skip ranges and narrow their candidates.
--
-- Entry points, and their callers:
-- - `search_events` and `matching_events`: the operator API. Start at `search_events`.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - An aggregate is the entity that an event is about, such as one order. A contract is an event type.
-- - An envelope is the JSON document that holds an event's payload. Its header, which `head` returns, is the rest.
-- - A term is an aggregate id as it is spelled in an envelope's bytes.
-- - A row of `outbox_history_index` describes one range: its contracts as bits, its `earliest` and `latest` time, and
--   an entry for each event, with the hash of its term. The events from `indexed_below` on are not indexed yet.
-- - A pending event is READY, or CLAIMED while it is being sent. It is queued in `outbox_waiting`, or parked in
--   `outbox_parked` behind an earlier event of its key. A failed event is EXHAUSTED or HOLD, and is parked too.
-- - An event has a delivery row (`outbox_delivery`) only after a failure or an operator action.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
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
    -- The cheap conditions come first. A bulk compensation moves a failed event to a later position and
    -- `created_at`, and keeps its real time in `appended_at`, which then counts. That lookup is skipped when it
    -- cannot change the result.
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
-- With `wanted`, the event must have a delivery row in that state.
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

-- Moves `start` to the next indexed range that can have a match, in the direction of the search. Its row must admit the
-- `contract` bits, the times, and the aggregate's `hash` (if not null) or the event at the position `by_id`. `hits` has
-- its entries with that hash.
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
    deadline timestamptz := clock_timestamp() + patience;
    hash     integer := term_hash(aggregate_term(filter ->> 'aggregate'));
    by_id    bigint := (SELECT position FROM outbox_event WHERE event_id = filter ->> 'event');
    -- -1 has all bits, and so admits any contract.
    contract bigint := coalesce(contract_bit(filter ->> 'contract'), -1);
    since    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'since' || ' us')::interval, '-infinity');
    until    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'until' || ' us')::interval, 'infinity');
    wanted   text := filter ->> 'state';
    -- Events in any other state than these three have a delivery row, so that table lists the candidates.
    tracked  boolean := wanted NOT IN ('READY', 'CLAIMED', 'DELIVERY_RECORDED') AND hash IS NULL;
    indexed  bigint := coalesce((SELECT indexed_below FROM outbox_history_progress), 0);
    -- The positions that are left to search, inclusive.
    low      bigint := CASE WHEN newest_first THEN 0 ELSE coalesce(cursor + 1, 0) END;
    high     bigint := least((SELECT max(position) FROM outbox_event), CASE WHEN newest_first THEN cursor - 1 END);
    start    bigint;
    hits     integer[];
    batch    bigint[];
BEGIN
    positions := '{}';

    -- No pending event lies below the first one that is queued or parked. That holds for CLAIMED only while the relay
    -- publishes (POLLING_V2), because a CDC connector's events are not queued.
    IF wanted = 'READY' OR wanted = 'CLAIMED' AND (SELECT authority FROM outbox_gate) = 'POLLING_V2' THEN
        low := greatest(low, least(
            high + 1, (SELECT min(position) FROM outbox_parked WHERE position > 0),
            (SELECT min((SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)) FROM outbox_lane l)));
    END IF;

    -- Each round reads one range.
    WHILE low <= high LOOP
        start := nearest_position(CASE WHEN tracked THEN wanted END, newest_first, low, high);
        EXIT WHEN start IS NULL;

        -- Where the index exists, skip to a range that can match.
        start := range_start(start);
        hits := NULL;
        IF start < indexed THEN
            SELECT r.start, r.hits INTO start, hits
              FROM next_indexed_range(start, newest_first, low, indexed, contract, since, until, hash, by_id) AS r;
            EXIT WHEN start IS NULL;
        END IF;

        -- List the range's candidates.
        IF tracked THEN
            batch := ARRAY(SELECT position FROM outbox_delivery
                            WHERE state = wanted AND position BETWEEN start AND range_end(start));
        ELSIF hits IS NOT NULL THEN
            batch := ARRAY(SELECT entry_position(start, unnest(hits))) || by_id;
        ELSE
            batch := ARRAY(SELECT generate_series(start, range_end(start)));
        END IF;

        -- Check the candidates against the whole filter, and move on.
        batch := ARRAY(SELECT candidate FROM unnest(batch) AS candidate
                        WHERE candidate BETWEEN greatest(low, start) AND least(high, range_end(start)));
        batch := matching_events(batch, filter);
        IF newest_first THEN
            positions := positions || ARRAY(SELECT unnest(batch) ORDER BY 1 DESC);
            high := start - 1;
        ELSE
            positions := positions || batch;
            low := start + range_size();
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
