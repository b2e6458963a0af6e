-- Sends delivered events again. It republishes each ordering key from a given event through its latest, so that an old
-- event never becomes its key's last record. The events are queued with `resend`.
--
-- Entry points, and their callers:
-- - `select_republish`: the preview of a republish.
-- - `republish_batch`: the running republish. It first collects the events, and then processes them key by key.
-- - `republish_successors`: a repair of missing events and a CDC backfill, which have resent single events.
--
-- A republish is a bulk operator action, and `bulk` is its id in four tables:
-- - `outbox_bulk` has its `state`, such as PREVIEWED, RUNNING, PAUSED, CANCELLED or DONE, and counts the events that it
--   expects (`matched`) and has queued (`applied`). The keys up to `done_to` have been started.
-- - `outbox_republish` has the progress of collecting the events. No index finds them by key, so it scans the positions
--   up to `last_position` (cursor `scanned_to`), and then the batches opened since (cursor `batches_to`).
-- - `outbox_republish_key` has the unfinished keys. They are identified and ordered by `first_position`, and have
--   events to send from `next_position` on. While a key is partly resent, its last resent event, the `barrier`, stays
--   parked, so that live events wait behind it.
-- - `outbox_republish_item` has the collected events that are not processed yet.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - An ordering key (`partition_key_text`, or "scope") is shared by an aggregate's events, which are sent in order.
-- - A parked event waits in `outbox_parked`, outside the queue. `release_scope` returns a key's parked events to it.
-- - A batch (a "window") is the events of one send. `outbox_window` has a row from when it was OPENED, and one from
--   when it was SETTLED with the broker's answer. In between, its events are in flight.
-- - A contract is an event type. Its requeue horizon is how long after its append an event may still be sent. The
--   events of a contract that is not `ordered` need not wait for each other.
-- - A report is the result of a verification, which compares a topic with the outbox. Its items are the missing events.
-- - The search index (`outbox_history_index`) has a row for each 960 positions below `indexed_below`. An entry has a
--   hash of an event's aggregate id in its upper bits, and its place in the row, from 1, in the lower ten (`& 1023`).
-- - `(x NOT IN (SELECT ...)) IS FALSE` means `x IN (...)`, but makes the planner probe a hash table instead of joining.
-- - `position >> 16 & 7` is the partition of `outbox_waiting`, the queue of pending events, that holds a position.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the positions of the events that `resend` leaves alone: queued, parked, skipped and compensated ones, and
-- those that a CDC connector has yet to deliver. A preview subtracts them, which is much cheaper than a lookup in
-- `outbox_status` for each event.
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
CREATE OR REPLACE FUNCTION key_successors(events bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_nestloop = on SET jit = off
AS $$
DECLARE
    indexed   bigint := (SELECT indexed_below FROM outbox_history_progress);
    low       bigint;
    hashes    integer[];
    positions bigint[];
BEGIN
    SELECT min(e.position), array_agg(DISTINCT term_hash(envelope_term(e.envelope_bytes))) INTO low, hashes
      FROM outbox_event e WHERE e.position = ANY (events) HAVING bool_and(e.wire_format IS DISTINCT FROM 'record');
    IF low < indexed IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    positions := ARRAY(
        SELECT i.first_position + (entry & 1023) - 1 FROM outbox_history_index i, unnest(i.entries) AS entry
         WHERE i.first_position > low - 960 AND i.first_position < indexed
           AND (entry & ~1023 NOT IN (SELECT unnest(hashes))) IS FALSE
         UNION ALL
        SELECT e.position FROM outbox_event e
         WHERE e.position >= indexed
           AND (term_hash(envelope_term(e.envelope_bytes)) NOT IN (SELECT unnest(hashes))) IS FALSE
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
        -- Only a key with that many events makes such a chunk, and it could outlast the preview's time limit.
        IF clock_timestamp() > deadline OR cardinality(chunk.events) > 50000 THEN
            RETURN (SELECT coalesce(jsonb_object_agg(consumer_id, NULL::bigint), '{}') FROM outbox_subscriber)
                || counts;
        END IF;

        WITH reader AS MATERIALIZED (
            -- Whether each subscription now accepts each contract. One that has recorded no filter counts as accepting.
            SELECT s.consumer_id, c.contract_id, c.payload_version,
                   (SELECT bool_or(filter_accepts(f.contracts, c.contract_id)) FROM inbox_filter f
                     WHERE f.consumer_id = s.consumer_id AND f.until_offsets IS NULL) IS NOT FALSE AS accepts
              FROM outbox_subscriber s JOIN outbox_contract c USING (destination)
        ), reordered AS (
            -- One row for each subscription and reordered key. `applied` is true, false for a skipped event, or null
            -- for a missing one. The inbox has the event under its tenant, or under `system` if the consumer saw none.
            SELECT r.consumer_id
              FROM outbox_event e JOIN reader r USING (contract_id, payload_version)
              LEFT JOIN LATERAL (
                    SELECT c.skipped IS NOT TRUE AS applied FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (r.consumer_id, 0, coalesce(nullif(envelope_tenant(e.envelope_bytes), ''), 'system'),
                            e.event_id)
                     UNION ALL
                    SELECT c.skipped IS NOT TRUE FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (r.consumer_id, 0, 'system', e.event_id)
                     LIMIT 1) AS inbox ON true
             WHERE e.position = ANY (chunk.events)
             GROUP BY r.consumer_id, e.partition_key_text
            HAVING min(e.position) FILTER (WHERE inbox.applied IS NULL AND r.accepts)
                 < max(e.position) FILTER (WHERE inbox.applied)
        )
        SELECT counts
               || coalesce(jsonb_object_agg(consumer_id, number + coalesce((counts ->> consumer_id)::bigint, 0)), '{}')
          INTO counts
          FROM (SELECT consumer_id, count(*) AS number FROM reordered GROUP BY consumer_id) AS counted;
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
    -- An event that this function does not see is sent in a batch that opens after this time.
    started      timestamptz := clock_timestamp();
    wanted       jsonb := (SELECT jsonb_strip_nulls(b.filter::jsonb) FROM outbox_bulk b WHERE b.bulk_id = bulk);
    report       text := wanted #>> '{republish,report}';
    since        timestamptz := timestamptz 'epoch' + (wanted #>> '{republish,since}' || ' us')::interval;
    until        timestamptz := timestamptz 'epoch' + (wanted #>> '{republish,until}' || ' us')::interval;
    destinations jsonb := wanted -> 'destinations';
    tenants      jsonb := wanted -> 'tenants';
    latest       bigint := coalesce((SELECT max(position) FROM outbox_event), 0);
    -- Positions are only roughly in the order of `created_at`, so the range has a margin.
    low          bigint := CASE WHEN since IS NULL THEN 0 ELSE position_at(since - interval '10 s') END;
    high         bigint := CASE WHEN until IS NULL THEN latest ELSE position_at(until + interval '10 s') END;
    candidates   bigint[];
    -- All events of the selected keys, if they can be found without a scan.
    complete     bigint[];
    earliest     bigint;
    horizon      timestamptz;
    has_readers  boolean := EXISTS (SELECT FROM outbox_subscriber);
    -- The events to send and their keys, for `republish_reordering`. They are collected only if there
    -- are subscriptions.
    resent       bigint[];
    resent_keys  bigint[];
BEGIN
    IF report IS NOT NULL
       AND NOT EXISTS (SELECT FROM outbox_verification v WHERE v.report_id = report AND v.finished_at IS NOT NULL) THEN
        RETURN;
    END IF;

    SELECT n.candidates, n.complete INTO candidates, complete
      FROM narrow_republish(wanted ->> 'aggregate', report, since, until, low, high) AS n;

    -- Store each key that has a matching event (`chosen`), with its first one. Then count what is sent: the key's
    -- delivered events from that one on, whether they match or not.
    WITH undelivered AS MATERIALIZED (
        SELECT position FROM undelivered_positions() AS position
    ), chosen AS MATERIALIZED (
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
        SELECT k.partition_key_text, bulk, k.first_position, k.first_position FROM chosen k
    )
    SELECT (SELECT coalesce(sum(k.events), 0) FROM chosen k),                    -- selected
           (SELECT count(*) FROM chosen),                                        -- scopes
           min(e.position),                                                      -- earliest
           count(*),                                                             -- matched
           count(*) FILTER (WHERE e.created_at + c.requeue_horizon <= started),  -- past_horizon
           min(e.created_at + c.requeue_horizon),                                -- horizon
           array_agg(e.position) FILTER (WHERE has_readers),                     -- resent
           array_agg(k.first_position) FILTER (WHERE has_readers)                -- resent_keys
      INTO selected, scopes, earliest, matched, past_horizon, horizon, resent, resent_keys
      FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
      JOIN chosen k ON k.partition_key_text = e.partition_key_text AND e.position >= k.first_position
     WHERE e.position BETWEEN (SELECT min(k.first_position) FROM chosen k) AND latest
       AND (complete IS NULL OR e.position = ANY (complete))
       AND NOT EXISTS (SELECT FROM undelivered u WHERE u.position = e.position);

    IF matched = 0 THEN
        selected := 0;
        RETURN;
    END IF;

    -- Unless `complete` has the events already, `collect_republish` scans for them later, from `scanned_to` on.
    INSERT INTO outbox_republish (bulk_id, epoch, selected, past_horizon, horizon_at, first_position, last_position,
                                  scanned_to, batches_to)
    SELECT bulk, g.epoch, selected, past_horizon, horizon, earliest, latest,
           CASE WHEN complete IS NULL THEN earliest - 1 ELSE latest END, started
      FROM outbox_gate g;

    PERFORM add_republish_items(bulk, complete);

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

-- Stores as items those of the events that an unfinished key of the republish has yet to send. The key is looked up
-- without `bulk_id`, in the order of the primary key, so that the planner cannot choose the index by `bulk_id`.
CREATE OR REPLACE FUNCTION add_republish_items(bulk text, positions bigint[]) RETURNS void LANGUAGE sql
    SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off
AS $$
    INSERT INTO outbox_republish_item (bulk_id, first_position, position)
    SELECT bulk, k.first_position, e.position
      FROM outbox_event e CROSS JOIN LATERAL (
            SELECT k.* FROM outbox_republish_key k
             WHERE k.partition_key_text = e.partition_key_text ORDER BY k.partition_key_text, k.bulk_id OFFSET 0) AS k
     WHERE e.position = ANY (positions) AND k.bulk_id = bulk AND e.position >= k.next_position
        ON CONFLICT DO NOTHING
$$;

-- Collects a bounded number of a republish's events, and returns whether it now has every one that was delivered or is
-- in flight. If so, all lanes are locked, and that stays true until the transaction ends.
CREATE OR REPLACE FUNCTION collect_republish(bulk text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job       outbox_republish;
    positions bigint[];
    cutoff    timestamptz;
BEGIN
    SELECT * INTO STRICT job FROM outbox_republish r WHERE r.bulk_id = bulk;
    -- After the clock was set back, the times of batches no longer show which are new, so scan by position again.
    IF job.batches_to > clock_timestamp() THEN
        UPDATE outbox_republish r
           SET scanned_to = r.first_position - 1,
               last_position = greatest(r.last_position, (SELECT max(position) FROM outbox_event)),
               batches_to = now()
         WHERE r.bulk_id = bulk RETURNING * INTO job;
    END IF;

    -- First scan the events that existed at the preview, 20,000 in each call.
    IF job.scanned_to < job.last_position THEN
        positions := ARRAY(SELECT e.position FROM outbox_event e
                            WHERE e.position > job.scanned_to AND e.position <= job.last_position
                            ORDER BY e.position LIMIT 20000);
        PERFORM add_republish_items(bulk, positions);
        UPDATE outbox_republish r SET scanned_to = coalesce(positions[20000], job.last_position) WHERE r.bulk_id = bulk;
        IF cardinality(positions) = 20000 THEN
            RETURN false;
        END IF;
    END IF;

    -- Then read the batches that were opened since, up to about 10,000 bytes of their lists of positions. The relay
    -- writes a batch under its lane's lock, so none can appear later with an earlier time.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    SELECT written_at INTO cutoff FROM (
        SELECT w.written_at,
               sum(octet_length(w.positions)) OVER (ORDER BY w.written_at ROWS UNBOUNDED PRECEDING) AS bytes
          FROM outbox_window w WHERE w.written_at > job.batches_to AND w.phase = 'OPENED') AS opened
     WHERE bytes > 10000 LIMIT 1;

    PERFORM add_republish_items(bulk, ARRAY(
        SELECT unnest(numbers(w.positions)) FROM outbox_window w
         WHERE w.written_at > job.batches_to AND w.written_at <= coalesce(cutoff, 'infinity') AND w.phase = 'OPENED'));
    UPDATE outbox_republish r SET batches_to = coalesce(cutoff, clock_timestamp()) WHERE r.bulk_id = bulk;
    RETURN cutoff IS NULL;
END $$;

-- Returns those of the events that are in flight: they are queued, and in a batch that the lane's current owner has
-- opened, that has no result, and whose worker still has its lease. Unlike `outbox_status`, it reads each batch once.
CREATE OR REPLACE FUNCTION in_flight(positions bigint[]) RETURNS SETOF bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH pending AS MATERIALIZED (
        SELECT w.lane, w.position
          FROM outbox_event_lane e
         CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w
                              WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane
                                AND w.position = e.position OFFSET 0) AS w
         WHERE e.position = ANY (positions)
    ), opened AS MATERIALIZED (
        SELECT o.window_id, o.lane, o.written_at, o.positions
          FROM (SELECT lane, array_agg(position) AS positions FROM pending GROUP BY lane) AS p
         CROSS JOIN batches_around(p.lane, 'OPENED', p.positions) AS id
         CROSS JOIN LATERAL (SELECT * FROM outbox_window o WHERE (o.window_id, o.phase) = (id, 'OPENED') OFFSET 0) AS o
    )
    SELECT unnest(numbers(o.positions)) FROM opened o
      JOIN outbox_lane l ON l.lane = o.lane AND o.written_at >= l.owned_since
      JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
     WHERE NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED' OFFSET 0)
    INTERSECT
    SELECT position FROM pending
$$;

-- Processes the next `most` items of a republish, key by key, and starts no key after `last_key`.
-- - `handed`: the positions that it passed to `resend`.
-- - `queued`: how many of them `resend` queued.
-- - `processed`: the number of items that it removed.
-- - `reached`: the last key of the page; null if no item was left.
CREATE OR REPLACE FUNCTION republish_keys(
    bulk text, most bigint, last_key bigint, OUT handed bigint[], OUT queued bigint, OUT processed bigint,
    OUT reached bigint
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    item_keys bigint[];
    items     bigint[];
    busy      bigint[];
    released  text[];
BEGIN
    SELECT array_agg(first_position), array_agg(position), max(first_position) INTO item_keys, items, reached
      FROM (SELECT * FROM outbox_republish_item i WHERE i.bulk_id = bulk AND i.first_position <= last_key
             ORDER BY i.bulk_id, i.first_position, i.position LIMIT most) AS next;

    -- An event in flight would reach the topic before its predecessors, so its key stops there until it has a result.
    busy := ARRAY(SELECT e.position FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                   WHERE e.position = ANY (ARRAY(SELECT in_flight(items))) AND c.ordered);
    SELECT array_agg(key), array_agg(position), count(*) INTO item_keys, items, processed
      FROM (SELECT *, bool_or(position = ANY (busy)) OVER (PARTITION BY key ORDER BY position) AS stopped
              FROM unnest(item_keys, items) AS item (key, position)) AS item
     WHERE NOT stopped;

    -- Remove the processed items. Each is found by its whole primary key.
    DELETE FROM outbox_republish_item WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM outbox_republish_item i
                 WHERE (i.bulk_id, i.first_position, i.position) = (bulk, item.key, item.position))
          FROM unnest(item_keys, items) AS item (key, position)));

    -- An event that is queued will be sent anyway.
    handed := ARRAY(SELECT e.position FROM outbox_event_lane e
                     WHERE e.position = ANY (items) AND NOT EXISTS (
                            SELECT FROM outbox_waiting w
                             WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane
                               AND w.position = e.position OFFSET 0));

    -- Remove the keys that have no items left, up to the one reached, or up to `last_key` if there were no items. The
    -- limit bounds the step when many keys never had any.
    WITH done AS (
        DELETE FROM outbox_republish_key WHERE ctid = ANY (ARRAY(
            SELECT k.ctid FROM outbox_republish_key k
             WHERE k.bulk_id = bulk AND k.first_position <= coalesce(reached, last_key) AND NOT EXISTS (
                    SELECT FROM outbox_republish_item i
                     WHERE i.bulk_id = bulk AND i.first_position = k.first_position OFFSET 0)
             ORDER BY k.bulk_id, k.first_position LIMIT most + 10000))
        RETURNING partition_key_text, barrier
    )
    SELECT array_agg(partition_key_text) FILTER (WHERE barrier IS NOT NULL) INTO released FROM done;

    -- Advance the unfinished keys. The last event that will be resent becomes the key's barrier.
    UPDATE outbox_republish_key k
       SET next_position = taken.positions[cardinality(taken.positions)] + 1,
           barrier = coalesce(
               (SELECT max(s.position) FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE s.position = ANY (ARRAY(SELECT unnest(taken.positions) INTERSECT SELECT unnest(handed)))
                   AND c.ordered AND is_resendable(s.state)),
               k.barrier)
      FROM (SELECT key, array_agg(position ORDER BY position) AS positions
              FROM unnest(item_keys, items) AS item (key, position) GROUP BY key) AS taken
     WHERE k.bulk_id = bulk AND k.first_position = taken.key;

    -- Resend the events, and release those that waited behind the barriers of the finished keys.
    queued := resend(handed);
    PERFORM release_scope(key) FROM unnest(released) AS key;
END $$;

-- Takes one step of a republish, of at most `most` events. The caller has locked its `outbox_bulk` row, saves the
-- progress and writes the audit row.
-- - `queued`: the events that this step queued.
-- - `dropped`: at the end, the previewed events that were not sent.
-- - `work`: the items that it processed, or 1 for a step that only collects or cleans up. It is 0 if it has to wait.
-- - `first_position` and `last_position`: the range of the events that it passed to `resend`, or null.
-- - `started_to`: the new `done_to`.
-- - `finished`: whether no key is left.
CREATE OR REPLACE FUNCTION republish_batch(
    bulk text, most bigint, OUT queued bigint, OUT dropped bigint, OUT work bigint, OUT first_position bigint,
    OUT last_position bigint, OUT started_to bigint, OUT finished boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_bitmapscan = off
    SET jit = off
AS $$
#variable_conflict use_variable
DECLARE
    action  outbox_bulk;
    -- False if the outbox has had a new epoch since the preview, as after a switch between the relay and CDC.
    current boolean := EXISTS (SELECT FROM outbox_republish r JOIN outbox_gate USING (epoch) WHERE r.bulk_id = bulk);
    step    record;
BEGIN
    SELECT * INTO STRICT action FROM outbox_bulk b WHERE b.bulk_id = bulk;
    SELECT 0, 0, 1, action.done_to INTO queued, dropped, work, started_to;

    -- A republish that has ended still finishes its started keys, unless the epoch has changed. Then its rows are
    -- deleted, 20,000 in each step.
    IF action.state IN ('CANCELLED', 'DONE') AND NOT (current AND EXISTS (
        SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk AND k.first_position <= action.done_to
    )) THEN
        DELETE FROM outbox_republish_item
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_item i WHERE i.bulk_id = bulk LIMIT 20000));
        IF NOT FOUND THEN
            DELETE FROM outbox_republish_key
             WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_key k WHERE k.bulk_id = bulk LIMIT 20000));
        END IF;
    ELSIF collect_republish(bulk) THEN
        -- Only a running republish starts new keys. The largest bigint stands for no limit.
        step := republish_keys(bulk, most, CASE WHEN action.state = 'RUNNING' THEN 9223372036854775807
                                                ELSE action.done_to END);
        SELECT step.queued, step.processed, greatest(step.reached, action.done_to), min(position), max(position)
          INTO queued, work, started_to, first_position, last_position FROM unnest(step.handed) AS position;
    END IF;

    finished := NOT EXISTS (SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk);
    IF finished AND action.state <> 'CANCELLED' THEN
        dropped := greatest(action.matched - action.applied - queued, 0);
    END IF;

    -- Events that were delivered after the preview can make it send more than expected.
    UPDATE outbox_bulk b SET matched = b.applied + queued WHERE b.bulk_id = bulk AND b.matched < b.applied + queued;
    -- Delay the next step by half as long as this transaction took, which leaves the lanes to the relay.
    UPDATE outbox_republish r
       SET finished = finished, next_batch_at = clock_timestamp() + (clock_timestamp() - now()) / 2
     WHERE r.bulk_id = bulk;
