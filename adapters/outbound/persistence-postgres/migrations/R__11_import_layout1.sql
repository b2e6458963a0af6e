-- Imports layout 1, and keeps the programs working that still write to its tables.
--
-- Entry points, and their callers:
-- - `number_list` and `layout1_failure_class`: the import in `countersign migrate`.
-- - The other functions: the triggers that the import leaves on the former tables.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - Layout 1 is the set of tables that Countersign's prototype had, in a schema of the application's.
-- - An envelope's last member is the payload.
-- - The inbox (`inbox_consumption`) records the events that each consumer has applied, for deduplication.
SET LOCAL search_path = countersign, pg_temp;

-- Encodes a list of one number for a batch's history row, as `numbers` decodes it: zigzag (the sign becomes the lowest
-- bit), then LEB128 (seven bits per byte, lowest first, with the top bit set on all bytes but the last).
CREATE OR REPLACE FUNCTION number_list(number bigint) RETURNS bytea
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    -- The zigzag form of the number. `#` is XOR.
    unwritten bigint := (number << 1) # (number >> 63);
    encoded   bytea := '';
BEGIN
    -- `set_byte` on a single zero byte turns an integer into one byte.
    WHILE unwritten > 127 LOOP
        encoded := encoded || set_byte(E'\\x00', 0, (unwritten & 127 | 128)::integer);
        unwritten := unwritten >> 7;
    END LOOP;
    RETURN encoded || set_byte(E'\\x00', 0, unwritten::integer);
END $$;

-- Returns the current name of one of layout 1's failure classes. Classes without an equivalent become the catch-all.
CREATE OR REPLACE FUNCTION layout1_failure_class(class text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN class IN ('INVALID_CONTRACT', 'INVALID_PAYLOAD', 'RECORD_INTEGRITY', 'RECORD_TOO_LARGE',
                               'DESTINATION_MISSING', 'DESTINATION_MISMATCH', 'UNAUTHORIZED', 'AUTHENTICATION_FAILED',
                               'TLS_FAILED', 'EVIDENCE_REFUSED', 'BROKER_UNAVAILABLE', 'DEADLINE_EXCEEDED',
                               'CLIENT_CLOSED')
                THEN class
                WHEN class IS NOT NULL THEN 'UNKNOWN_PROVIDER_FAILURE' END
$$;

-- Rejects the statement that fired it, which stops layout 1's relay, retention and operator actions.
CREATE OR REPLACE FUNCTION layout1_refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% on %.% is not allowed: this outbox was imported into schema countersign',
        TG_OP, TG_TABLE_SCHEMA, TG_TABLE_NAME
        USING ERRCODE = 'restrict_violation', HINT = 'Stop the old relay and run the current `countersign serve`.';
END $$;

-- Appends, at commit, an event that a program inserted into layout 1. Both layouts build the same envelope.
CREATE OR REPLACE FUNCTION layout1_forward_event() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    marker       CONSTANT text := ',"contentType":"application/json","payload":';
    document     text := convert_from(new.envelope_bytes, 'UTF8');
    -- The text between the marker and the envelope's closing brace.
    payload_text text := left(substr(document, strpos(document, marker) + length(marker)), -1);
BEGIN
    PERFORM append(
        contract => new.contract_id, aggregate_id => new.aggregate_id, payload => payload_text,
        sequence => new.aggregate_sequence, event_index => new.aggregate_event_index, version => new.payload_version,
        event_id => new.event_id, occurred_at => new.occurred_at AT TIME ZONE 'UTC',
        correlation_id => new.correlation_id, causation_id => new.causation_id,
        traceparent => new.traceparent, tracestate => new.tracestate,
        -- Layout 1 stores `system` for an event without a tenant.
        tenant_id => nullif(new.tenant_scope, 'system'),
        -- This says that the payload was validated, and is null unless the writer used the published schema.
        schema_sha256 => (SELECT c.schema_sha256 FROM outbox_contract c
                           WHERE c.contract_id = new.contract_id AND c.payload_version = new.payload_version
                             AND c.schema_sha256 = encode(new.payload_schema_hash, 'hex')));

    -- `append` has built the envelope again, and it must be the one that the program wrote.
    IF NOT EXISTS (SELECT FROM outbox_event e
                    WHERE e.event_id = new.event_id AND e.envelope_sha256 = new.envelope_sha256) THEN
        PERFORM refuse(
            'envelope_bytes: differs from the envelope that the row''s columns and its published contract produce');
    END IF;
    RETURN NULL;
END $$;

-- Records what a consumer applies through layout 1 in the current inbox, so that no event is applied once through each.
CREATE OR REPLACE FUNCTION layout1_forward_consumption() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, applied_at)
    VALUES (new.consumer_id, new.effect_generation, new.tenant_scope, new.event_id, new.document_sha256, new.applied_at)
        ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'consumer % has already applied event % through schema countersign',
            new.consumer_id, new.event_id
            USING ERRCODE = 'unique_violation', HINT = 'Stop the old version of this consumer.';
    END IF;
    RETURN NULL;
END $$;
