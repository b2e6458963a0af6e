-- Indexes and searches events, and follows them to their consumers. The index is built in the background, so that
-- appends do not pay for it.
--
-- A row of `outbox_history_index` covers a range of 960 positions from `first_position`, a size at which two full rows
-- fit in a page. It has the range's contracts as bits, its `earliest` and `latest` time, and a sorted array with one
-- entry for each event. An entry's upper 22 bits are a hash of the aggregate id. Its lower 10 bits (`& 1023`) are the
-- event's place in the range, from 1. Hashes collide, so the index only yields candidates.
--
-- `outbox_history_progress` has one row. Events below `indexed_below` are indexed, and later ones are scanned. No event
-- can be added below `closed_below` once the transactions in `writers` have ended.
--
-- Entry points, and their callers:
-- - `index_history`: the relay's indexing job.
-- - `search_events`, `event_failures` and `consumer_outcomes`: the operator API. Start at `search_events`.
-- - `aggregate_positions`: erasures and republishes. `open_writers` and `writers_ended`: also reconciliation.
-- - `record_dead_letter`: a consumer. `remember_failure`: a trigger on `outbox_delivery`.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - An aggregate is the entity that an event is about, such as one order. A contract is an event type.
-- - An envelope is the JSON document that holds an event's payload. Its header, which `head` returns, is the rest.
-- - A term is an aggregate id as it is spelled in an envelope's bytes.
-- - A pending event is READY, or CLAIMED while it is being sent. It is queued in `outbox_waiting`, or parked in
--   `outbox_parked` behind an earlier event of its key. A failed event is EXHAUSTED or HOLD, and is parked too.
-- - An event has a delivery row (`outbox_delivery`) only after a failure or an operator action. Its delivery generation
--   rises each time that an operator has it sent again.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - `inbox_filter` has the contracts that a subscription accepts or once accepted. It is unrelated to
--   a search's filter.
-- - Layout 1 is the tables of Countersign's prototype, whose events can be imported.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns an envelope's term: the text between `,"id":"` and the aggregate's `sequence`, with the closing quote. It
-- parses no JSON, decompresses only the first 1,500 bytes of a large envelope, and accepts a corrupt one.
CREATE OR REPLACE FUNCTION envelope_term(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(encode(substring(envelope FOR position('","sequence":'::bytea IN substring(envelope FOR 1500))),
                             'escape') COLLATE "C", ',"id":"', 2);

-- Returns the term that `envelope_term` finds for this aggregate id: escaped as in JSON, and with the closing quote.
CREATE OR REPLACE FUNCTION aggregate_term(id text) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
    RETURN encode(convert_to(replace(replace(id, E'\\', E'\\\\'), '"', E'\\"') || '"', 'UTF8'), 'escape');

-- Returns the upper 22 bits of a term's index entries, with 0 in the lower 10. It is safe to store: PostgreSQL keeps
-- `hashtext` stable, because hash indexes depend on it.
CREATE OR REPLACE FUNCTION term_hash(term text) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN hashtext(term COLLATE "C") >> 1 << 10;

-- Returns the one of 64 bits that stands for a contract in a row of the index. Contracts can share a bit.
CREATE OR REPLACE FUNCTION contract_bit(contract text) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN 1::bigint << (hashtext(contract COLLATE "C") & 63);

-- Returns the entries with this hash, which lie above `hash` and up to `hash + 1023`. `width_bucket` counts the entries
-- at or below a value, by binary search.
CREATE OR REPLACE FUNCTION entries_with(entries integer[], hash integer) RETURNS integer[]
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN entries[width_bucket(hash, entries) + 1 : width_bucket(hash + 1023, entries)];

-- Returns the virtual ids of the other open transactions that have drawn a position, and so may still commit an event
-- below the latest one. `nextval` holds this lock on the sequence until the transaction ends.
CREATE OR REPLACE FUNCTION open_writers() RETURNS text[] LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT coalesce(array_agg(DISTINCT virtualtransaction), '{}') FROM pg_locks
     WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
       AND relation = 'outbox_position'::regclass AND mode = 'RowExclusiveLock'
       AND pid IS DISTINCT FROM pg_backend_pid()
$$;

-- Returns whether these results of `open_writers` have ended. A restart gives a prepared transaction a new id,
-- `-1/...`, so any such writer counts as one of them.
CREATE OR REPLACE FUNCTION writers_ended(writers text[]) RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT writers = '{}'
        OR NOT EXISTS (SELECT FROM unnest(open_writers()) AS open WHERE open = ANY (writers) OR open LIKE '-1/%')
$$;

-- Indexes up to `most` ranges of positions that no writer can add to any more, and returns whether another call is due.
-- Every ten minutes it deletes the index rows and dead-letter notes whose events are gone. It needs READ COMMITTED, so
-- that it sees the events of the writers that it has found to have ended.
CREATE OR REPLACE FUNCTION index_history(most integer) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    progress outbox_history_progress;
    before   outbox_history_progress;
    start    bigint;
    -- The start of the newest range, which is still filling.
    complete bigint := (SELECT max(position) / 960 * 960 FROM outbox_event);
BEGIN
    -- An idle call writes nothing.
    IF EXISTS (SELECT FROM outbox_history_progress
                WHERE indexed_below >= coalesce(complete, 0)
                  AND swept_at > clock_timestamp() - interval '10 minutes') THEN
        RETURN false;
    END IF;

    -- Only one process indexes at a time.
    INSERT INTO outbox_history_progress DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT * INTO progress FROM outbox_history_progress FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    before := progress;
    -- Once the closed ranges are indexed, close the next ones. They must wait for the transactions that are open now.
    IF progress.indexed_below >= progress.closed_below AND complete > progress.closed_below THEN
        progress.closed_below := complete;
        progress.writers := open_writers();
    END IF;

    IF writers_ended(progress.writers) THEN
        progress.writers := '{}';
    END IF;

    -- An import of layout 1 draws its positions in one transaction and fills them in later ones.
    IF progress.writers <> '{}' OR EXISTS (SELECT FROM layout1_plan) THEN
        most := 0;
    END IF;

    -- Index the next closed range that has events.
    FOR step IN 1..most LOOP
        SELECT min(position) / 960 * 960 INTO start FROM outbox_event WHERE position >= progress.indexed_below;
        IF start < progress.closed_below IS NOT TRUE THEN
            progress.indexed_below := progress.closed_below;
            EXIT;
        END IF;

        -- Places count from 1, so that no entry equals a hash, which `entries_with` relies on. `earliest` includes the
        -- real times of compensated events; see `matching_events`.
        INSERT INTO outbox_history_index
        SELECT start, bit_or(contract_bit(contract_id)),
               least(min(created_at),
                     (SELECT min(d.appended_at) FROM outbox_delivery d WHERE d.position BETWEEN start AND start + 959)),
               max(created_at), array_agg(entry ORDER BY entry)
          FROM (SELECT contract_id, created_at,
                       term_hash(envelope_term(envelope_bytes)) + (position - start + 1)::integer AS entry
                  FROM outbox_event WHERE position >= start AND position < start + 960) AS events
        HAVING count(*) > 0
            ON CONFLICT (first_position) DO UPDATE
           SET contracts = excluded.contracts, earliest = excluded.earliest, latest = excluded.latest,
               entries = excluded.entries;
        progress.indexed_below := start + 960;
    END LOOP;

    IF progress.swept_at <= clock_timestamp() - interval '10 minutes' THEN
        DELETE FROM outbox_history_index i
         WHERE (SELECT min(position) FROM outbox_event WHERE position >= i.first_position)
               < i.first_position + 960 IS NOT TRUE;
        DELETE FROM inbox_dead_letter d WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = d.position);
        progress.swept_at := clock_timestamp();
    END IF;

    IF progress <> before THEN
        UPDATE outbox_history_progress
           SET indexed_below = progress.indexed_below, closed_below = progress.closed_below, writers = progress.writers,
               swept_at = progress.swept_at;
    END IF;

    -- Delivery comes first: with over 10,000 events queued, the caller pauses between steps.
    RETURN most > 0 AND progress.indexed_below < greatest(progress.closed_below, complete)
       AND NOT EXISTS (SELECT FROM outbox_waiting OFFSET 10000);
