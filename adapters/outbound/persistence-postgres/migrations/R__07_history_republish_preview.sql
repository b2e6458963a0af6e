-- Previews a republish, which sends delivered events again: each ordering key from a given event through its latest, so
-- that an old event never becomes its key's last record. R__07_history_republish_steps.sql then runs it.
--
-- Start at `select_republish`, at the end of this file, which the operator API calls. A republish is a bulk operator
-- action, and `bulk` is its id. The preview reads its filter from `outbox_bulk`, stores its keys in
-- `outbox_republish_key` and its range of positions in `outbox_republish`, and sends nothing.
--
-- - A position is an event's number in the outbox.
-- - An ordering key (`partition_key_text`, or "scope") is shared by an aggregate's events, which are sent in order.
-- - A contract is an event type. Its requeue horizon is how long after its append an event may still be sent.
-- - A report is the result of comparing a topic with the outbox. A filter can name one, to select its missing events.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the positions of the events that a republish must not send, because they were never delivered. A preview
-- subtracts them, which is much cheaper than a lookup in `outbox_status` for each event. In this order, they are:
-- - Queued for the relay.
-- - Parked: failed, or waiting behind a failed event.
-- - Skipped by an operator, or compensated, which is replaced by another event.
-- - Pending at a CDC connector. Only one with an epoch publishes to consumers.
CREATE OR REPLACE FUNCTION undelivered_positions() RETURNS SETOF bigint
    LANGUAGE sql STABLE ROWS 10000 SET search_path FROM CURRENT
AS $$
    SELECT position FROM outbox_waiting
     UNION ALL
    SELECT position FROM outbox_parked
     UNION ALL
    SELECT position FROM outbox_delivery WHERE state IN ('SKIPPED', 'COMPENSATED')
     UNION ALL
    SELECT u.position FROM outbox_cdc_pending u JOIN outbox_cdc_connector c ON c.id = u.connector
     WHERE c.epoch IS NOT NULL
$$;

