-- Sends delivered events again. It republishes each ordering key from a given event through its latest, so that an old
-- event never becomes its key's last record. The events are queued with `resend`.
--
-- Entry points, and their callers:
-- - `select_republish`: the preview of a republish.
-- - `republish_batch`: the running republish. It first collects the events, and then processes them key by key.
-- - `republish_successors`: a repair and a CDC backfill, which have resent single events.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - An ordering key (`partition_key_text`, or "scope") is shared by an aggregate's events, which are sent in order.
-- - A parked event waits in `outbox_parked`: it has failed, or an earlier event of its key has.
-- - A batch (a "window") is the events of one send. `outbox_window` has a row from when it was OPENED, and one from
--   when it was SETTLED with the broker's answer.
-- - An event's delivery generation rises each time that an operator has it sent again.
-- - A contract's requeue horizon is how long after its append an event may still be sent.
-- - A bulk action (`outbox_bulk`) applies one operator action to many events, its items, after a preview.
-- - `position >> 16 & 7` is the partition of `outbox_waiting`, the queue of pending events, that holds a position.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Positions of the events that `resend` leaves alone. A preview subtracts them, which is much cheaper than a lookup in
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

-- The positions from the first of these events onwards that may have one of their ordering keys, from the history
-- index. Null if a scan is needed or cheaper. Only the record format lets different aggregate ids share a key.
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

-- By subscription, the number of keys whose events it would get out of order: it lacks one of `events`, but has applied
-- a later one with the same entry in `keys`. If `deadline` passes first, the subscriptions without a finding map to
-- null.
CREATE OR REPLACE FUNCTION republish_reordering(events bigint[], keys bigint[], deadline timestamptz) RETURNS jsonb
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    chunk  record;
    counts jsonb := '{}';
BEGIN
    FOR chunk IN SELECT array_agg(event) AS events FROM unnest(events, keys) AS given (event, key)
                  GROUP BY hashint8(key) % (cardinality(events) / 4000 + 1) LOOP
        -- Only a key with that many events makes such a chunk, and it could outlast the preview's time limit.
        IF clock_timestamp() > deadline OR cardinality(chunk.events) > 50000 THEN
            RETURN (SELECT coalesce(jsonb_object_agg(consumer_id, NULL::bigint), '{}') FROM outbox_subscriber)
                || counts;
        END IF;

        WITH reader AS MATERIALIZED (
            SELECT s.consumer_id, c.contract_id, c.payload_version,
                   (SELECT bool_or(filter_accepts(f.contracts, c.contract_id)) FROM inbox_filter f
                     WHERE f.consumer_id = s.consumer_id AND f.until_offsets IS NULL) IS NOT FALSE AS accepts
              FROM outbox_subscriber s JOIN outbox_contract c USING (destination)
        ), reordered AS (
            SELECT r.consumer_id
              FROM outbox_event e JOIN reader r USING (contract_id, payload_version)
              LEFT JOIN LATERAL (
                    SELECT c.skipped IS NOT TRUE AS applied FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (r.consumer_id, 0, coalesce(nullif(envelope_tenant(e.envelope_bytes), ''), 'system'),
                            e.event_id)
                     UNION ALL
                    SELECT c.skipped IS NOT TRUE FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope,
                            c.event_id) = (r.consumer_id, 0, 'system', e.event_id)
                     LIMIT 1) AS inbox ON true
             WHERE e.position = ANY (chunk.events)
             GROUP BY r.consumer_id, e.partition_key_text
            HAVING min(e.position) FILTER (WHERE inbox.applied IS NULL AND r.accepts) < max(e.position)
                       FILTER (WHERE inbox.applied)
        )
        SELECT counts || coalesce(jsonb_object_agg(consumer_id, number + coalesce((counts ->> consumer_id)::bigint, 0)),
                                  '{}') INTO counts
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

    -- If few events match, the search index has the later events of their keys.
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

-- Stores the ordering keys of the delivered events that match a new bulk action's filter, and counts what would be
-- sent: `selected` events match, they have `scopes` ordering keys, and those keys have `matched` events to send, of
-- which `past_horizon` need an approval. `selected` is null for an unknown or unfinished report, and -1 if the
-- statement timed out.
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
    -- Positions are only roughly in the order of `created_at`.
    low          bigint := CASE WHEN since IS NULL THEN 0 ELSE position_at(since - interval '10 s') END;
    high         bigint := CASE WHEN until IS NULL THEN latest ELSE position_at(until + interval '10 s') END;
    candidates   bigint[];
    -- All events of the selected keys, if they can be found without a scan.
    complete     bigint[];
    earliest     bigint;
    horizon      timestamptz;
    has_readers  boolean := EXISTS (SELECT FROM outbox_subscriber);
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
    SELECT (SELECT coalesce(sum(k.events), 0) FROM chosen k), (SELECT count(*) FROM chosen), min(e.position), count(*),
           count(*) FILTER (WHERE e.created_at + c.requeue_horizon <= started), min(e.created_at + c.requeue_horizon),
           array_agg(e.position) FILTER (WHERE has_readers), array_agg(k.first_position) FILTER (WHERE has_readers)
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

    -- Only a key with several events can arrive out of order.
    IF matched > scopes THEN
        UPDATE outbox_republish r
           SET out_of_order = republish_reordering(resent, resent_keys, started + interval '10 s')
         WHERE r.bulk_id = bulk;
    END IF;

    UPDATE outbox_bulk b SET matched = matched, scopes = scopes WHERE b.bulk_id = bulk;
EXCEPTION WHEN query_canceled THEN
    selected := -1;
END $$;

