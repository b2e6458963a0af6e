-- Validates an event, builds its envelope and stores it, in the application's own transaction.
--
-- Entry points, and their callers:
-- - `append` and `check_contracts`: applications, directly or through a client library. Start at `append`, which
--   locks the aggregate (R__01_append_locks.sql) and inserts the row that `build_event` computes.
-- - `published_schemas`: a client library that checks a consumer's handlers.
-- - `refuse`: a client library that has rejected an event itself.
-- - `build_event`, `build_event_row` and `store_events`: the files for batches, scheduling and adopted tables.
-- - `partition_of_event`: the functions that move a stored event to another lane.
--
-- An append goes through these steps:
-- 1. It draws the event's position, which is its number in the outbox. Positions have gaps, and can commit out of
--    order. `nextval` holds a lock until the transaction ends: the sequence lock. A change to the rules waits for it.
-- 2. It reads the route (`outbox_route`): the one row with all the rules for a version of a contract, which is an event
--    type with a schema. A route is not `open` while an operator has frozen appends, or has retired the version.
-- 3. It validates the arguments, and builds the envelope: the JSON document that holds the payload and its metadata.
-- 4. It hashes the aggregate (the entity that the event is about) into an ordering key, and that into a lane: the queue
--    of one partition of the topic that the contract's destination names. The relay sends a lane's events by position.
-- 5. It stores the event in `outbox_event`, and queues it in `outbox_waiting`. If another system, such as a CDC
--    connector, publishes the outbox instead of the relay, the event has a null lane and is not queued.
--
-- Our SQLSTATEs are CS001 (the event is rejected, with the reasons in DETAIL) and CS002 (appends are frozen). A rule
-- number, such as L1, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Computes Kafka's `positive(murmur2(key))` for a key of any length. The padding completes the last four-byte word.
CREATE OR REPLACE FUNCTION murmur2(key bytea) RETURNS integer LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    bytes  bytea := key || E'\\x000000'::bytea;
    length integer := octet_length(key);
    hash   bigint := 2538058380 # length; -- the seed 0x9747b28c
    word   bigint;