-- Returns the positions that may have the ordering key of one of these events, from the search index. It includes all
-- of them from the first event onwards, and possibly others. It returns null if a scan is needed or cheaper:
-- - An event has the wire format `record`, the only one that lets different aggregate ids share a key.
-- - None of the events is indexed yet.
-- - There are 100,000 candidates or more.
--
-- The index (R__07_history_event_index.sql) has an entry for each event below `indexed_below`, with the hash of its
-- aggregate id. `term_hash(envelope_term(...))` computes that hash from an event.
CREATE OR REPLACE FUNCTION key_successors(events bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_nestloop = on SET jit = off
AS $$
DECLARE
    index_end        bigint := (SELECT indexed_below FROM outbox_history_progress);
    first_event      bigint;
    aggregate_hashes integer[];
    positions        bigint[];
BEGIN
    -- HAVING leaves both variables null if any event has the format `record`.
    SELECT min(e.position), array_agg(DISTINCT term_hash(envelope_term(e.envelope_bytes)))
      INTO first_event, aggregate_hashes
      FROM outbox_event e WHERE e.position = ANY (events) HAVING bool_and(e.wire_format IS DISTINCT FROM 'record');
    IF first_event IS NULL OR index_end IS NULL OR first_event >= index_end THEN
        RETURN NULL;
    END IF;

    -- Search the index, and then the events that are not indexed yet. The double negations mean IN, but make the
    -- planner probe a hash table instead of joining.
    positions := ARRAY(
        SELECT entry_position(i.first_position, entry) FROM outbox_history_index i, unnest(i.entries) AS entry
         WHERE i.first_position > first_event - range_size() AND i.first_position < index_end
           AND (entry_hash(entry) NOT IN (SELECT unnest(aggregate_hashes))) IS FALSE
         UNION ALL
        SELECT e.position FROM outbox_event e
         WHERE e.position >= index_end
           AND (term_hash(envelope_term(e.envelope_bytes)) NOT IN (SELECT unnest(aggregate_hashes))) IS FALSE
         LIMIT 100000);
    RETURN CASE WHEN cardinality(positions) < 100000 THEN positions END;
END $$;

-- Returns, by subscription, the number of keys whose events a republish would deliver out of order: the subscription
-- lacks one of `events`, but has applied a later one of its key. `keys` has a number for each event's key. If the check
-- is cut short, as by `deadline`, the subscriptions without a finding map to null, for "unknown".
CREATE OR REPLACE FUNCTION republish_reordering(events bigint[], keys bigint[], deadline timestamptz) RETURNS jsonb
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    chunk  record;
    counts jsonb := '{}';
BEGIN
    -- Work in chunks of about 4,000 events, each with whole keys, to check the deadline in between.
    FOR chunk IN SELECT array_agg(event) AS events FROM unnest(events, keys) AS given (event, key)
                  GROUP BY hashint8(key) % (cardinality(events) / 4000 + 1) LOOP
        -- Give up at the deadline, or at a key with so many events that its chunk could outlast the preview's time
        -- limit. Every subscription then maps to null, unless it has a count already.
        IF clock_timestamp() > deadline OR cardinality(chunk.events) > 50000 THEN
            RETURN (SELECT coalesce(jsonb_object_agg(consumer_id, NULL::bigint), '{}') FROM outbox_subscriber)
                || counts;
        END IF;

        WITH reader AS MATERIALIZED (
            -- Whether each subscription now accepts each contract. One that has recorded no filter counts as accepting.
            -- A former filter has `until_offsets`.
            SELECT s.consumer_id, c.contract_id, c.payload_version,
                   (SELECT bool_or(filter_accepts(f.contracts, c.contract_id)) FROM inbox_filter f
                     WHERE f.consumer_id = s.consumer_id AND f.until_offsets IS NULL) IS NOT FALSE AS accepts
              FROM outbox_subscriber s JOIN outbox_contract c USING (destination)
             WHERE c.ordered
        ), reordered AS (
            -- One row for each subscription and reordered key. `applied` is true, false for a skipped event, or null
            -- for a missing one. The inbox has the event under its tenant, or under `system` if the consumer saw none.
            SELECT reader.consumer_id
              FROM outbox_event e JOIN reader USING (contract_id, payload_version)
              LEFT JOIN LATERAL (
                    SELECT c.skipped IS NOT TRUE AS applied FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (reader.consumer_id, 0, coalesce(nullif(envelope_tenant(e.envelope_bytes), ''), 'system'),
                            e.event_id)
                     UNION ALL
                    SELECT c.skipped IS NOT TRUE FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (reader.consumer_id, 0, 'system', e.event_id)
                     LIMIT 1) AS inbox ON true
             WHERE e.position = ANY (chunk.events)
             GROUP BY reader.consumer_id, e.partition_key_text
            -- The first missing event precedes the last applied one.
            HAVING min(e.position) FILTER (WHERE inbox.applied IS NULL AND reader.accepts)
                 < max(e.position) FILTER (WHERE inbox.applied)
        )
        -- Add this chunk's numbers to the totals.
        SELECT counts || coalesce(
                   jsonb_object_agg(consumer_id, reordered_keys + coalesce((counts ->> consumer_id)::bigint, 0)), '{}')
          INTO counts
          FROM (SELECT consumer_id, count(*) AS reordered_keys FROM reordered GROUP BY consumer_id) AS counted;
    END LOOP;
    RETURN counts;
END $$;

-- Finds what indexes can tell about a republish's filter, which spares `select_republish` a scan. `candidates` includes
-- every matching event, and `complete` every event that would be sent. Either is null if it needs a scan. It runs with
-- its caller's planner settings.
CREATE OR REPLACE FUNCTION narrow_republish(
    aggregate text, report text, since timestamptz, until timestamptz, low bigint, high bigint,
    OUT candidates bigint[], OUT complete bigint[]
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    sample bigint[];
BEGIN
    IF aggregate IS NOT NULL THEN
        candidates := aggregate_positions(aggregate);
        -- Only the record format lets different aggregate ids share a key.
        IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = ANY (candidates) AND e.wire_format = 'record') THEN
            complete := candidates;
        END IF;
    END IF;

    IF report IS NOT NULL THEN
        candidates := ARRAY(SELECT i.position FROM outbox_verification_item i
                             WHERE i.report_id = report AND (candidates IS NULL OR i.position = ANY (candidates)));
    END IF;

    -- If fewer than 10,000 events match, the search index has the later events of their keys.
    IF complete IS NULL THEN
        sample := coalesce(candidates, ARRAY(
            SELECT e.position FROM outbox_event e
             WHERE e.position BETWEEN low AND high AND (since IS NULL OR e.created_at >= since)
               AND (until IS NULL OR e.created_at < until)
             ORDER BY e.position LIMIT 10000));
        IF cardinality(sample) < 10000 THEN
            candidates := sample;
            complete := key_successors(sample);
        END IF;
    END IF;
END $$;

-- Previews a new republish. It stores the ordering keys of the delivered events that match the bulk action's filter,
-- and counts what would be sent:
-- - `selected`: the matching events. It is null for an unknown or unfinished report, and -1 if the statement timed out.
-- - `scopes`: their ordering keys.
-- - `matched`: the events to send, which include the later ones of those keys.
-- - `past_horizon`: those of them that are past their requeue horizon, and need an approval.
--
-- It may read much of the outbox, so its planner settings favour scans and hash joins.
CREATE OR REPLACE FUNCTION select_republish(
    bulk text, OUT selected bigint, OUT matched bigint, OUT scopes bigint, OUT past_horizon bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = off SET enable_hashjoin = on SET enable_seqscan = on SET plan_cache_mode = force_custom_plan
    SET work_mem = '64MB'
AS $$
#variable_conflict use_variable
DECLARE
    -- An event that this function does not see is sent in a relay's batch that opens after this time. The republish
    -- later reads the batches from `batches_to` on, to find such events.
    started           timestamptz := clock_timestamp();

    -- The filter. Its times are in Unix microseconds.
    bulk_filter       jsonb := (SELECT jsonb_strip_nulls(b.filter::jsonb) FROM outbox_bulk b WHERE b.bulk_id = bulk);
    report            text := bulk_filter #>> '{republish,report}';
    since             timestamptz := timestamptz 'epoch' + (bulk_filter #>> '{republish,since}' || ' us')::interval;
    until             timestamptz := timestamptz 'epoch' + (bulk_filter #>> '{republish,until}' || ' us')::interval;
    destinations      jsonb := bulk_filter -> 'destinations';
    tenants           jsonb := bulk_filter -> 'tenants';

    last_event        bigint := coalesce((SELECT max(position) FROM outbox_event), 0);
    -- The positions that can match. They are only roughly in the order of `created_at`, so the range has a margin.
    low               bigint := CASE WHEN since IS NULL THEN 0 ELSE position_at(since - interval '10 s') END;
    high              bigint := CASE WHEN until IS NULL THEN last_event ELSE position_at(until + interval '10 s') END;
    -- These include all matching events, and all events to send. Each is null if it takes a scan to find them.
    candidates        bigint[];
    key_events        bigint[];

    -- The first event to send, and the first time at which one of them passes its requeue horizon.
    first_event       bigint;
    first_horizon     timestamptz;
    -- The events to send and their keys, for `republish_reordering`. They are collected only for subscriptions.
    has_subscriptions boolean := EXISTS (SELECT FROM outbox_subscriber);
    resent            bigint[];
    resent_keys       bigint[];
BEGIN
    IF report IS NOT NULL
       AND NOT EXISTS (SELECT FROM outbox_verification v WHERE v.report_id = report AND v.finished_at IS NOT NULL) THEN
        RETURN;
    END IF;

    SELECT n.candidates, n.complete INTO candidates, key_events
      FROM narrow_republish(bulk_filter ->> 'aggregate', report, since, until, low, high) AS n;

    -- Store each key that has a matching event, with the position of its first one. Then count what is sent: the key's
    -- delivered events from that one on, whether they match or not.
    WITH undelivered AS MATERIALIZED (
        SELECT position FROM undelivered_positions() AS position
    ), selected_key AS MATERIALIZED (
        SELECT e.partition_key_text, min(e.position) AS first_position, count(*) AS events
          FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
         WHERE e.position BETWEEN low AND high AND (candidates IS NULL OR e.position = ANY (candidates))
           AND (since IS NULL OR e.created_at >= since) AND (until IS NULL OR e.created_at < until)
           AND (destinations IS NULL OR destinations ? c.destination)
           AND (tenants IS NULL OR tenants ? coalesce(head(e.envelope_bytes)::json ->> 'tenantId', 'system'))
           AND NOT EXISTS (SELECT FROM undelivered u WHERE u.position = e.position)
         GROUP BY e.partition_key_text
    ), stored AS (
        INSERT INTO outbox_republish_key (partition_key_text, bulk_id, first_position, next_position)
        SELECT k.partition_key_text, bulk, k.first_position, k.first_position FROM selected_key k
    )
    SELECT (SELECT coalesce(sum(k.events), 0) FROM selected_key k) AS selected,
           (SELECT count(*) FROM selected_key) AS scopes,
           min(e.position) AS first_event,
           count(*) AS matched,
           count(*) FILTER (WHERE e.created_at + c.requeue_horizon <= started) AS past_horizon,
           min(e.created_at + c.requeue_horizon) AS first_horizon,
           array_agg(e.position) FILTER (WHERE has_subscriptions) AS resent,
           array_agg(k.first_position) FILTER (WHERE has_subscriptions) AS resent_keys
      INTO selected, scopes, first_event, matched, past_horizon, first_horizon, resent, resent_keys
      FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
      JOIN selected_key k ON k.partition_key_text = e.partition_key_text AND e.position >= k.first_position
     WHERE e.position BETWEEN (SELECT min(k.first_position) FROM selected_key k) AND last_event
       AND (key_events IS NULL OR e.position = ANY (key_events))
       AND NOT EXISTS (SELECT FROM undelivered u WHERE u.position = e.position);

    IF matched = 0 THEN
        selected := 0;
        RETURN;
    END IF;

    -- Unless `key_events` has the events already, `collect_republish` scans for them later, from `scanned_to` on. The
    -- epoch changes with the system that publishes, and the republish runs only while it stays the same.
    INSERT INTO outbox_republish (bulk_id, epoch, selected, past_horizon, horizon_at, first_position, last_position,
                                  scanned_to, batches_to)
    SELECT bulk, g.epoch, selected, past_horizon, first_horizon, first_event, last_event,
           CASE WHEN key_events IS NULL THEN first_event - 1 ELSE last_event END, started
      FROM outbox_gate g;

    -- Items are the events that are still to be sent. This stores those among `key_events`, and none if that is null.
    PERFORM add_republish_items(bulk, key_events);

    -- Only a key with several events can arrive out of order. The check ends ten seconds after the preview began.
    IF matched > scopes THEN
        UPDATE outbox_republish r
           SET out_of_order = republish_reordering(resent, resent_keys, started + interval '10 s')
         WHERE r.bulk_id = bulk;
    END IF;

    UPDATE outbox_bulk b SET matched = matched, scopes = scopes WHERE b.bulk_id = bulk;
EXCEPTION WHEN query_canceled THEN
    selected := -1;
END $$;
