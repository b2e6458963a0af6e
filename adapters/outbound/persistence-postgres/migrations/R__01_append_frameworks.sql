-- Wraps `append`, `schedule` and `receive` for frameworks that do not notice when COMMIT answers ROLLBACK, as it does
-- in an aborted transaction. These functions return an error instead of raising it, and make COMMIT itself fail. Both
-- happen in one statement, so no COMMIT can come between them. Each call is a subtransaction.
--
-- The result is `{"value": …}` or `{"error": {"code", "message", "detail", "hint", "constraint"}}`. Arguments are text,
-- so that a failed cast is caught too.
--
-- Entry points, and their callers:
-- - Each `try_` function: the client libraries, in place of the function of the same name without the prefix.
SET LOCAL search_path = countersign, pg_temp;

-- COMMIT runs the query of a holdable cursor. Rolling back to an earlier savepoint closes the cursor.
CREATE OR REPLACE FUNCTION fail_commit(code text, message text, detail text, hint text, constraint_name text)
    RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    EXECUTE format('DECLARE %I CURSOR WITH HOLD FOR SELECT countersign.refuse(%L)', 'countersign ' || gen_random_uuid(),
                   CASE code WHEN 'CS001' THEN detail ELSE message END);
    RETURN json_strip_nulls(json_build_object('error', json_build_object('code', code, 'message', message,
        'detail', nullif(detail, ''), 'hint', nullif(hint, ''), 'constraint', nullif(constraint_name, ''))));
END $$;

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

-- The value is the ids, separated by commas.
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

-- `content` is in base64.
CREATE OR REPLACE FUNCTION try_receive(
    consumer text, event_id text, content text, tenant_id text, written_at text, retention text
) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    detail text;
    hint   text;
    broken text;
BEGIN
    RETURN json_build_object('value', receive(
        consumer, event_id, decode(content, 'base64'), tenant_id, written_at::timestamptz, retention::interval)::text);
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT, broken = CONSTRAINT_NAME;
    RETURN fail_commit(SQLSTATE, SQLERRM, detail, hint, broken);
END $$;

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