BEGIN
    -- `#` is XOR. 1540483477 is the multiplier 0x5bd1e995, and `& 4294967295` keeps 32 bits. They are literals because
    -- a variable would cost time on every append.
    FOR start IN 0..length - 1 BY 4 LOOP
        -- The next four bytes, little-endian.
        word := get_byte(bytes, start) + get_byte(bytes, start + 1) * 256 + get_byte(bytes, start + 2) * 65536
              + get_byte(bytes, start + 3) * 16777216::bigint;
        IF start + 4 <= length THEN
            word := (word * 1540483477) & 4294967295;
            hash := ((hash * 1540483477) # ((word # (word >> 24)) * 1540483477)) & 4294967295;
        ELSE
            -- The last one to three bytes.
            hash := ((hash # word) * 1540483477) & 4294967295;
        END IF;
    END LOOP;

    -- The final mix. Kafka then drops the sign bit.
    hash := ((hash # (hash >> 13)) * 1540483477) & 4294967295;
    RETURN (hash # (hash >> 15)) & 2147483647;
END $$;

-- Returns the partition that Kafka's default partitioner chooses for a key of hexadecimal digits (rule L1).
CREATE OR REPLACE FUNCTION partition_of(key text, partitions integer) RETURNS integer
    LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE
    RETURN murmur2(key::bytea) % partitions;

-- Hashes a record key with the partitioner `crc32` or `fnv1a`, for `outbox_event.key_hash`. The result is an unsigned
-- number, stored in a signed integer. It is null for a null partitioner, which stands for murmur2.
CREATE OR REPLACE FUNCTION partitioner_hash(partitioner text, key bytea) RETURNS integer
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    -- The CRC-32 remainders of the sixteen four-bit values.
    remainders CONSTANT bigint[] :=
        '[0:15]={0,498536548,997073096,651767980,1994146192,1802195444,1303535960,1342533948,'
        '3988292384,4027552580,3604390888,3412177804,2607071920,2262029012,2685067896,3183342108}';
    hash bigint;
BEGIN
    IF partitioner = 'crc32' THEN
        -- Start with all 32 bits set, take each byte in two steps of four bits, and invert the result.
        hash := 4294967295;
        FOR place IN 0..octet_length(key) - 1 LOOP
            hash := hash # get_byte(key, place);
            hash := (hash >> 4) # remainders[hash & 15];
            hash := (hash >> 4) # remainders[hash & 15];
        END LOOP;
        RETURN (~hash)::bit(32)::integer;
    END IF;

    -- 32-bit FNV-1a, with its offset basis and prime.
    hash := 2166136261;
    FOR place IN 0..octet_length(key) - 1 LOOP
        hash := (hash # get_byte(key, place)) * 16777619 & 4294967295;
    END LOOP;

    -- Sarama, the Go client with this partitioner, takes the absolute value of the signed hash. 4294967296 is 2^32.
    RETURN least(hash, 4294967296 - hash)::bit(32)::integer;
END $$;

-- Returns the partition of a stored event: from its `key_hash`, read as unsigned, or from its `partition_key_text`
-- if the hash is null.
CREATE OR REPLACE FUNCTION partition_of_event(key text, key_hash integer, partitions integer) RETURNS integer
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN coalesce(((key_hash::bigint & 4294967295) % partitions)::integer, partition_of(key, partitions));

-- Returns the text that places and orders an event of the `record` format, whose payload describes a whole Kafka
-- record: its key, or its aggregate id if the key is null.
CREATE OR REPLACE FUNCTION record_key(payload text, aggregate_id text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE
AS $$
DECLARE
    key json := payload::json -> 'key';
BEGIN
    IF json_typeof(key) NOT IN ('string', 'null') THEN
        RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001',
            DETAIL = 'payload: /key must be a string or null, because this destination has the record format';
    END IF;
    RETURN coalesce(key #>> '{}', aggregate_id);
END $$;

-- Validates an event, correlation, causation or tenant id. The length is checked separately because a bounded
-- repetition makes the regular expression much slower.
CREATE OR REPLACE FUNCTION is_token(value text, maximum integer) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= maximum AND value ~ '^[A-Za-z0-9][A-Za-z0-9._:-]*$' COLLATE "C";

-- Returns a valid correlation or causation id unchanged. Any other becomes PREFIX-HASH: its first 64 characters with
-- the invalid ones replaced and leading punctuation removed, and 16 digits of its hash.
CREATE OR REPLACE FUNCTION normalize_request_id(value text) RETURNS text LANGUAGE sql STABLE STRICT PARALLEL SAFE
    RETURN CASE WHEN is_token(value, 128) THEN value ELSE
        ltrim(regexp_replace(left(value, 64) COLLATE "C", '[^A-Za-z0-9._:-]', '_', 'g') || '-', '._:-')
        || left(encode(sha256(convert_to(value, 'UTF8')), 'hex'), 16) END;

-- Accepts NFC text of visible characters separated by single spaces, so that ids that look equal are equal.
CREATE OR REPLACE FUNCTION is_visible_text(value text) RETURNS boolean
    LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE
AS $$
BEGIN
    -- The pattern finds a leading, double or trailing space. Its class has the control characters, the other kinds of
    -- space, and the characters that have no glyph, such as joiners, direction marks and variation selectors.
    RETURN octet_length(value) BETWEEN 1 AND 256 AND value IS NFC NORMALIZED AND value !~ (
        E'^ |  | $|[\\x01-\\x1f\\x7f-\\xa0\\xad\\u034f\\u0600-\\u0605\\u061c\\u06dd\\u070f\\u0890\\u0891\\u08e2'
        '\\u115f\\u1160\\u1680\\u17b4\\u17b5\\u180b-\\u180f\\u2000-\\u200f\\u2028-\\u202f\\u205f-\\u206f\\u2800'
        '\\u3000\\u3164\\ufe00-\\ufe0f\\ufeff\\uffa0\\ufff0-\\ufffb\\U000110bd\\U000110cd\\U00013430-\\U0001343f'
        '\\U0001bca0-\\U0001bca3\\U0001d173-\\U0001d17a\\U000e0000-\\U000e0fff]') COLLATE "C";
END $$;

-- `is_visible_text` with an inlined fast path for ASCII.
CREATE OR REPLACE FUNCTION is_visible(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 256 AND value ~ '^[!-~]+( [!-~]+)*$' COLLATE "C" OR is_visible_text(value);

-- Returns why a payload is not acceptable JSON, or null if it is. PostgreSQL's parser is recursive, and raises an error
-- when its stack ends.
CREATE OR REPLACE FUNCTION payload_finding(payload text) RETURNS text LANGUAGE plpgsql STABLE
AS $$
BEGIN
    IF payload IS JSON OBJECT WITH UNIQUE KEYS THEN
        RETURN NULL;
    END IF;
    RETURN 'payload: must be a well-formed JSON object without duplicate keys, NUL characters or unpaired surrogates';
EXCEPTION WHEN statement_too_complex THEN
    RETURN 'payload: is nested too deeply; use at most 64 levels of objects and arrays';
END $$;

-- Lists every reason why `append` rejected an event, naming the field and its limit but never the value (rule A4). Keep
-- the conditions in step with `build_event`.
CREATE OR REPLACE FUNCTION findings(
    contract text, version integer, aggregate_id text, payload text, sequence bigint, event_index integer,
    event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
    traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS text[] LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT array_agg(finding)
    -- One row to join to, so that an unknown contract has findings too.
    FROM (SELECT) AS one
    LEFT JOIN outbox_contract c ON c.contract_id = contract AND c.payload_version = version
    LEFT JOIN outbox_destination d ON d.destination = c.destination
    LEFT JOIN outbox_route r ON r.contract_id = contract AND r.payload_version = version
    -- An oversized payload is not parsed. An unknown contract has no limit, so 1 MiB stands in. `OFFSET 0` keeps the
    -- subquery apart, so that the payload is parsed once, and only after the size test.
    LEFT JOIN LATERAL (SELECT payload_finding(payload) AS malformed
                        WHERE (octet_length(payload) > coalesce(d.maximum_payload_bytes, 1048576)) IS NOT TRUE
                       OFFSET 0) AS parsed ON true
    -- Each row is a condition and its message. A null condition, as for an absent argument, is no finding.
    CROSS JOIN LATERAL (VALUES
        (c.contract_id IS NULL AND NOT EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'contract: not published in this database'),
        (c.contract_id IS NULL AND EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'version: not published in this database'),
        (r.retired_reason IS NOT NULL, 'version: retired by an operator: ' || r.retired_reason),
        (NOT is_visible(aggregate_id) IS TRUE,
            'aggregate_id: must be 1 to 256 bytes of visible characters, normalized (NFC), '
            'with single spaces between them'),
        (malformed IS NOT NULL, malformed),
        (octet_length(payload) > d.maximum_payload_bytes,
            format('payload: must be at most %s bytes for this destination', d.maximum_payload_bytes)),
        -- The limit is 2^53 - 1, up to which a JSON reader with doubles keeps integers exact.
        (sequence NOT BETWEEN 0 AND 9007199254740991, 'sequence: must be between 0 and 9007199254740991'),
        (sequence IS NULL AND r.requires_sequence,
            'sequence: missing; this contract requires the aggregate''s version'),
        (event_index >= 0 IS NOT TRUE, 'event_index: must be 0 or more'),
        (NOT is_token(event_id, 96),
            'event_id: must be 1 to 96 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        -- Without a route, it is unknown whether these two ids would be normalized.
        (NOT is_token(correlation_id, 128) AND NOT r.normalizes_request_ids,
            'correlation_id: must be 1 to 128 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        (NOT is_token(causation_id, 128) AND NOT r.normalizes_request_ids,
            'causation_id: must be 1 to 128 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        (NOT is_token(tenant_id, 96) OR lower(tenant_id) = 'system',
            'tenant_id: must be 1 to 96 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit, '
            'and not "system"'),
        (tenant_id IS NULL AND d.tenants = 'required',
            'tenant_id: missing; this outbox requires a tenant on every event'),
        (tenant_id IS NOT NULL AND d.tenants = 'forbidden', 'tenant_id: not allowed; this outbox forbids tenants'),
        (occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z',
            'occurred_at: the year must be between 1 and 9999'),
        (findings.schema_sha256 IS NULL AND r.requires_validation,
            'schema_sha256: missing; this destination accepts only validated payloads, '
            'so append through a client library'),
        (findings.schema_sha256 <> c.schema_sha256 AND findings.schema_sha256 IS DISTINCT FROM r.schema_json_sha256,
            'schema_sha256: does not match the published schema')
    ) AS checked (wrong, finding)
    WHERE wrong
$$;

-- Lists the contract versions that `append` would reject whatever the event, one per line, for an application to check
-- at start-up. `schemas` maps names such as `shop.order.placed.v1` to a schema's hash, or to null. A retired version is
-- not listed if the caller has a later one, so that a leftover file cannot keep an application from restarting.
CREATE OR REPLACE FUNCTION check_contracts(schemas json) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(string_agg(key || ': ' || finding, E'\n' ORDER BY key COLLATE "C"), '')
      FROM (SELECT key, CASE
                WHEN contract_id IS NULL THEN 'not published in this database; run `countersign contracts publish`'
                WHEN value <> schema_sha256 AND value IS DISTINCT FROM schema_json_sha256
                    THEN 'does not match the published schema; revert the file and put the change in a new version'
                WHEN retired_reason IS NOT NULL
                     AND payload_version = max(payload_version) OVER (PARTITION BY contract_id)
                    THEN 'retired by an operator; remove it from the application, '
                         'or run `countersign contracts unretire`'
                END AS finding
              FROM json_each_text(schemas)
              LEFT JOIN outbox_route ON contract_id || '.v' || payload_version = key) AS checked
$$;

-- Returns a JSON object for a consumer to check its handlers against at start-up. It has a member for each published
-- contract version, such as `shop.order.placed.v1`. The value is its schema if the JSON array `contracts` has the
-- contract's id, and otherwise null.
CREATE OR REPLACE FUNCTION published_schemas(contracts json) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(json_object_agg(contract_id || '.v' || payload_version,
                                    CASE WHEN contracts::jsonb ? contract_id THEN schema::json END)::text, '{}')
      FROM outbox_contract
$$;

-- Validates an event, draws its position and computes its row, for `append` and `append_many` to insert. It runs with
-- their privileges and search path. Changing the results needs a numbered migration that drops the function. It is one
-- long function because every further call, statement or variable would cost time on each append.
--
-- `known` is the route as the caller has read it under the sequence lock, or null. The results are:
-- - `place`: the position. `now`: the time of the append.
-- - `key`: the ordering key. The events that share it are delivered in order.
-- - `key_hash`: the hash of the Kafka record's key, or null if that key is the ordering key.
-- - `wire_format`: the format in which the relay sends the event, or null for a plain envelope.
-- - `sequence`: the aggregate's version, by default the position. With `event_index`, it must be unique for the
--   ordering key (the constraint `outbox_event_order`).
-- - `event_id`, which is generated if it is null, and the two trace headers, which are normalized.
CREATE OR REPLACE FUNCTION build_event(
    contract text, aggregate_id text, payload text, INOUT sequence bigint, event_index integer, version integer,
    INOUT event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
    INOUT traceparent text, INOUT tracestate text, tenant_id text, schema_sha256 text, known countersign.outbox_route,
    OUT place bigint, OUT now timestamptz, OUT lane integer, OUT key text, OUT key_hash integer,
    OUT wire_format text, OUT envelope bytea, OUT envelope_sha256 bytea
) LANGUAGE plpgsql
AS $$
DECLARE
    has_invalid_option boolean;
    tenant_key_prefix  bytea; -- the start of the ordering key's input, or null without a tenant
    optional_members   text;  -- the envelope's causation id and tenant id
    sent_key           bytea; -- the Kafka record's key, if it is not the ordering key
    reasons            text;
BEGIN
    -- Step 1: draw the position. It comes first, so that the sequence lock keeps the route from changing afterwards.
    place := nextval('countersign.outbox_position');
    now := clock_timestamp();

    -- Step 2: read the route.
    -- READ COMMITTED sees the current route. An older snapshot may not, so it locks the row and gets a serialization
    -- failure if the route has changed.
    IF known.open THEN
        NULL; -- The caller has supplied the route.
    ELSIF current_setting('transaction_isolation') = 'read committed' THEN
        known := r FROM countersign.outbox_route r WHERE contract_id = contract AND payload_version = version;
    ELSE
        known := r FROM countersign.outbox_route r WHERE contract_id = contract AND payload_version = version FOR SHARE;
    END IF;

    -- Step 3: validate, beginning with the optional arguments.
    -- Every operator of a statement that runs is initialized once per transaction, which costs more than evaluating it.
    -- Optional arguments therefore have their own branches. An absent argument or unknown contract yields null.
    IF num_nonnulls(correlation_id, causation_id, tenant_id, occurred_at, traceparent, tracestate) > 0 THEN
        IF traceparent IS NOT NULL OR tracestate IS NOT NULL THEN
            traceparent := countersign.normalize_traceparent(traceparent);
            tracestate := CASE WHEN traceparent IS NOT NULL THEN countersign.normalize_tracestate(tracestate) END;
        END IF;

        IF correlation_id IS NOT NULL OR causation_id IS NOT NULL OR occurred_at IS NOT NULL THEN
            has_invalid_option := NOT countersign.is_token(correlation_id, 128)
                OR NOT countersign.is_token(causation_id, 128)
                OR occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z';
            IF has_invalid_option AND known.normalizes_request_ids THEN
                correlation_id := countersign.normalize_request_id(correlation_id);
                causation_id := countersign.normalize_request_id(causation_id);
                has_invalid_option := occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z';
            END IF;
            optional_members := '","causationId":"' || causation_id;
        END IF;

        IF tenant_id IS NOT NULL THEN
            IF countersign.is_token(tenant_id, 96) AND lower(tenant_id) <> 'system' THEN
                tenant_key_prefix := E'ca-skeleton.messaging.partition-key.v1\\000'::bytea
                    || int4send(octet_length(tenant_id)) || convert_to(tenant_id, 'UTF8');
                optional_members := concat(optional_members, '","tenantId":"', tenant_id);
            ELSE
                has_invalid_option := true;
            END IF;
        END IF;
    END IF;

    -- One condition accepts a valid event. Only a rejected one pays for `findings`, which lists the reasons.
    IF (known.open AND has_invalid_option IS NOT TRUE AND countersign.is_visible(aggregate_id)
        AND known.tenants <> CASE WHEN tenant_id IS NULL THEN 'required' ELSE 'forbidden' END
        -- The size comes first. A short payload cannot exhaust the parser's stack, and saves the exception block.
        AND CASE WHEN octet_length(payload) <= least(known.maximum_payload_bytes, 4096)
                 THEN payload IS JSON OBJECT WITH UNIQUE KEYS
                 WHEN octet_length(payload) <= known.maximum_payload_bytes
                 THEN countersign.payload_finding(payload) IS NULL END
        AND coalesce(sequence >> 53 = 0, NOT known.requires_sequence) -- 0 to 9007199254740991
        AND event_index >= 0
        AND countersign.is_token(event_id, 96) IS NOT FALSE
        AND (schema_sha256 IS NULL AND NOT known.requires_validation
             OR schema_sha256 = known.schema_json_sha256 OR schema_sha256 = known.schema_sha256)
    ) IS NOT TRUE THEN
        IF NOT known.open AND known.retired_reason IS NULL THEN
            RAISE EXCEPTION 'appends are frozen' USING ERRCODE = 'CS002',
                HINT = 'An operator has frozen the outbox. Retry after `countersign outbox unfreeze`.';
        END IF;

        reasons := array_to_string(countersign.findings(
            contract, version, aggregate_id, payload, sequence, event_index, event_id, occurred_at,
            correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256), E'\n');

        -- Programs match the DETAIL, so advice goes in the HINT.
        IF known.contract_id IS NULL THEN
            RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = reasons,
                HINT = 'Check the name and version with `countersign contracts list`, '
                       'and run `countersign contracts publish`.';
        ELSIF strpos(reasons, 'schema_sha256: does not match') > 0 THEN
            RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = reasons,
                HINT = 'The schema''s file differs from the published one. Revert it, put the change in a new version, '
                       'and run `countersign contracts publish`.';
        END IF;
        RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = reasons;
    END IF;

    -- A generated id is a UUID of version 7 (RFC 9562), which keeps new ids adjacent in the index: twelve digits of
    -- Unix milliseconds with a hyphen after the eighth, the version, and what follows the version in a random UUID.
    IF event_id IS NULL THEN
        event_id := format('%s-7%s',
            overlay(lpad(to_hex((date_part('epoch', now) * 1000)::bigint), 12, '0') PLACING '-' FROM 9 FOR 0),
            substr(gen_random_uuid()::text, 16));
    -- The event index 2^30 is reserved for scheduled events, whose own table has a unique id.
    ELSIF event_index <> 1 << 30 THEN
        IF countersign.is_scheduled(event_id) THEN
            RAISE EXCEPTION 'an event with this id is scheduled'
                USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity',
                HINT = 'Cancel the scheduled event first, or append with another id.';
        END IF;
    END IF;

    -- The ordering key is a hash of the tenant ('system' without one), destination, aggregate type and aggregate id,
    -- each preceded by its length. `key_part` holds the middle two. Changing the prefix would change every key.
    key := encode(sha256(
        coalesce(tenant_key_prefix, E'ca-skeleton.messaging.partition-key.v1\\000\\000\\000\\000\\006system')
        || known.key_part || int4send(octet_length(aggregate_id)) || convert_to(aggregate_id, 'UTF8')), 'hex');

    -- Build the envelope. `optional_members` continues the correlation id's string, as in
    -- `","causationId":"c-1","tenantId":"acme`. `format` renders null as an empty string, which omits those members.
    envelope := convert_to(format('{"envelopeVersion":1,"eventId":"%s","contractId":"%s","payloadVersion":%s,'
        '"logicalDestination":"%s","aggregate":{"type":"%s","id":"%s","sequence":%s,"eventIndex":%s},'
        '"occurredAt":"%s","correlationId":"%s%s","contentType":"application/json","payload":%s}',
        event_id, contract, version, known.destination, known.aggregate_type,
        replace(replace(aggregate_id, E'\\', E'\\\\'), '"', E'\\"'), coalesce(sequence, place), event_index,
        to_char(coalesce(occurred_at, now) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'),
        coalesce(correlation_id, event_id), optional_members, payload), 'UTF8');

    -- Step 4: choose the lane, which is `first_lane` plus the partition. `first_lane` is null if the relay is not the
    -- publisher, and `key_source` is null if records are keyed by the ordering key.
    IF known.first_lane IS NOT NULL AND known.key_source IS NULL THEN
        -- `partition_of`, specialized for 64 characters to speed up appends. Reversing the key lets its little-endian
        -- words be read as bit strings. An array is cheaper than a range loop, whose three expressions would be
        -- initialized in every transaction.
        DECLARE
            words bit varying := ('x' || encode(reverse(key)::bytea, 'hex'))::bit varying;
            hash  bigint := 2538058444; -- the seed 0x9747b28c, and 64 bytes of key
            start integer;
            word  bigint;
        BEGIN
            -- The first bit of each of the sixteen 32-bit words, from the last word back. The constants are those of
            -- `murmur2`.
            FOREACH start IN ARRAY '{481,449,417,385,353,321,289,257,225,193,161,129,97,65,33,1}'::integer[] LOOP
                word := substring(words, start, 32)::bigint * 1540483477 & 4294967295;
                hash := (hash * 1540483477 # (word # (word >> 24)) * 1540483477) & 4294967295;
            END LOOP;
            hash := (hash # (hash >> 13)) * 1540483477 & 4294967295;
            lane := known.first_lane + ((hash # (hash >> 15)) & 2147483647) % known.partitions;
        END;
    ELSE
        IF known.first_lane IS NULL THEN
            PERFORM countersign.mark_unverified(place, now, contract, known.destination, tenant_id, aggregate_id);
        END IF;

        IF known.key_source IS NOT NULL THEN
            -- The record has a key of its own, which replaces the aggregate in both the lane and the ordering key.
            sent_key := convert_to(CASE known.key_source
                                        WHEN 'record' THEN countersign.record_key(payload, aggregate_id)
                                        ELSE aggregate_id END, 'UTF8');
            key_hash := coalesce(countersign.partitioner_hash(known.partitioner, sent_key),
                                 countersign.murmur2(sent_key));
            -- Aggregates that share a record key share an ordering key, but not their sequences. Mixing the aggregate's
            -- hash into the stored sequence keeps the constraint `outbox_event_order` unique per aggregate. The
            -- envelope has the real sequence.
            sequence := sequence # ('x' || left(key, 16))::bit(64)::bigint;
            -- The same four parts as above, with an empty tenant and aggregate type, and the record key as the id.
            key := encode(sha256(E'ca-skeleton.messaging.partition-key.v1\\000'::bytea || int4send(0)
                || int4send(octet_length(known.destination)) || convert_to(known.destination, 'UTF8') || int4send(0)
                || int4send(octet_length(sent_key)) || sent_key), 'hex');
            lane := known.first_lane + (key_hash::bigint & 4294967295) % known.partitions;
        END IF;
    END IF;

    sequence := coalesce(sequence, place);
    wire_format := known.wire_format;
    envelope_sha256 := sha256(E'ca-skeleton.messaging.envelope.v1\\000'::bytea || int4send(octet_length(envelope))
                              || envelope);
END $$;

-- Calls `build_event` and returns the result as a row for `store_events`. The event has no optional envelope members
-- other than its tenant, and its aggregate is not locked.
CREATE OR REPLACE FUNCTION build_event_row(
    contract text, aggregate_id text, payload text, event_id text, known countersign.outbox_route,
    version integer DEFAULT 1, sequence bigint DEFAULT NULL, event_index integer DEFAULT 0, tenant_id text DEFAULT NULL,
    schema_sha256 text DEFAULT NULL, OUT event countersign.outbox_event
) LANGUAGE plpgsql
AS $$
DECLARE
    built record := countersign.build_event(contract, aggregate_id, payload, sequence, event_index, version, event_id,
        occurred_at => NULL, correlation_id => NULL, causation_id => NULL, traceparent => NULL, tracestate => NULL,
        tenant_id => tenant_id, schema_sha256 => schema_sha256, known => known);
BEGIN
    -- Field by field, because a row constructor would fail once a later migration adds a column.
    event.position := built.place;
    event.aggregate_sequence := built.sequence;
    event.created_at := built.now;
    event.aggregate_event_index := event_index;
    event.lane := built.lane;
    event.payload_version := version;
    event.vouched := schema_sha256 IS NOT NULL; -- The caller has validated the payload, so the relay need not.

    event.contract_id := contract;
    event.event_id := built.event_id;
    event.partition_key_text := built.key;
    event.envelope_sha256 := built.envelope_sha256;
    event.envelope_bytes := built.envelope;
    event.created_by := session_user;
    event.wire_format := built.wire_format;
    event.key_hash := built.key_hash;
END $$;

-- Stores events in the outbox and queues them for the relay. The queue is a ring of eight table partitions, each of
-- which takes 2^16 consecutive positions in turn. `position >> 16 & 7` is therefore a position's partition, `part`.
CREATE OR REPLACE FUNCTION store_events(events countersign.outbox_event[]) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    WITH stored AS (
        INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane,
            payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate,
            envelope_sha256, envelope_bytes, created_by, wire_format, key_hash)
        SELECT position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version, vouched,
               contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256, envelope_bytes,
               created_by, wire_format, key_hash
          FROM unnest(events)
        RETURNING position, lane, octet_length(envelope_bytes) AS bytes
    )
    INSERT INTO countersign.outbox_waiting -- (part, lane, bytes, position)
    SELECT position >> 16 & 7, lane, bytes, position FROM stored WHERE lane IS NOT NULL;
END $$;

-- Appends one event and returns its id. The payload text is stored unchanged (rule A2). `schema_sha256` names the
-- schema that the caller validated the payload against, by its `json_sha256` or its text's hash; without it the relay
-- validates (rule A5). Errors: CS001, rejected, with all reasons in DETAIL; CS002, appends are frozen; 23505, the event
-- id is stored or scheduled, or the aggregate's sequence is taken; and those of `lock_aggregate`.
CREATE OR REPLACE FUNCTION append(
    contract text, aggregate_id text, payload text,
    sequence bigint DEFAULT NULL, event_index integer DEFAULT 0, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER
    -- pg_temp comes last, so that a caller's temporary type cannot run code as the owner.
    SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    known   countersign.outbox_route;
    built   record;
    -- An assignment is cheaper than PERFORM.
    ignored text;
BEGIN
    -- The aggregate's lock comes before the sequence lock, so that a freeze does not wait for the writers in its queue.
    -- Selecting the whole row is cheaper than selecting its columns.
    known := r FROM countersign.outbox_route r WHERE contract_id = contract AND payload_version = version;
    IF known.contract_id IS NULL THEN
        -- A change that holds appends may be publishing the contract. `nextval` waits for it.
        ignored := nextval('countersign.outbox_position');
        known := r FROM countersign.outbox_route r WHERE contract_id = contract AND payload_version = version;
    END IF;
    IF known.locks_aggregates THEN
        ignored := countersign.lock_aggregate(
            countersign.aggregate_lock_id(known.destination, known.aggregate_type, tenant_id, aggregate_id),
            current_setting('lock_timeout'));
    END IF;

    -- The route may have changed during the wait, so `build_event` reads it again, under the sequence lock (rule A6).
    built := countersign.build_event(contract, aggregate_id, payload, sequence, event_index, version, event_id,
        occurred_at, correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256, known => NULL);

    -- Step 5. These INSERTs repeat those of `store_events`, whose call would slow down a single append. The test
    -- `routes` checks that every way of appending stores the same rows.
    IF built.lane IS NOT NULL THEN
        INSERT INTO countersign.outbox_waiting -- (part, lane, bytes, position)
        VALUES (built.place >> 16 & 7, built.lane, octet_length(built.envelope), built.place);
    END IF;
    INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane,
        payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256,
        envelope_bytes, wire_format, key_hash)
    VALUES (built.place, built.sequence, built.now, event_index, built.lane, version, schema_sha256 IS NOT NULL,
            contract, built.event_id, built.key, built.traceparent, built.tracestate, built.envelope_sha256,
            built.envelope, built.wire_format, built.key_hash);
    RETURN built.event_id;
END $$;

-- `append` for a jsonb payload, which is stored in jsonb's text form. A literal or parameter of unknown type still
-- resolves to the text version, because PostgreSQL prefers string types.
CREATE OR REPLACE FUNCTION append(
    contract text, aggregate_id text, payload jsonb,
    sequence bigint DEFAULT NULL, event_index integer DEFAULT 0, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE sql
AS $$
    SELECT countersign.append(contract, aggregate_id, payload::text, sequence, event_index, version, event_id,
                              occurred_at, correlation_id, causation_id, traceparent, tracestate, tenant_id,
                              schema_sha256)
$$;

-- Records an event without a lane as unverified, which means that there is no evidence of its delivery, so that
-- operators can count, list and resolve it. It skips an event that the trigger `cdc_production` will hand to a CDC
-- connector that Countersign monitors. That connector is the publisher while its `epoch` is the one in `outbox_gate`.
CREATE OR REPLACE FUNCTION mark_unverified(
    place bigint, at timestamptz, contract text, destination text, tenant text, aggregate text
) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- `tgenabled` is O or A for a trigger that fires in ordinary sessions.
    IF NOT (EXISTS (SELECT FROM outbox_cdc_connector JOIN outbox_gate USING (epoch))
            AND EXISTS (SELECT FROM pg_trigger
                         WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_production'
                           AND tgenabled IN ('O', 'A'))) THEN
        INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id,
                                     written_at)
        VALUES (place, 0, 'LEGACY_RECORDED_UNVERIFIED', contract, destination, coalesce(tenant, 'system'),
                aggregate, at);
    END IF;
END $$;

-- Does the work of `mark_unverified` as an insert trigger, as earlier releases did. The trigger remains only in a
-- database that was upgraded under another publisher. `head` returns the envelope without its payload.
CREATE OR REPLACE FUNCTION record_unverified() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id,
                                 written_at)
    SELECT new.position, 0, 'LEGACY_RECORDED_UNVERIFIED', new.contract_id, header ->> 'logicalDestination',
           coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', new.created_at
      FROM CAST(head(new.envelope_bytes) AS json) AS header
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

-- Aborts the transaction when a client library rejects an event, even if the caller ignores the error (rule A3).
CREATE OR REPLACE FUNCTION refuse(reason text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = coalesce(reason, '');
END $$;