-- Stores those of the events that belong to an unfinished key of the republish.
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

    -- The relay writes a batch under its lane's lock, so none can appear later with an earlier time.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    SELECT written_at INTO cutoff FROM (
        SELECT w.written_at, sum(octet_length(w.positions))
                   OVER (ORDER BY w.written_at ROWS UNBOUNDED PRECEDING) AS bytes
          FROM outbox_window w WHERE w.written_at > job.batches_to AND w.phase = 'OPENED') AS opened
     WHERE bytes > 10000 LIMIT 1;

    PERFORM add_republish_items(bulk, ARRAY(
        SELECT unnest(numbers(w.positions)) FROM outbox_window w
         WHERE w.written_at > job.batches_to AND w.written_at <= coalesce(cutoff, 'infinity') AND w.phase = 'OPENED'));
    UPDATE outbox_republish r SET batches_to = coalesce(cutoff, clock_timestamp()) WHERE r.bulk_id = bulk;
    RETURN cutoff IS NULL;
END $$;

-- Those of the events that are in a batch of a live worker. Unlike `outbox_status`, it reads each batch once.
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

-- Processes the next `most` events of a republish, key by key, and starts no key after `last_key`. Returns the
-- positions that it handed to `resend`, how many of them were queued, how many events it processed, and the last key it
-- reached.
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

    DELETE FROM outbox_republish_item WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM outbox_republish_item i
                 WHERE (i.bulk_id, i.first_position, i.position) = (bulk, item.key, item.position))
          FROM unnest(item_keys, items) AS item (key, position)));

    handed := ARRAY(SELECT e.position FROM outbox_event_lane e
                     WHERE e.position = ANY (items) AND NOT EXISTS (
                            SELECT FROM outbox_waiting w
                             WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane
                               AND w.position = e.position OFFSET 0));

    -- Without more events, the remaining keys are empty.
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

    UPDATE outbox_republish_key k
       SET next_position = taken.positions[cardinality(taken.positions)] + 1, barrier = coalesce((
            SELECT max(s.position) FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
             WHERE s.position = ANY (ARRAY(SELECT unnest(taken.positions) INTERSECT SELECT unnest(handed)))
               AND c.ordered AND is_resendable(s.state)), k.barrier)
      FROM (SELECT key, array_agg(position ORDER BY position) AS positions
              FROM unnest(item_keys, items) AS item (key, position) GROUP BY key) AS taken
     WHERE k.bulk_id = bulk AND k.first_position = taken.key;

    queued := resend(handed);
    PERFORM release_scope(key) FROM unnest(released) AS key;
END $$;

-- One bounded step of a republish whose `outbox_bulk` row the caller has locked. The caller saves the progress and
-- writes the audit row. `dropped` counts, at the end, the previewed events that were not sent; `work` is 0 if it has to
-- wait.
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
    current boolean := EXISTS (SELECT FROM outbox_republish r JOIN outbox_gate USING (epoch) WHERE r.bulk_id = bulk);
    step    record;
BEGIN
    SELECT * INTO STRICT action FROM outbox_bulk b WHERE b.bulk_id = bulk;
    SELECT 0, 0, 1, action.done_to INTO queued, dropped, work, started_to;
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
        step := republish_keys(bulk, most, CASE WHEN action.state = 'RUNNING' THEN 9223372036854775807
                                                ELSE action.done_to END);
        SELECT step.queued, step.processed, greatest(step.reached, action.done_to), min(position), max(position)
          INTO queued, work, started_to, first_position, last_position FROM unnest(step.handed) AS position;
    END IF;

    finished := NOT EXISTS (SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk);
    IF finished AND action.state <> 'CANCELLED' THEN
        dropped := greatest(action.matched - action.applied - queued, 0);
    END IF;

    UPDATE outbox_bulk b SET matched = b.applied + queued WHERE b.bulk_id = bulk AND b.matched < b.applied + queued;
    -- Leaves the lanes to the relay for half as long as this transaction took.
    UPDATE outbox_republish r SET finished = finished,
           next_batch_at = clock_timestamp() + (clock_timestamp() - now()) / 2
     WHERE r.bulk_id = bulk;
END $$;

-- Adds the keys of events that were just resent to a republish of their later events, and starts it after the `last`
-- call. It is discarded if no such event was sent. Call it with ascending positions.
CREATE OR REPLACE FUNCTION republish_successors(bulk text, positions bigint[], last boolean) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job   outbox_republish;
    later bigint[];
BEGIN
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

    -- Beyond this many events, the republish itself finds out.
    IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position > job.first_position
                   OFFSET least(100000, 2000 + 10 * (SELECT count(*) FROM outbox_republish_key k
                                                      WHERE k.bulk_id = bulk) + cardinality(positions))) THEN
        later := ARRAY(SELECT e.position FROM outbox_event e
                        WHERE e.position > job.first_position AND e.position >= (
                                SELECT k.next_position FROM outbox_republish_key k
                                 WHERE k.partition_key_text = e.partition_key_text AND k.bulk_id = bulk));
        IF NOT EXISTS (SELECT unnest(later) EXCEPT SELECT undelivered_positions() UNION ALL
                       SELECT in_flight(later)) THEN
            DELETE FROM outbox_republish_key k WHERE k.bulk_id = bulk;
            DELETE FROM outbox_republish r WHERE r.bulk_id = bulk;
            DELETE FROM outbox_bulk b WHERE b.bulk_id = bulk;
            RETURN;
        END IF;
    END IF;

    UPDATE outbox_republish r SET last_position = (SELECT max(position) FROM outbox_event), batches_to = now()
     WHERE r.bulk_id = bulk;
    UPDATE outbox_bulk b
       SET state = 'RUNNING', paced_to = now(),
           scopes = (SELECT count(*) FROM outbox_republish_key k WHERE k.bulk_id = bulk)
     WHERE b.bulk_id = bulk;
END $$;
