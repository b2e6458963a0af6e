-- Keeps an event in `outbox_scheduled` until it is due, and then moves it to the outbox.
--
-- Both cancelling an event and moving it delete its row, so exactly one of them succeeds. The envelope is fixed when
-- scheduling, so that a move which is repeated after a restore sends the same event. Its event index, 2^30, keeps its
-- sequence apart from the aggregate's own versions. Replacing an event under its key gives the row a new id, because
-- one id must never have two contents.
--
-- Entry points, and their callers:
-- - `schedule`, `schedule_by_key`, `cancel_scheduled` and `cancel_by_key`: applications.
-- - `release_scheduled` and `schedule_stall`: the relay's scheduling job.
-- - `is_scheduled`, `schedule_obstacle` and `erasure_schedules`: an append, a change of a destination, and an erasure.
--
-- States of a row, by `attempt_at`, the time at which the relay next tries to move it:
-- - Equal to `due_at`: not tried yet.
-- - Later than `due_at`: its move failed (`failure` says why), or it waits behind an earlier event of its aggregate.
-- - Null: suspended. `countersign outbox detach` sets this, so that a copy of a database never sends the event.
-- No stored `attempt_at` is infinite, so `isfinite(attempt_at)` means "not suspended". Unlike IS NOT NULL, it cannot be
-- an index condition, which keeps the planner away from the index on `attempt_at`.
--
-- Terms:
-- - An envelope is the JSON document that holds an event's payload and metadata.
-- - An aggregate is the entity that an event is about. Its events keep their order.
-- - A route (`outbox_route`) is the one row in which an append finds all the rules for a contract version.
-- - A position is an event's number in the outbox. A row's `number` comes from the same sequence, and is at least 1.
-- - A schedule key is a name that the application chooses. A tenant has at most one pending event under each.
-- - `tenant_scope` is the tenant's id, or 'system' for an event without a tenant.
-- - The outbox is frozen while `outbox_gate.admission` is not 'OPEN'. Appends then fail, and due events wait.
-- - CS001 is the SQLSTATE of a rejected event. `refuse` raises it, with the reason in DETAIL.
SET LOCAL search_path = countersign, pg_temp;

-- Stores an event that enters the outbox at `deliver_at`, and returns its id. If `key` is not null, the event replaces
-- that key's pending one. A time in the past means now.
-- The time's type is polymorphic, because a timestamptz parameter would give the session's zone to a time without one.
CREATE OR REPLACE FUNCTION store_schedule(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer, event_id text,
    occurred_at timestamptz, correlation_id text, causation_id text, traceparent text, tracestate text, tenant_id text,
    schema_sha256 text
) RETURNS text LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    due   timestamptz;
    built record;