END $$;

-- Republishes the later events of the keys of events that were just resent, so that those do not stay their keys' last
-- records. A caller can add events in several calls, in ascending order of positions, and sets `last` in the final one.
-- That call starts the republish, or discards it if no later event has been sent.
CREATE OR REPLACE FUNCTION republish_successors(bulk text, positions bigint[], last boolean) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job   outbox_republish;
    later bigint[];
BEGIN
    -- Create the republish at the first call. Each key continues after its latest resent event.
    IF positions <> '{}' THEN
        INSERT INTO outbox_bulk (bulk_id, disposition, filter, matched, scopes, waiting, canary, rate, operator)
        VALUES (bulk, 'REMEDIATE_AND_REQUEUE', '{"republish":{}}', 0, 0, 0, 0, 0, 'local:' || session_user)
            ON CONFLICT DO NOTHING;
        INSERT INTO outbox_republish (bulk_id, epoch, first_position, last_position, scanned_to, batches_to)
        SELECT bulk, g.epoch, low, low, low, now()
          FROM outbox_gate g, (SELECT min(one) FROM unnest(positions) AS one) AS first (low)
            ON CONFLICT DO NOTHING;
        INSERT INTO outbox_republish_key (partition_key_text, bulk_id, first_position, next_position)
        SELECT e.partition_key_text, bulk, max(e.position), max(e.position) + 1 FROM outbox_event e
         WHERE e.position = ANY (positions) GROUP BY e.partition_key_text
            ON CONFLICT (partition_key_text, bulk_id) DO UPDATE
           SET first_position = excluded.first_position, next_position = excluded.next_position;
    END IF;

    SELECT r.* INTO job FROM outbox_republish r JOIN outbox_bulk b USING (bulk_id)
     WHERE bulk_id = bulk AND b.state = 'PREVIEWED';
    IF NOT (FOUND AND last) THEN
        RETURN;
    END IF;

    -- Discard the republish if no later event of its keys is delivered or in flight. This check scans the later events,
    -- so it is made only if their number is in proportion to the caller's work, and at most 100,000. Otherwise the
    -- republish itself finds out.
    IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position > job.first_position
                   OFFSET least(100000, 2000 + 10 * (SELECT count(*) FROM outbox_republish_key k
                                                      WHERE k.bulk_id = bulk) + cardinality(positions))) THEN
        later := ARRAY(SELECT e.position FROM outbox_event e
                        WHERE e.position > job.first_position AND e.position >= (
                                SELECT k.next_position FROM outbox_republish_key k
                                 WHERE k.partition_key_text = e.partition_key_text AND k.bulk_id = bulk));
        IF NOT EXISTS (SELECT unnest(later) EXCEPT SELECT undelivered_positions()
                        UNION ALL
                       SELECT in_flight(later)) THEN
            DELETE FROM outbox_republish_key k WHERE k.bulk_id = bulk;
            DELETE FROM outbox_republish r WHERE r.bulk_id = bulk;
            DELETE FROM outbox_bulk b WHERE b.bulk_id = bulk;
            RETURN;
        END IF;
    END IF;

    -- Start it. `collect_republish` finds the events.
    UPDATE outbox_republish r SET last_position = (SELECT max(position) FROM outbox_event), batches_to = now()
     WHERE r.bulk_id = bulk;
    UPDATE outbox_bulk b
       SET state = 'RUNNING', paced_to = now(),
           scopes = (SELECT count(*) FROM outbox_republish_key k WHERE k.bulk_id = bulk)
     WHERE b.bulk_id = bulk;
END $$;
