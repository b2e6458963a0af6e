-- Moves scheduled events from `outbox_scheduled` to the outbox when they are due. An aggregate (the entity that an
-- event is about) gets its events by `due_at`, and then by `number`, the order in which they were scheduled.
--
-- Entry points: `release_scheduled` and `schedule_stall`, which the relay's scheduling job calls.
--
-- States of a row, by `attempt_at`, the time at which the relay next tries to move it:
-- - Equal to `due_at`: not tried yet.
-- - Later than `due_at`: its move failed (`failure` says why), or it waits behind an earlier event of its aggregate.
-- - Null: suspended. `countersign outbox detach` sets this, so that a copy of a database never sends the event.
-- No stored `attempt_at` is infinite, so `isfinite(attempt_at)` means "not suspended". Unlike IS NOT NULL, it cannot be
-- an index condition, which keeps the planner away from the index on `attempt_at`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An event's envelope is fixed when it is scheduled.
-- - The outbox is frozen while `outbox_gate.admission` is not 'OPEN'. Appends then fail, and due events wait.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the payload, which is an envelope's last member: the text between the 12-byte marker and the closing brace.
CREATE OR REPLACE FUNCTION envelope_payload(envelope bytea) RETURNS text LANGUAGE sql STABLE
    RETURN left(convert_from(substring(envelope FROM position('","payload":'::bytea IN envelope) + 12), 'UTF8'), -1);

-- Returns the due time of the longest-waiting event, and the reason if its move has failed. Returns no row if no event
-- is due, or while the outbox is frozen.
CREATE OR REPLACE FUNCTION oldest_due() RETURNS TABLE (due_at timestamptz, failure text) LANGUAGE sql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
AS $$
    SELECT due_at, failure FROM outbox_scheduled
     WHERE due_at <= statement_timestamp() AND isfinite(attempt_at) AND (SELECT admission = 'OPEN' FROM outbox_gate)
       -- A backoff lasts at most a minute, so every due row passes this test. It saves an idle copy of the database
       -- from scanning its suspended rows.
       AND (SELECT min(attempt_at) FROM outbox_scheduled) <= statement_timestamp() + interval '2 minutes'
     ORDER BY due_at, number LIMIT 1
$$;

-- Returns why scheduled events are stalled, or null if they are not.
CREATE OR REPLACE FUNCTION schedule_stall() RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN failure IS NOT NULL
                THEN 'a due event cannot enter the outbox, and blocks the later schedules of its aggregate'
                WHEN due_at < statement_timestamp() - interval '2 minutes'
                THEN 'an event is more than two minutes overdue. An open transaction that has cancelled or replaced '
                     'one holds it' END
      FROM oldest_due()
$$;

-- Locks and returns the next due events' ids, in order: at most 200, and no more once their envelopes reach 4 MiB.
CREATE OR REPLACE FUNCTION lock_due_schedules() RETURNS text[] LANGUAGE plpgsql
AS $$
DECLARE
    max_bytes CONSTANT integer := 4 * 1024 * 1024;
BEGIN
    -- A row's own size is not counted against it, so the first row always fits.
    RETURN ARRAY(
        SELECT event_id FROM (
            SELECT *, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes AS bytes_before
              FROM (SELECT event_id, due_at, number, octet_length(envelope_bytes) AS bytes FROM outbox_scheduled
                     WHERE attempt_at <= statement_timestamp() AND (SELECT admission = 'OPEN' FROM outbox_gate)
                     ORDER BY attempt_at, due_at, number LIMIT 200 FOR UPDATE SKIP LOCKED) AS due) AS sized
         WHERE bytes_before < max_bytes ORDER BY due_at, number);
END $$;

-- Defers each of the locked rows `ids` whose aggregate has an earlier row that is not among them, such as one that has
-- failed or is being cancelled. Returns the other ids.
CREATE OR REPLACE FUNCTION defer_blocked_schedules(ids text[]) RETURNS text[] LANGUAGE plpgsql
AS $$
DECLARE
    unblocked text[];
