-- Wraps the functions that applications call, for frameworks that do not notice when COMMIT answers ROLLBACK, as it
-- does in an aborted transaction. A wrapper returns an error instead of raising it, so that the transaction is not
-- aborted, and makes COMMIT itself fail. Both happen in one statement, so no COMMIT can come between them. Each call is
-- a subtransaction.
--
-- Entry points, and their callers:
-- - `try_append`, `try_append_many`, `try_receive`, `try_schedule`, `try_schedule_by_key`, `try_cancel_scheduled` and
--   `try_cancel_by_key`: the client libraries, in place of the function of the same name without the prefix.
--
-- Arguments are text, so that a failed cast is caught too. The result is one of:
-- - `{"value": …}`: the wrapped function's result, always as a JSON string. A boolean is "true" or "false".
-- - `{"error": {"code", "message", "detail", "hint", "constraint"}}`: `code` is the SQLSTATE. The last three members
--   are omitted if they are empty. `constraint` names the violated constraint (the variable `broken`).
--
-- WHEN OTHERS does not catch query_canceled, so a cancelled statement or a statement timeout is still raised.
--
-- CS001 is the SQLSTATE of a rejected event, with the reasons in DETAIL. `refuse(reason)` does nothing but raise it.
SET LOCAL search_path = countersign, pg_temp;

-- Makes the caller's COMMIT fail, without aborting the transaction now, and returns the given error as JSON.
-- It declares a holdable cursor over `refuse`. COMMIT runs the query of such a cursor, and so raises CS001, whatever
-- the original code was. Rolling back to an earlier savepoint closes the cursor, and lets the transaction commit.
CREATE OR REPLACE FUNCTION fail_commit(code text, message text, detail text, hint text, constraint_name text)
    RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    EXECUTE format('DECLARE %I CURSOR WITH HOLD FOR SELECT countersign.refuse(%L)', 'countersign ' || gen_random_uuid(),
                   CASE code WHEN 'CS001' THEN detail ELSE message END);
    RETURN json_strip_nulls(json_build_object('error', json_build_object('code', code, 'message', message,
        'detail', nullif(detail, ''), 'hint', nullif(hint, ''), 'constraint', nullif(constraint_name, ''))));
END $$;

-- Appends an event to the outbox. The value is its id.
CREATE OR REPLACE FUNCTION try_append(
    contract text, aggregate_id text, payload text, sequence text, event_index text, version text,
    event_id text, occurred_at text, correlation_id text, causation_id text,
    traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', append(
        contract, aggregate_id, payload, sequence::bigint, event_index::integer, version::integer, event_id,
        occurred_at::timestamptz, correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256));
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Appends a JSON array of events. The value is their ids, separated by commas, which an id cannot contain.
CREATE OR REPLACE FUNCTION try_append_many(events text) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', array_to_string(append_many(events::json), ','));
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Records an event in a consumer's inbox. `content` is in base64. The value is "true" if the caller must apply the
-- event, and "false" for a duplicate.
CREATE OR REPLACE FUNCTION try_receive(
    consumer text, event_id text, content text, tenant_id text, written_at text, retention text
) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', receive_in_transaction(
        consumer, event_id, decode(content, 'base64'), tenant_id, written_at::timestamptz, retention::interval)::text);
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Schedules an event to enter the outbox at `deliver_at`. The value is its id.
CREATE OR REPLACE FUNCTION try_schedule(
    deliver_at text, contract text, aggregate_id text, payload text, version text, event_id text, occurred_at text,
    correlation_id text, causation_id text, traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', schedule(
        deliver_at, contract, aggregate_id, payload, version::integer, event_id, occurred_at::timestamptz,
        correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256));
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Cancels a scheduled event. The value says whether it was still scheduled.
CREATE OR REPLACE FUNCTION try_cancel_scheduled(event_id text, tenant_id text) RETURNS json
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', cancel_scheduled(event_id, tenant_id)::text);
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Schedules an event in place of the pending event of `key`. The value is the new event's id.
CREATE OR REPLACE FUNCTION try_schedule_by_key(
    key text, deliver_at text, contract text, aggregate_id text, payload text, version text, occurred_at text,
    correlation_id text, causation_id text, traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', schedule_by_key(
        key, deliver_at, contract, aggregate_id, payload, version::integer, occurred_at::timestamptz,
        correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256));
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

-- Cancels the pending event of `key`. The value says whether there was one.
CREATE OR REPLACE FUNCTION try_cancel_by_key(key text, tenant_id text) RETURNS json
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', cancel_by_key(key, tenant_id)::text);
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;
