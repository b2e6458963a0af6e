-- Keeps the audit log append-only and hash-chained, and lets operators read events without their payloads. It also has
-- `numbers`, which decodes the packed lists of positions and offsets in the batch history.
--
-- Entry points, and their callers:
-- - `refuse_change` and `seal_audit`: triggers.
-- - `audit_process`: a starting or reloading `serve`.
-- - `document`: an operator's audited read of a payload.
-- - `head` and `numbers`: every view and function that reads an envelope's header or a batch's lists.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An envelope's header is everything but the payload.
-- - A profile, in the action `use_profile` and the subject 'profile', is the configuration that a process runs with.
SET LOCAL search_path = countersign, pg_temp;

-- Rejects the statement that fired it. As a trigger on UPDATE, DELETE and TRUNCATE, it makes a table append-only.
CREATE OR REPLACE FUNCTION refuse_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% is not allowed on the append-only table %', TG_OP, TG_TABLE_NAME
        USING ERRCODE = 'restrict_violation';
END $$;

-- Numbers an audit row and chains its hash to the previous row (rule C7). Writers are serialized until they commit.
CREATE OR REPLACE FUNCTION seal_audit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    previous record;
BEGIN
    -- This empty table exists only for its lock.
    LOCK TABLE outbox_audit_turn IN EXCLUSIVE MODE;
    SELECT number, seal INTO previous FROM outbox_audit ORDER BY number DESC LIMIT 1;
    new.number := coalesce(previous.number, 0) + 1;
    new.acted_at := clock_timestamp();

    -- The seal hashes a version tag, the previous seal and this row's fields. The seal and each field are preceded by
    -- their length, a null counts as empty, and the time is in microseconds.
    new.seal := sha256(E'countersign.audit.v1\\000'::bytea
        || int4send(coalesce(octet_length(previous.seal), 0)) || coalesce(previous.seal, '')
        || (SELECT string_agg(int4send(octet_length(bytes)) || bytes, '' ORDER BY place)
              FROM unnest(ARRAY[new.number::text, (extract(epoch FROM new.acted_at) * 1000000)::bigint::text,
                                new.operator, new.permission, new.reason_code, new.reason, new.reference, new.approval,
                                new.command_id, new.act, new.subject, new.details])
                   WITH ORDINALITY AS field (value, place)
             CROSS JOIN LATERAL (SELECT convert_to(coalesce(field.value, ''), 'UTF8')) AS encoded (bytes)));
    RETURN new;
END $$;

-- Writes an audit row for a process: `renew_secrets` if it has reloaded its secrets, or `use_profile` with the digest
-- of its configuration in `settings`, unless the last such row has the same digest. Other actions are rejected, because
-- a relay must not be able to forge an approval.
CREATE OR REPLACE FUNCTION audit_process(worker text, action text, settings text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    described text := '{"settings":' || to_json(settings) || '}';
BEGIN
    CASE action
        WHEN 'renew_secrets' THEN
            INSERT INTO outbox_audit (operator, act, subject, details)
            VALUES ('serve:' || worker, action, 'secrets', '{}');
        WHEN 'use_profile' THEN
            INSERT INTO outbox_audit (operator, act, subject, details)
            SELECT 'serve:' || worker, action, 'profile', described
             WHERE described IS DISTINCT FROM (SELECT details FROM outbox_audit WHERE subject = 'profile'
                                                ORDER BY number DESC LIMIT 1);
        ELSE
            RAISE EXCEPTION '% is not an action of a process', action USING ERRCODE = 'invalid_parameter_value';
    END CASE;
END $$;

-- Returns an envelope with an empty payload. A corrupt envelope yields a placeholder, so that its event can still be
-- held, listed and resolved.
--
-- It cuts the bytes instead of parsing the payload, so it depends on the layout that `build_event` (R__01_append.sql)
-- writes: no whitespace between the header's members, and `contentType` and `payload` last, in that order.
CREATE OR REPLACE FUNCTION head(envelope bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    head text;
BEGIN
    -- The header ends at `contentType`. A missing marker or invalid UTF-8 leaves `head` null.
    BEGIN
        head := convert_from(substring(envelope FOR position(',"contentType":'::bytea IN envelope) - 1), 'UTF8')
             || ',"contentType":"application/json","payload":{}}';
    EXCEPTION WHEN data_exception THEN
        NULL;
    END;
    RETURN CASE WHEN head IS JSON OBJECT THEN head
                ELSE '{"envelopeVersion":1,"eventId":"unreadable","contractId":"unreadable.event","payloadVersion":1,'
                  || '"logicalDestination":"unreadable","aggregate":{"type":"unreadable","id":"unreadable",'
                  || '"sequence":1,"eventIndex":0},"occurredAt":"1970-01-01T00:00:00.000Z",'
                  || '"correlationId":"unreadable","contentType":"application/json","payload":{}}' END;
END $$;

-- Decodes a batch's list of positions or offsets. Each number is stored as its difference from the previous one,
-- zigzag-encoded (the sign is the lowest bit), in LEB128: seven bits per byte, lowest first, with the top bit set on
-- all bytes but the last.
CREATE OR REPLACE FUNCTION numbers(list bytea) RETURNS bigint[] LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    result bigint[] := '{}';
    number bigint := 0;
    zigzag bigint := 0; -- the encoded difference that is being read
    shift  integer := 0;
    byte   integer;
BEGIN
    FOR byte_index IN 0..octet_length(list) - 1 LOOP
        byte := get_byte(list, byte_index);
        zigzag := zigzag | ((byte & 127)::bigint << shift);
        shift := shift + 7;

        -- The last byte of a number. Zigzag maps 0, 1, 2, 3, 4 to 0, -1, 1, -2, 2.
        IF byte < 128 THEN
            number := number + ((zigzag >> 1) # -(zigzag & 1));
            result := result || number;
            zigzag := 0;
            shift := 0;
        END IF;
    END LOOP;
    RETURN result;
END $$;

-- Returns an event's envelope with its payload, or null unless this transaction has audited the access. The test of
-- `xmin` accepts only an audit row that this transaction wrote, outside any savepoint.
CREATE OR REPLACE FUNCTION document(event text) RETURNS bytea
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.envelope_bytes FROM outbox_event e
     WHERE e.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;