END $$;

-- Returns the positions of all events with this aggregate id, in ascending order.
CREATE OR REPLACE FUNCTION aggregate_positions(id text) RETURNS bigint[] LANGUAGE sql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH wanted AS MATERIALIZED (
        SELECT aggregate_term(id) AS term, term_hash(aggregate_term(id)) AS hash,
               coalesce((SELECT indexed_below FROM outbox_history_progress), 0) AS indexed_below
    )
    SELECT ARRAY(
        -- Check the index's candidates, and scan the events that are not indexed yet.
        SELECT position FROM outbox_event
         WHERE position = ANY (ARRAY(SELECT first_position + (unnest(entries_with(entries, hash)) & 1023) - 1
                                       FROM outbox_history_index, wanted WHERE first_position < indexed_below))
           AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         UNION ALL
        SELECT position FROM outbox_event
         WHERE position >= (SELECT indexed_below FROM wanted)
           AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         ORDER BY 1)
$$;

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
         WHERE first_position <= start AND first_position > low - 960
           AND contracts & contract <> 0 AND latest >= since AND earliest < until
           AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = by_id / 960 * 960)
         ORDER BY first_position DESC LIMIT 1;
    ELSE
        SELECT first_position, entries_with(entries, hash) INTO start, hits FROM outbox_history_index
         WHERE first_position >= start AND first_position < indexed
           AND contracts & contract <> 0 AND latest >= since AND earliest < until
           AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = by_id / 960 * 960)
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

    -- Each round reads one range of 960 positions, which is what a row of the index covers.
    WHILE low <= high LOOP
        start := nearest_position(CASE WHEN tracked THEN wanted END, newest_first, low, high);
        EXIT WHEN start IS NULL;

        -- Where the index exists, skip to a range that can match.
        start := start / 960 * 960;
        hits := NULL;
        IF start < indexed THEN
            SELECT r.start, r.hits INTO start, hits
              FROM next_indexed_range(start, newest_first, low, indexed, contract, since, until, hash, by_id) AS r;
            EXIT WHEN start IS NULL;
        END IF;

        -- List the range's candidates. An index entry has its event's place in the range in its lowest ten bits.
        IF tracked THEN
            batch := ARRAY(SELECT position FROM outbox_delivery
                            WHERE state = wanted AND position BETWEEN start AND start + 959);
        ELSIF hits IS NOT NULL THEN
            batch := ARRAY(SELECT start + (unnest(hits) & 1023) - 1) || by_id;
        ELSE
            batch := ARRAY(SELECT generate_series(start, start + 959));
        END IF;

        -- Check the candidates against the whole filter, and move on.
        batch := matching_events(ARRAY(SELECT one FROM unnest(batch) AS one
                                        WHERE one BETWEEN greatest(low, start) AND least(high, start + 959)), filter);
        IF newest_first THEN
            positions := positions || ARRAY(SELECT unnest(batch) ORDER BY 1 DESC);
            high := start - 1;
        ELSE
            positions := positions || batch;
            low := start + 960;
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

