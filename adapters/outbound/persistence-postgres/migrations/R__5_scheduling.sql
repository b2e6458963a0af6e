-- Current definitions of the functions for scheduled events.
--
-- Both cancelling an event and moving it to the outbox delete its row, so exactly one of them succeeds. The envelope is fixed
-- when scheduling, so that a move which is repeated after a restore sends the same event. Its event index, 2^30, keeps its
-- sequence apart from the aggregate's own versions.
SET LOCAL search_path = countersign, pg_temp;

-- Stores an event that enters the outbox at `deliver_at`, and returns its id. Errors are those of `append`. The time's type is
-- polymorphic, because a timestamptz parameter would give the session's zone to a time without one.
CREATE OR REPLACE FUNCTION schedule(
    deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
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
        IF deliver_at ~* '^\d{4}-\d\d-\d\d[T ]\d\d:[\d:.]+ ?(Z|UTC|[+-][\d:]+)$' AND pg_input_is_valid(deliver_at, 'timestamptz') THEN
            due := deliver_at;
        END IF;
    END IF;
    IF due < '10000-01-01Z' IS NOT TRUE THEN
        PERFORM refuse('deliver_at: must be a time with a zone, such as 2030-01-31T09:00:00Z, before the year 10000');
    ELSIF (SELECT r.requires_sequence FROM outbox_route r WHERE (r.contract_id, r.payload_version) = (contract, version)) THEN
        PERFORM refuse('contract: requires the aggregate''s version as its sequence, so it cannot be scheduled');
    END IF;
    due := greatest(due, clock_timestamp());
    built := build_event(contract, aggregate_id, payload, NULL, 1 << 30, version, event_id, coalesce(occurred_at, due),
                         correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256, NULL);
    IF built.lane IS NULL THEN
        -- The event is not in the outbox yet, so it is not unverified.
        DELETE FROM outbox_delivery WHERE position = built.place;
        PERFORM refuse_unvalidated() FROM outbox_cdc_connector JOIN outbox_gate USING (epoch) WHERE schema_sha256 IS NULL AND NOT allow_unvalidated;
    END IF;
    INSERT INTO outbox_scheduled
    SELECT built.place, due, due, version, built.event_id, contract, r.destination, coalesce(tenant_id, 'system'), r.aggregate_type,
           aggregate_id, built.traceparent, built.tracestate, schema_sha256, built.envelope, built.envelope_sha256
      FROM outbox_route r WHERE (r.contract_id, r.payload_version) = (contract, version);
    -- After the insert, which waits for a concurrent move of the same id.
    IF event_id IS NOT NULL AND EXISTS (SELECT FROM outbox_event e WHERE e.event_id = event_id) THEN
        RAISE EXCEPTION 'the outbox already has an event with this id' USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity';
    END IF;
    RETURN built.event_id;
END $$;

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

-- Returns true if this database will not send the event, once the caller commits. The `|| ''` keeps the planner from
-- scanning the index by aggregate for the tenant.
CREATE OR REPLACE FUNCTION cancel_scheduled(event_id text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    WITH cancelled AS (DELETE FROM outbox_scheduled s WHERE s.event_id = $1 AND s.tenant_scope || '' = coalesce($2, 'system') RETURNING 1)
    SELECT EXISTS (TABLE cancelled)
$$;

-- Moves locked rows to the outbox, in order. A row waits if its aggregate has an earlier one that is not among them, because
-- that one has failed or is being cancelled. `build_event` applies today's rules and route; its envelope is not used.
CREATE OR REPLACE FUNCTION move_scheduled(ids text[]) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    WITH aggregate AS MATERIALIZED (
        SELECT aggregate_id, tenant_scope, aggregate_type, destination, array_agg(event_id) AS own
          FROM unnest(ids) AS id, LATERAL (SELECT * FROM outbox_scheduled WHERE event_id = id OFFSET 0) AS s GROUP BY 1, 2, 3, 4
    ), obstacle AS MATERIALIZED (
        SELECT a.own, o.* FROM aggregate a CROSS JOIN LATERAL (
            SELECT due_at, number, attempt_at FROM outbox_scheduled o
             -- A row comparison and this order fit only the index by aggregate.
             WHERE (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination) >= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND (o.aggregate_id, o.tenant_scope, o.aggregate_type, o.destination) <= (a.aggregate_id, a.tenant_scope, a.aggregate_type, a.destination)
               AND o.aggregate_id = a.aggregate_id AND isfinite(o.attempt_at) AND o.event_id <> ALL (a.own)
             ORDER BY o.tenant_scope, o.aggregate_type, o.destination, o.due_at, o.number LIMIT 1) AS o
    ), deferred AS (
        UPDATE outbox_scheduled s SET attempt_at = greatest(o.attempt_at, statement_timestamp() + interval '0.5 s')
          FROM obstacle o WHERE s.event_id = ANY (o.own) AND ((o.due_at, o.number) < (s.due_at, s.number)) IS TRUE
        RETURNING s.event_id
    )
    SELECT ARRAY(SELECT unnest(ids) EXCEPT TABLE deferred) INTO ids;
    WITH moved AS (
        DELETE FROM outbox_scheduled WHERE event_id = ANY (ids) RETURNING *
    ), stored AS (
        INSERT INTO outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version, vouched, contract_id,
            event_id, partition_key_text, traceparent, tracestate, envelope_sha256, envelope_bytes, wire_format, key_hash, created_by)
        SELECT (built).place, (built).sequence, (built).now, 1 << 30, (built).lane, payload_version, schema_sha256 IS NOT NULL, contract_id,
               event_id, (built).key, traceparent, tracestate, envelope_sha256, envelope_bytes, (built).wire_format, (built).key_hash, created_by
          FROM (SELECT *, build_event(
                    contract_id, aggregate_id,
                    left(convert_from(substring(envelope_bytes FROM position('","payload":'::bytea IN envelope_bytes) + 12), 'UTF8'), -1),
                    number, 1 << 30, payload_version, event_id, NULL, NULL, NULL, NULL, NULL, nullif(tenant_scope, 'system'), schema_sha256, NULL) AS built
                  FROM (TABLE moved ORDER BY due_at, number) AS ordered) AS event
        RETURNING position, lane, octet_length(envelope_bytes) AS bytes
    )
    INSERT INTO outbox_waiting SELECT position >> 16 & 7, lane, bytes, position FROM stored WHERE lane IS NOT NULL;
END $$;

-- When the longest-waiting event became due, and whether it has failed. No row if none is due, or while the outbox is frozen.
CREATE OR REPLACE FUNCTION oldest_due() RETURNS TABLE (due_at timestamptz, failure text) LANGUAGE sql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off
AS $$
    SELECT due_at, failure FROM outbox_scheduled
     WHERE due_at <= statement_timestamp() AND isfinite(attempt_at) AND (SELECT admission = 'OPEN' FROM outbox_gate)
       -- No due row waits longer for its next attempt. This saves an idle copy from scanning its suspended rows.
       AND (SELECT min(attempt_at) FROM outbox_scheduled) <= statement_timestamp() + interval '2 minutes'
     ORDER BY due_at, number LIMIT 1
$$;

-- Why scheduled events are stalled, or null.
CREATE OR REPLACE FUNCTION schedule_stall() RETURNS text LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN failure IS NOT NULL THEN 'a due event cannot enter the outbox, and blocks the later schedules of its aggregate'
                WHEN due_at < statement_timestamp() - interval '2 minutes'
                THEN 'an event is more than two minutes overdue. Relays up to 0.1.3 do not move scheduled events, and an open '
                     'transaction that has cancelled one holds it' END
      FROM oldest_due()
$$;

-- Handles up to 200 due events or 4 MiB, and returns their number, or null if none is due. Needs READ COMMITTED.
CREATE OR REPLACE FUNCTION release_scheduled() RETURNS integer LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off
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
        -- More than 64 subtransactions would slow down other sessions.
        ids := ids[:50];
        FOREACH id IN ARRAY ids LOOP
            BEGIN
                PERFORM move_scheduled(ARRAY[id]);
            EXCEPTION WHEN SQLSTATE 'CS001' OR unique_violation OR data_exception THEN
                GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
                UPDATE outbox_scheduled
                   SET attempt_at = statement_timestamp() + least(greatest((statement_timestamp() - due_at) / 10, '2 s'), '1 minute'),
                       -- The server's own messages may quote a value.
                       failure = CASE SQLSTATE WHEN 'CS001' THEN replace(detail, E'\n', '; ')
                                               WHEN '23505' THEN 'another event with this id was appended' ELSE 'SQLSTATE ' || SQLSTATE END
                 WHERE event_id = id;
            END;
        END LOOP;
    END;
    RETURN cardinality(ids);
END $$;

-- The scheduled events that an erasure covers. There is no index by tenant.
CREATE OR REPLACE FUNCTION erasure_schedules(job outbox_erasure) RETURNS SETOF outbox_scheduled LANGUAGE sql STABLE
AS $$
    SELECT * FROM (SELECT * FROM countersign.outbox_scheduled WHERE aggregate_id = job.aggregate_id
                    UNION ALL
                   SELECT * FROM countersign.outbox_scheduled WHERE job.aggregate_sha256 IS NULL) AS s
     WHERE (aggregate_type = job.aggregate_type) IS NOT FALSE AND (tenant_scope = job.tenant_scope) IS NOT FALSE
$$;