BEGIN
    -- Only built-in types are cast, because a cast from the caller's own type would run as the owner.
    IF pg_typeof(deliver_at) = 'timestamptz'::regtype THEN
        due := deliver_at;
    ELSIF pg_typeof(deliver_at) IN ('text'::regtype, 'varchar'::regtype) THEN
        IF deliver_at ~* E'^\\d{4}-\\d\\d-\\d\\d[T ]\\d\\d:[\\d:.]+ ?(Z|UTC|[+-][\\d:]+)$'
           AND pg_input_is_valid(deliver_at, 'timestamptz') THEN
            due := deliver_at;
        END IF;
    END IF;

    -- `due` is still null if the time had another type or no zone.
    IF due < '10000-01-01Z' IS NOT TRUE THEN
        PERFORM refuse('deliver_at: must be a time with a zone, such as 2030-01-31T09:00:00Z, before the year 10000');
    ELSIF (SELECT r.requires_sequence FROM outbox_route r
            WHERE (r.contract_id, r.payload_version) = (contract, version)) THEN
        PERFORM refuse('contract: requires the aggregate''s version as its sequence, so it cannot be scheduled');
    END IF;

    -- Validate the event and build its envelope as an append would. It has no sequence, so its position stands in.
    due := greatest(due, clock_timestamp());
    built := build_event(contract, aggregate_id, payload, NULL, 1 << 30, version, event_id, coalesce(occurred_at, due),
                         correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256, NULL);

    -- A null lane means that another system, such as a CDC connector, publishes the outbox in place of the relay.
    IF built.lane IS NULL THEN
        -- `build_event` may then have listed the event for operators as "unverified": appended, with no evidence of
        -- delivery. That is premature, because the event is not being appended yet.
        DELETE FROM outbox_delivery WHERE position = built.place;
        -- No relay validates payloads under CDC, so the connector may require that the caller has (`schema_sha256`).
        PERFORM refuse_unvalidated() FROM outbox_cdc_connector JOIN outbox_gate USING (epoch)
         WHERE schema_sha256 IS NULL AND NOT allow_unvalidated;
    END IF;

    INSERT INTO outbox_scheduled (schedule_key, number, due_at, attempt_at, payload_version, event_id, contract_id,
                                  destination, tenant_scope, aggregate_type, aggregate_id, traceparent, tracestate,
                                  schema_sha256, envelope_bytes, envelope_sha256)
    SELECT key, built.place, due, due, version, built.event_id, contract, r.destination, coalesce(tenant_id, 'system'),
           r.aggregate_type, aggregate_id, built.traceparent, built.tracestate, schema_sha256, built.envelope,
           built.envelope_sha256
      FROM outbox_route r WHERE (r.contract_id, r.payload_version) = (contract, version)
        ON CONFLICT (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL DO UPDATE
       SET number = excluded.number, due_at = excluded.due_at, attempt_at = excluded.attempt_at,
           payload_version = excluded.payload_version, event_id = excluded.event_id, contract_id = excluded.contract_id,
           destination = excluded.destination, aggregate_type = excluded.aggregate_type,
           aggregate_id = excluded.aggregate_id, traceparent = excluded.traceparent, tracestate = excluded.tracestate,
           schema_sha256 = excluded.schema_sha256, envelope_bytes = excluded.envelope_bytes,
           envelope_sha256 = excluded.envelope_sha256, created_by = excluded.created_by, failure = NULL;

    -- Record the use, which `countersign contracts retire` checks before it retires the contract version.
    INSERT INTO outbox_contract_use (contract_id, payload_version, used_at) VALUES (contract, version, built.now);
    -- An id that the caller chose must not be in the outbox. This check comes after the insert, which waits for a
    -- concurrent move of the same id.
    IF event_id IS NULL THEN
        NULL;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot may be older than that move, but the unique index is not. So this appends the event, which
        -- raises unique_violation for a duplicate, and undoes the append by raising an error of its own.
        BEGIN
            PERFORM store_events(ARRAY[build_event_row(contract, aggregate_id, payload, event_id, NULL, version, NULL,
                                                       1 << 30, tenant_id, schema_sha256)]);
            RAISE no_data_found;
        EXCEPTION WHEN no_data_found THEN
            NULL;
        END;
    ELSIF EXISTS (SELECT FROM outbox_event e WHERE e.event_id = event_id) THEN
        RAISE EXCEPTION 'the outbox already has an event with this id'
            USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity';
    END IF;
    RETURN built.event_id;
END $$;

-- Stores an event that enters the outbox at `deliver_at`, and returns its id. Errors are those of `append`.
CREATE OR REPLACE FUNCTION schedule(
    deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN store_schedule(NULL, deliver_at, contract, aggregate_id, payload, version, event_id, occurred_at,
                          correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256);
END $$;

-- `schedule` for a jsonb payload, which is stored in jsonb's text form.
CREATE OR REPLACE FUNCTION schedule(
    deliver_at anycompatible, contract text, aggregate_id text, payload jsonb, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE sql
AS $$
    SELECT countersign.schedule(deliver_at, contract, aggregate_id, payload::text, version, event_id, occurred_at,
                                correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256)
$$;

-- Returns a valid schedule key, or raises CS001. A key may name a person, so the error does not quote it.
CREATE OR REPLACE FUNCTION checked_schedule_key(key text) RETURNS text LANGUAGE plpgsql
AS $$
BEGIN
    IF is_visible(key) IS NOT TRUE THEN
        PERFORM refuse('key: must be 1 to 256 bytes of visible characters, normalized (NFC), '
                       'with single spaces between them');
    END IF;
    RETURN key;
END $$;

-- `schedule` under a key of the tenant. It replaces the key's pending event, and returns the new event's id.
CREATE OR REPLACE FUNCTION schedule_by_key(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer DEFAULT 1,
    occurred_at timestamptz DEFAULT NULL, correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL, tenant_id text DEFAULT NULL,
    schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN store_schedule(checked_schedule_key(key), deliver_at, contract, aggregate_id, payload, version, NULL,
                          occurred_at, correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256);
END $$;

-- `schedule_by_key` for a jsonb payload.
CREATE OR REPLACE FUNCTION schedule_by_key(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload jsonb, version integer DEFAULT 1,
    occurred_at timestamptz DEFAULT NULL, correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL, tenant_id text DEFAULT NULL,
    schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE sql
AS $$
    SELECT countersign.schedule_by_key(key, deliver_at, contract, aggregate_id, payload::text, version, occurred_at,
                                       correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256)
$$;

-- Locks the row of `key` and `tenant`, or of `id` if `key` is null. Returns the row's ctid in `place` and its tenant in
-- `tenant`, or nulls if there is no such row.
-- A query would miss a row that a concurrent transaction is inserting, so this inserts a placeholder and deletes it:
-- that waits for the other transaction, and fails with 40001 if the caller's snapshot cannot see the result. It also
-- takes no predicate lock.
CREATE OR REPLACE FUNCTION lock_schedule(id text, key text, INOUT tenant text, OUT place tid) LANGUAGE plpgsql
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    locked outbox_scheduled;
BEGIN
    locked.schedule_key := key;
    locked.event_id := coalesce(id, gen_random_uuid()::text);
    locked.tenant_scope := tenant;
    -- `number` = 0 marks the placeholder. The other values only fill the NOT NULL columns.
    SELECT 0, 'infinity', 0, '', '', '', '', '', '', ''
      INTO locked.number, locked.due_at, locked.payload_version, locked.contract_id, locked.destination,
           locked.aggregate_type, locked.aggregate_id, locked.envelope_bytes, locked.envelope_sha256, locked.created_by;

    -- If the row exists, the update changes nothing, but locks it and returns its own `number`.
    IF key IS NULL THEN
        INSERT INTO outbox_scheduled AS s VALUES (locked.*) ON CONFLICT (event_id) DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    ELSE
        INSERT INTO outbox_scheduled AS s VALUES (locked.*)
            ON CONFLICT (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    END IF;

    -- The placeholder was inserted, so there was no row.
    IF locked.number = 0 THEN
        DELETE FROM outbox_scheduled WHERE ctid = place;
        place := NULL;
        tenant := NULL;
    END IF;
END $$;

-- Deletes a tenant's pending event, by its key or else by its id, and returns whether there was one.
CREATE OR REPLACE FUNCTION delete_schedule(id text, key text, tenant text) RETURNS boolean
    LANGUAGE plpgsql SET enable_seqscan = off
AS $$
DECLARE
    locked record;
BEGIN
    -- No event has such an id or tenant, and it might not fit into an index.
    IF (is_token(tenant, 96) AND (key IS NOT NULL OR is_token(id, 96))) IS NOT TRUE THEN
        RETURN false;
    END IF;
    locked := lock_schedule(id, key, tenant);
    -- An id is unique across tenants, so the locked row may be another tenant's.
    DELETE FROM outbox_scheduled WHERE ctid = locked.place AND locked.tenant = tenant;
    RETURN FOUND;
END $$;

-- Cancels a tenant's scheduled event. Returns true if this database will not send it, once the caller commits, and
-- false if it is not scheduled: it never was, or it has been cancelled or moved to the outbox.
CREATE OR REPLACE FUNCTION cancel_scheduled(event_id text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(event_id, NULL, coalesce(tenant_id, 'system')) $$;

-- `cancel_scheduled` for the pending event of a key. It raises CS001 for an invalid key.
CREATE OR REPLACE FUNCTION cancel_by_key(key text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(NULL, checked_schedule_key(key), coalesce(tenant_id, 'system')) $$;

-- Returns whether an event with this id is scheduled. Under SERIALIZABLE it locks instead of reading, because a query's
-- predicate lock would make transactions that both append and schedule abort each other. `enable_seqscan` keeps a plan
-- that was made for an empty table from scanning a full one.
CREATE OR REPLACE FUNCTION is_scheduled(id text) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN (countersign.lock_schedule(id, NULL, '')).place IS NOT NULL;
    END IF;
    PERFORM FROM countersign.outbox_scheduled WHERE event_id = id;
    RETURN FOUND;
END $$;

-- Returns the payload, which is an envelope's last member: the text between the 12-byte marker and the closing brace.
CREATE OR REPLACE FUNCTION envelope_payload(envelope bytea) RETURNS text LANGUAGE sql STABLE
    RETURN left(convert_from(substring(envelope FROM position('","payload":'::bytea IN envelope) + 12), 'UTF8'), -1);

-- Returns why a destination's scheduled events would fail when due if its settings changed from `bound` to `wanted`, or
-- null if none would. It scans them only if a rule becomes stricter, and ignores suspended ones.
CREATE OR REPLACE FUNCTION schedule_obstacle(bound outbox_destination, wanted outbox_destination) RETURNS text
    LANGUAGE plpgsql
AS $$
DECLARE
    -- Each variable is null or false unless its rule becomes stricter.
    tenants    text := nullif(nullif(wanted.tenants, bound.tenants), 'optional');
    size_limit integer := CASE WHEN wanted.maximum_payload_bytes < bound.maximum_payload_bytes
                               THEN wanted.maximum_payload_bytes END;
    validation boolean := wanted.requires_validation AND NOT bound.requires_validation;
BEGIN
    IF tenants IS NULL AND size_limit IS NULL AND validation IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    RETURN (
        SELECT format('%s of its scheduled events would fail when due, because they %s; wait until they are sent, '
                      'or cancel or replace them. One is %s, and `countersign scheduled list` shows the others',
                      count(*), string_agg(DISTINCT problem, ' or '), min(event_id))
          FROM (SELECT event_id, CASE
                       WHEN tenants = 'required' AND tenant_scope = 'system' THEN 'have no tenant'
                       WHEN tenants = 'forbidden' AND tenant_scope <> 'system' THEN 'have a tenant'
                       WHEN validation AND schema_sha256 IS NULL THEN 'were not validated by a client library'
                       -- The envelope's size comes first, because it is known without extracting the payload.
                       WHEN (octet_length(envelope_bytes) > size_limit) IS TRUE
                            AND octet_length(envelope_payload(envelope_bytes)) > size_limit
                       THEN format('have a payload of more than %s bytes', size_limit) END AS problem
                  FROM outbox_scheduled WHERE destination = bound.destination AND attempt_at IS NOT NULL) AS pending
         WHERE problem IS NOT NULL HAVING count(*) > 0);
END $$;

-- Moves rows that the caller has locked to the outbox, in the order of their due times. A row is deferred instead if
-- its aggregate has an earlier one that is not among them, such as one that has failed or is being cancelled.
CREATE OR REPLACE FUNCTION move_scheduled(ids text[]) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    due    outbox_scheduled;
    event  outbox_event;
    events outbox_event[] := '{}';
BEGIN
    WITH aggregate AS MATERIALIZED (
        -- The given ids by aggregate. `OFFSET 0` keeps the subquery apart, which forces an index lookup for each id.
        SELECT aggregate_id, tenant_scope, aggregate_type, destination, array_agg(event_id) AS own
          FROM unnest(ids) AS id, LATERAL (SELECT * FROM outbox_scheduled WHERE event_id = id OFFSET 0) AS s
         GROUP BY 1, 2, 3, 4
    ), obstacle AS MATERIALIZED (
        -- Each aggregate's earliest row that is neither given nor suspended.
        SELECT a.own, o.* FROM aggregate a CROSS JOIN LATERAL (
            SELECT due_at, number, attempt_at FROM outbox_scheduled o
             -- >= and <= together mean "the same aggregate". Unlike equalities, they and this ORDER BY fit only the
             -- index by aggregate, so the planner cannot choose to walk the index by due time.
             WHERE (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination)
                   >= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination)
                   <= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND o.aggregate_id = a.aggregate_id AND isfinite(o.attempt_at) AND o.event_id <> ALL (a.own)
             ORDER BY o.tenant_scope, o.aggregate_type, o.destination, o.due_at, o.number LIMIT 1) AS o
    ), deferred AS (
        -- Rows behind that one wait for its next attempt. They wait at least 0.5 s, so that the next call takes other
        -- rows even if the obstacle is due but locked.
        UPDATE outbox_scheduled s SET attempt_at = greatest(o.attempt_at, statement_timestamp() + interval '0.5 s')
          FROM obstacle o WHERE s.event_id = ANY (o.own) AND ((o.due_at, o.number) < (s.due_at, s.number)) IS TRUE
        RETURNING s.event_id
    )
    SELECT ARRAY(SELECT unnest(ids) EXCEPT TABLE deferred) INTO ids;

    -- `build_event_row` applies today's rules and route, and draws a new position. The envelope that it builds is
    -- replaced with the stored one.
    FOR due IN
        WITH moved AS (DELETE FROM outbox_scheduled WHERE event_id = ANY (ids) RETURNING *)
        TABLE moved ORDER BY due_at, number
    LOOP
        event := build_event_row(due.contract_id, due.aggregate_id, envelope_payload(due.envelope_bytes),
                                 due.event_id, NULL, due.payload_version, due.number, 1 << 30,
                                 nullif(due.tenant_scope, 'system'), due.schema_sha256);
        event.traceparent := due.traceparent;
        event.tracestate := due.tracestate;
        event.envelope_sha256 := due.envelope_sha256;
        event.envelope_bytes := due.envelope_bytes;
        event.created_by := due.created_by;
        events := events || event;
    END LOOP;
    PERFORM store_events(events);
END $$;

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

-- Moves due events to the outbox: at most 200, and no more once their envelopes reach 4 MiB. Needs READ
-- COMMITTED. Returns:
-- - null if no event is due, or the outbox is frozen;
-- - 0 if another session is releasing, or every due event is locked or waits for its next attempt;
-- - otherwise the number of rows that it handled, including those that failed or were deferred.
CREATE OR REPLACE FUNCTION release_scheduled() RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off
AS $$
DECLARE
    ids    text[];
    id     text;
    detail text;
BEGIN
    IF NOT EXISTS (SELECT FROM oldest_due()) THEN
        RETURN NULL;
    ELSIF NOT pg_try_advisory_xact_lock('outbox_scheduled'::regclass::oid::integer, 0) THEN
        RETURN 0;
    END IF;

    -- The sequence lock comes before the row locks, and keeps the outbox from being frozen until this transaction ends.
    PERFORM nextval('outbox_position');
    -- Lock the batch. `before` is the size of the rows ahead of each one, so the first row always fits.
    ids := ARRAY(
        SELECT event_id FROM (
            SELECT *, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes AS before
              FROM (SELECT event_id, due_at, number, octet_length(envelope_bytes) AS bytes FROM outbox_scheduled
                     WHERE attempt_at <= statement_timestamp() AND (SELECT admission = 'OPEN' FROM outbox_gate)
                     ORDER BY attempt_at, due_at, number LIMIT 200 FOR UPDATE SKIP LOCKED) AS due) AS sized
         WHERE before < 4 << 20 ORDER BY due_at, number);
    BEGIN
        PERFORM move_scheduled(ids);
    EXCEPTION WHEN SQLSTATE 'CS001' OR unique_violation OR data_exception THEN
        -- One event was rejected, so move them one at a time. Only 50 are tried, because more than 64 subtransactions
        -- would slow down other sessions.
        ids := ids[:50];
        FOREACH id IN ARRAY ids LOOP
            BEGIN
                PERFORM move_scheduled(ARRAY[id]);
            EXCEPTION WHEN SQLSTATE 'CS001' OR unique_violation OR data_exception THEN
                GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
                -- The backoff is a tenth of the time that the event is overdue, from 2 seconds up to a minute.
                UPDATE outbox_scheduled
                   SET attempt_at = statement_timestamp()
                                    + least(greatest((statement_timestamp() - due_at) / 10, '2 s'), '1 minute'),
                       -- The server's own messages may quote a value.
                       failure = CASE SQLSTATE WHEN 'CS001' THEN replace(detail, E'\n', '; ')
                                               WHEN '23505' THEN 'another event with this id was appended'
                                               ELSE 'SQLSTATE ' || SQLSTATE END
                 WHERE event_id = id;
            END;
        END LOOP;
    END;
    RETURN cardinality(ids);
END $$;

-- Returns the scheduled events that an erasure (a request to delete an aggregate's or a tenant's data) covers.
-- The first branch finds one aggregate by its index. The second reads every row for a whole tenant, because there is no
-- index by tenant. It tests `aggregate_sha256`, because `aggregate_id` is also null once an aggregate's erasure has
-- ended. A null type or tenant in the erasure matches any, hence IS NOT FALSE.
CREATE OR REPLACE FUNCTION erasure_schedules(job outbox_erasure) RETURNS SETOF outbox_scheduled LANGUAGE sql STABLE
AS $$
    SELECT * FROM (SELECT * FROM countersign.outbox_scheduled WHERE aggregate_id = job.aggregate_id
                    UNION ALL
                   SELECT * FROM countersign.outbox_scheduled WHERE job.aggregate_sha256 IS NULL) AS s
     WHERE (aggregate_type = job.aggregate_type) IS NOT FALSE AND (tenant_scope = job.tenant_scope) IS NOT FALSE
$$;
