-- Stores an event in `outbox_scheduled`, where it waits until it is due. R__01_append_scheduling_cancel.sql cancels
-- it, and R__01_append_scheduling_release.sql moves it to the outbox.
--
-- The envelope is fixed when scheduling, so that a move which is repeated after a restore sends the same event.
-- Replacing an event under its key gives the row a new id, because one id must never have two contents.
--
-- Entry points: `schedule` and `schedule_by_key`, which applications call.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A scheduled event's `number` comes from the sequence of positions.
-- - A schedule key is a name that the application chooses. A tenant has at most one pending event under each.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the event index of every scheduled event. An appended event's index is its place among the events of one
-- aggregate version. This one is far above those, so the two kinds never have the same sequence and index.
CREATE OR REPLACE FUNCTION scheduled_event_index() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 1 << 30;

-- Returns `deliver_at` as a time, or rejects it unless it has a zone.
-- Its type is polymorphic, because a timestamptz parameter would give the session's zone to a time without one.
CREATE OR REPLACE FUNCTION checked_due_time(deliver_at anycompatible) RETURNS timestamptz LANGUAGE plpgsql
AS $$
DECLARE
    time_with_zone CONSTANT text := E'^\\d{4}-\\d\\d-\\d\\d[T ]\\d\\d:[\\d:.]+ ?(Z|UTC|[+-][\\d:]+)$';
    due            timestamptz;
BEGIN
    -- Only built-in types are cast, because a cast from the caller's own type would run as the owner.
    IF pg_typeof(deliver_at) = 'timestamptz'::regtype THEN
        due := deliver_at;
    ELSIF pg_typeof(deliver_at) IN ('text'::regtype, 'varchar'::regtype) THEN
        IF deliver_at ~* time_with_zone AND pg_input_is_valid(deliver_at, 'timestamptz') THEN
            due := deliver_at;
        END IF;
    END IF;

    IF due IS NULL OR due >= '10000-01-01Z' THEN
        PERFORM refuse('deliver_at: must be a time with a zone, such as 2030-01-31T09:00:00Z, before the year 10000');
    END IF;
    RETURN due;
END $$;

-- Raises unique_violation if the outbox has an event with the id `event_id`. The other arguments are those of the
-- event that is being scheduled.
CREATE OR REPLACE FUNCTION require_unused_event_id(
    event_id text, contract text, version integer, aggregate_id text, payload text, tenant_id text, schema_sha256 text
) RETURNS void LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        IF EXISTS (SELECT FROM outbox_event e WHERE e.event_id = event_id) THEN
            RAISE EXCEPTION 'the outbox already has an event with this id'
                USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity';
        END IF;
        RETURN;
    END IF;

    -- The snapshot may be too old to show that event, but the unique index is not. So this appends the event, which
    -- raises unique_violation for a duplicate, and undoes the append by raising an error of its own.
    BEGIN
        PERFORM store_events(ARRAY[build_event_row(
            contract, aggregate_id, payload, event_id, known => NULL, version => version,
            event_index => scheduled_event_index(), tenant_id => tenant_id, schema_sha256 => schema_sha256)]);
        RAISE no_data_found;
    EXCEPTION WHEN no_data_found THEN
        NULL;
    END;
END $$;

-- Applies the rules for scheduling while a CDC connector, and not the relay, publishes the outbox.
CREATE OR REPLACE FUNCTION schedule_under_cdc(event_position bigint, schema_sha256 text) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    -- `build_event` may have listed the event for operators as "unverified": appended, with no evidence of delivery.
    -- That is premature, because the event is not being appended yet.
    DELETE FROM outbox_delivery WHERE position = event_position;

    -- No relay validates payloads, so the connector may require that the caller has, which `schema_sha256` shows. The
    -- join finds the connector that publishes now, and the error is raised only if the query finds a row.
    PERFORM refuse_unvalidated() FROM outbox_cdc_connector JOIN outbox_gate USING (epoch)
     WHERE schema_sha256 IS NULL AND NOT allow_unvalidated;
END $$;

-- Stores an event that enters the outbox at `deliver_at`, and returns its id. If `key` is not null, the event replaces
-- that key's pending one. A time in the past means now, and a null `event_id` is generated.
CREATE OR REPLACE FUNCTION store_schedule(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer, event_id text,
    occurred_at timestamptz, correlation_id text, causation_id text, traceparent text, tracestate text, tenant_id text,
    schema_sha256 text
) RETURNS text LANGUAGE plpgsql
AS $$
#variable_conflict use_variable
DECLARE
    due   timestamptz := greatest(checked_due_time(deliver_at), clock_timestamp());
    built record;
BEGIN
    IF (SELECT r.requires_sequence FROM outbox_route r
         WHERE (r.contract_id, r.payload_version) = (contract, version)) THEN
        PERFORM refuse('contract: requires the aggregate''s version as its sequence, so it cannot be scheduled');
    END IF;

    -- Validate the event and build its envelope as an append would. Its position (`place`) stands in for its sequence.
    built := build_event(
        contract, aggregate_id, payload, sequence => NULL, event_index => scheduled_event_index(), version => version,
        event_id => event_id, occurred_at => coalesce(occurred_at, due), correlation_id => correlation_id,
        causation_id => causation_id, traceparent => traceparent, tracestate => tracestate, tenant_id => tenant_id,
        schema_sha256 => schema_sha256, known => NULL);
    -- An event gets no lane under CDC.
    IF built.lane IS NULL THEN
        PERFORM schedule_under_cdc(built.place, schema_sha256);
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

    -- This check comes after the insert, which waits for a concurrent move of the same id to the outbox.
    IF event_id IS NOT NULL THEN
        PERFORM require_unused_event_id(event_id, contract, version, aggregate_id, payload, tenant_id, schema_sha256);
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
DECLARE
    no_key CONSTANT text := NULL;
BEGIN
    RETURN store_schedule(no_key, deliver_at, contract, aggregate_id, payload, version, event_id, occurred_at,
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
DECLARE
    no_id CONSTANT text := NULL;
BEGIN
    RETURN store_schedule(checked_schedule_key(key), deliver_at, contract, aggregate_id, payload, version, no_id,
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