BEGIN
    WITH by_aggregate AS MATERIALIZED (
        -- The given ids by aggregate. `OFFSET 0` keeps the subquery apart, which forces an index lookup for each id.
        SELECT aggregate_id, tenant_scope, aggregate_type, destination, array_agg(event_id) AS given_ids
          FROM unnest(ids) AS id, LATERAL (SELECT * FROM outbox_scheduled WHERE event_id = id OFFSET 0) AS s
         GROUP BY aggregate_id, tenant_scope, aggregate_type, destination
    ), obstacle AS MATERIALIZED (
        -- Each aggregate's earliest row that is neither given nor suspended.
        SELECT a.given_ids, o.* FROM by_aggregate a CROSS JOIN LATERAL (
            SELECT due_at, number, attempt_at FROM outbox_scheduled o
             -- >= and <= together mean "the same aggregate". Unlike equalities, they and this ORDER BY fit only the
             -- index by aggregate, so the planner cannot choose to walk the index by due time.
             WHERE (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination)
                   >= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination)
                   <= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND o.aggregate_id = a.aggregate_id AND isfinite(o.attempt_at) AND o.event_id <> ALL (a.given_ids)
             ORDER BY o.tenant_scope, o.aggregate_type, o.destination, o.due_at, o.number LIMIT 1) AS o
    ), deferred AS (
        -- Rows behind that one wait for its next attempt. They wait at least 0.5 s, so that the next call takes other
        -- rows even if the obstacle is due but locked.
        UPDATE outbox_scheduled s SET attempt_at = greatest(o.attempt_at, statement_timestamp() + interval '0.5 s')
          FROM obstacle o WHERE s.event_id = ANY (o.given_ids) AND ((o.due_at, o.number) < (s.due_at, s.number)) IS TRUE
        RETURNING s.event_id
    )
    SELECT ARRAY(SELECT unnest(ids) EXCEPT TABLE deferred) INTO unblocked;
    RETURN unblocked;
END $$;

-- Moves rows that the caller has locked to the outbox, except those that must wait behind an earlier row.
CREATE OR REPLACE FUNCTION move_scheduled(ids text[]) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    unblocked text[] := defer_blocked_schedules(ids);
    due       outbox_scheduled;
    event     outbox_event;
    events    outbox_event[] := '{}';
BEGIN
    FOR due IN
        WITH moved AS (DELETE FROM outbox_scheduled WHERE event_id = ANY (unblocked) RETURNING *)
        TABLE moved ORDER BY due_at, number
    LOOP
        -- `build_event_row` applies the contract's current rules, and draws a new position in the outbox. The envelope
        -- that it builds is replaced with the stored one.
        event := build_event_row(
            due.contract_id, due.aggregate_id, envelope_payload(due.envelope_bytes), due.event_id, known => NULL,
            version => due.payload_version, sequence => due.number, event_index => scheduled_event_index(),
            tenant_id => nullif(due.tenant_scope, 'system'), schema_sha256 => due.schema_sha256);
        event.traceparent := due.traceparent;
        event.tracestate := due.tracestate;
        event.envelope_sha256 := due.envelope_sha256;
        event.envelope_bytes := due.envelope_bytes;
        event.created_by := due.created_by;
        events := events || event;
    END LOOP;
    PERFORM store_events(events);
END $$;

-- Moves one locked row to the outbox. If the event is rejected, it records why and when to try again.
CREATE OR REPLACE FUNCTION move_or_back_off(id text) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    detail text;
BEGIN
    PERFORM move_scheduled(ARRAY[id]);
EXCEPTION WHEN SQLSTATE 'CS001' OR unique_violation OR data_exception THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
    -- The backoff is a tenth of the time that the event is overdue, from 2 seconds up to a minute.
    UPDATE outbox_scheduled
       SET attempt_at = statement_timestamp()
                        + least(greatest((statement_timestamp() - due_at) / 10, '2 s'), '1 minute'),
           -- The server's own messages may quote a value. 23505 is unique_violation.
           failure = CASE SQLSTATE WHEN 'CS001' THEN replace(detail, E'\n', '; ')
                                   WHEN '23505' THEN 'another event with this id was appended'
                                   ELSE 'SQLSTATE ' || SQLSTATE END
     WHERE event_id = id;
END $$;

-- Moves a batch of due events to the outbox. Needs READ COMMITTED. Returns:
-- - null if no event is due, or the outbox is frozen;
-- - 0 if another session is releasing, or every due event is locked or waits for its next attempt;
-- - otherwise the number of rows that it handled, including those that failed or were deferred.
-- Its planner settings keep the functions above on the indexes, even with a plan that was made for an empty table.
CREATE OR REPLACE FUNCTION release_scheduled() RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off
AS $$
DECLARE
    -- Each single move is a subtransaction, and more than 64 of them would slow down other sessions.
    max_single_moves CONSTANT integer := 50;
    ids              text[];
    id               text;
BEGIN
    IF NOT EXISTS (SELECT FROM oldest_due()) THEN
        RETURN NULL;
    END IF;
    -- Only one session releases at a time.
    IF NOT pg_try_advisory_xact_lock('outbox_scheduled'::regclass::oid::integer, 0) THEN
        RETURN 0;
    END IF;

    -- `nextval` takes a lock that keeps the outbox from being frozen until this transaction ends. It must come before
    -- the row locks. The number that it draws stays unused.
    PERFORM nextval('outbox_position');
    ids := lock_due_schedules();

    BEGIN
        PERFORM move_scheduled(ids);
    EXCEPTION WHEN SQLSTATE 'CS001' OR unique_violation OR data_exception THEN
        -- One event was rejected, so move them one at a time.
        ids := ids[:max_single_moves];
        FOREACH id IN ARRAY ids LOOP
            PERFORM move_or_back_off(id);
        END LOOP;
    END;
    RETURN cardinality(ids);
END $$;