-- Returns an event's latest 50 failures, oldest first: those in `failures`, and the current one unless it is there
-- already. An event fails at most once per delivery generation. An operator's hold of a failed event keeps the failure
-- and changes the time, and so does not add another.
CREATE OR REPLACE FUNCTION event_failures(d outbox_delivery) RETURNS jsonb LANGUAGE sql STABLE
AS $$
    SELECT CASE WHEN d.state IN ('EXHAUSTED', 'HOLD') AND d.failure_class IS NOT NULL
                     AND (d.failures -> -1 ->> 'generation')::bigint IS DISTINCT FROM d.delivery_generation
                THEN coalesce(CASE WHEN jsonb_array_length(d.failures) < 50 THEN d.failures
                                   ELSE d.failures - 0 END, '[]')
                     || jsonb_build_object('generation', d.delivery_generation,
                                           'failed_at', (extract(epoch FROM d.written_at) * 1000000)::bigint,
                                           'state', d.state, 'certainty', d.certainty, 'failure_class', d.failure_class,
                                           'reason', d.reason)
                ELSE d.failures END
$$;

-- Saves the current failure in `failures` before an operator action overwrites it. It is a trigger so that it also
-- covers the actions of older versions.
CREATE OR REPLACE FUNCTION remember_failure() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    new.failures := event_failures(old);
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER remember_failure BEFORE UPDATE ON outbox_delivery FOR EACH ROW
    WHEN (old.failure_class IS NOT NULL AND new.row_version <> old.row_version) EXECUTE FUNCTION remember_failure();

