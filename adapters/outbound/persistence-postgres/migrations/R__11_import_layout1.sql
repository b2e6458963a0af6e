-- Imports layout 1, and keeps the programs working that still write to its tables.
--
-- Entry points, and their callers:
-- - `number_list` and `layout1_failure_class`: the import in `countersign migrate`.
-- - The other functions: the triggers that the import leaves on the former tables.
--
-- Terms:
-- - Layout 1 is the set of tables that Countersign's prototype had, in a schema of the application's.
-- - An envelope is the JSON document that holds an event's metadata and, as its last member, the payload.
-- - The inbox (`inbox_consumption`) records the events that each consumer has applied, for deduplication.
-- - `refuse` aborts the transaction with SQLSTATE CS001, a rejected event.
SET LOCAL search_path = countersign, pg_temp;

-- Encodes a list of one number for a batch's history row, as `numbers` decodes it: zigzag (the sign becomes the lowest
-- bit), then LEB128 (seven bits per byte, lowest first, with the top bit set on all bytes but the last).
CREATE OR REPLACE FUNCTION number_list(number bigint) RETURNS bytea
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    rest bigint := (number << 1) # (number >> 63);
    list bytea := '';
BEGIN
    WHILE rest > 127 LOOP
        list := list || set_byte(E'\\x00', 0, (rest & 127 | 128)::integer);
        rest := rest >> 7;
    END LOOP;
    RETURN list || set_byte(E'\\x00', 0, rest::integer);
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
    marker  constant text := ',"contentType":"application/json","payload":';
    document text := convert_from(new.envelope_bytes, 'UTF8');
BEGIN
    -- The payload is the text between the marker and the closing brace. The last argument says that it was validated,
    -- and is null unless the writer used the published schema.
    PERFORM append(
        new.contract_id, new.aggregate_id, left(substr(document, strpos(document, marker) + length(marker)), -1),
        new.aggregate_sequence, new.aggregate_event_index, new.payload_version, new.event_id,
        new.occurred_at AT TIME ZONE 'UTC', new.correlation_id, new.causation_id, new.traceparent, new.tracestate,
        nullif(new.tenant_scope, 'system'),
        (SELECT c.schema_sha256 FROM outbox_contract c
          WHERE c.contract_id = new.contract_id AND c.payload_version = new.payload_version
            AND c.schema_sha256 = encode(new.payload_schema_hash, 'hex')));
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