-- Records that a consumer moved a record to its dead-letter topic, with the failure's `class`. Only an event of this
-- outbox gets a row of its own. Every dead letter counts as an incident in the subscription's status.
CREATE OR REPLACE FUNCTION record_dead_letter(consumer text, generation bigint, event text, class text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_dead_letter (position, consumer_id, effect_generation, failure_class)
    SELECT position, consumer, generation, class FROM outbox_event WHERE event_id = event
        ON CONFLICT (position, consumer_id, effect_generation)
        DO UPDATE SET failure_class = excluded.failure_class, sent_at = excluded.sent_at;
    PERFORM note_incident(consumer, 'DEAD_LETTER', class);
END $$;

-- Returns everything that consumers have recorded in this database about these events. There can be several rows for an
-- event and consumer, of which the one with the lowest `rank` is current:
--
--   rank  state                     source             at             reason
--   1     APPLIED, SKIPPED          inbox_consumption  when applied
--   2     HELD, RETRYING, BLOCKED   inbox_hold         when stored    the failure
--   3     DEAD_LETTERED             inbox_dead_letter  when sent      the failure's class
--   4     APPLIED                   inbox_receipt      when received
--   5     NOT_RECORDED              the subscriptions                 NOT_SUBSCRIBED if no filter accepts the event
--
-- Only rank 2 has a topic, partition, offset, attempts and `retry_at`. Receipts come from applications
-- that call `receive`.
CREATE OR REPLACE FUNCTION consumer_outcomes(positions bigint[]) RETURNS TABLE (
    event_position bigint, consumer_id text, effect_generation bigint, rank integer, state text, at timestamptz,
    reason text, topic text, record_partition integer, record_offset bigint, attempts integer, retry_at timestamptz
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    -- Stored records have no index by event id, and their number is limited, so one scan serves all events.
    SET enable_seqscan = on SET enable_hashjoin = on SET jit = off
AS $$
    WITH RECURSIVE event AS MATERIALIZED (
        SELECT e.position, e.event_id, coalesce(header ->> 'tenantId', 'system') AS tenant,
               header ->> 'logicalDestination' AS destination, e.contract_id
          FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
         WHERE e.position = ANY (positions)
    ), inbox (consumer_id, effect_generation) AS (
        -- A skip scan for the consumers in `inbox_consumption`. Its key starts with them, so an event can be looked up
        -- only for one consumer at a time.
        (SELECT consumer_id, effect_generation FROM inbox_consumption ORDER BY 1, 2 LIMIT 1)
         UNION ALL
        SELECT following.* FROM inbox, LATERAL (
            SELECT c.consumer_id, c.effect_generation FROM inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation) >= (inbox.consumer_id, inbox.effect_generation + 1)
             ORDER BY 1, 2 LIMIT 1) AS following
    ), receiver (consumer_id) AS (
        -- The same for `inbox_receipt`.
        SELECT min(consumer_id) FROM inbox_receipt
         UNION ALL
        SELECT (SELECT min(r.consumer_id) FROM inbox_receipt r WHERE r.consumer_id > receiver.consumer_id)
          FROM receiver WHERE receiver.consumer_id IS NOT NULL
    )
    -- A skip leaves an inbox row too. The audit log tells the two apart: it names the skipped record as
    -- `CONSUMER[@GENERATION]:TOPIC:PARTITION:OFFSET`, of which the last three parts are cut off.
    SELECT e.position, i.consumer_id, i.effect_generation, 1,
           CASE WHEN EXISTS (
                SELECT FROM outbox_audit a
                 WHERE a.subject = e.event_id COLLATE "default" AND a.acted_at >= c.applied_at
                   AND CASE WHEN a.act = 'skip_held_record' AND a.details IS JSON
                            THEN regexp_replace(a.details::json ->> 'record', '(:[^:]*){3}$', '') END
                     = concat_ws('@', i.consumer_id, nullif(i.effect_generation, 0)) OFFSET 0)
                THEN 'SKIPPED' ELSE 'APPLIED' END,
           c.applied_at, NULL, NULL, NULL::integer, NULL::bigint, 0, NULL::timestamptz
      FROM event e, inbox i, LATERAL (
            SELECT applied_at FROM inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                 = (i.consumer_id, i.effect_generation, e.tenant, e.event_id) LIMIT 1) AS c
     UNION ALL
    -- A record that an operator has released is about to be retried. A queued one waits behind another of its key.
    SELECT e.position, h.consumer_id, h.effect_generation, 2,
           CASE h.state WHEN 'RELEASED' THEN 'RETRYING' WHEN 'QUEUED' THEN 'BLOCKED' ELSE h.state END,
           h.stored_at, coalesce(h.trouble || coalesce(': ' || h.reason, ''), h.last_reason),
           h.topic, h.partition, h.record_offset, h.attempts,
           CASE WHEN h.is_retrying THEN h.retry_at END
      FROM inbox_stored_record h JOIN event e ON e.event_id = h.event_id COLLATE "C"
     UNION ALL
    SELECT d.position, d.consumer_id, d.effect_generation, 3, 'DEAD_LETTERED', d.sent_at, d.failure_class,
           NULL, NULL, NULL, 0, NULL
      FROM inbox_dead_letter d WHERE d.position = ANY (positions)
     UNION ALL
    -- A webhook's receiver may share its subscription's name; the subscription's own record then comes first.
    SELECT e.position, i.consumer_id, 0, 4, 'APPLIED', r.received_at, NULL, NULL, NULL, NULL, 0, NULL
      FROM event e, receiver i, LATERAL (
            SELECT received_at FROM inbox_receipt r
             WHERE r.consumer_id = i.consumer_id AND r.tenant_scope IN (e.tenant, '')
               AND r.event_id = e.event_id LIMIT 1) AS r
     UNION ALL
    -- Every subscription of the destination gets this row. A former filter counts too, because it may have
    -- applied to the event.
    SELECT e.position, s.consumer_id, 0, 5, 'NOT_RECORDED', NULL,
           (SELECT 'NOT_SUBSCRIBED' FROM inbox_filter f WHERE (f.consumer_id, f.topic) = (s.consumer_id, s.topic)
            HAVING NOT bool_or(filter_accepts(f.contracts, e.contract_id))),
           NULL, NULL, NULL, 0, NULL
      FROM event e JOIN outbox_destination d ON d.destination = e.destination
      -- Under `countersign dev`, subscriptions read the log in PostgreSQL (`@destination`) whatever the topic is.
      -- `moved_to` is set once they have left it.
      JOIN inbox_subscription s ON s.topic = d.topic
                                OR s.topic = '@' || d.destination AND s.moved_to IS NULL
$$;
