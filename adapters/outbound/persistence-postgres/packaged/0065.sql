DO $countersign$
DECLARE
    caller_settings jsonb := (
        SELECT jsonb_object_agg(setting, current_setting(setting, true))
          FROM unnest(ARRAY['role', 'search_path', 'client_min_messages', 'lock_timeout', 'statement_timeout',
                            'idle_in_transaction_session_timeout', 'transaction_timeout', 'citus.enable_ddl_propagation']) AS setting);
BEGIN
IF current_setting('server_version_num')::integer < 160000 OR current_setting('server_encoding') <> 'UTF8' THEN
    RAISE EXCEPTION 'Countersign needs PostgreSQL 16 or later and a database with ENCODING UTF8';
END IF;
IF to_regclass('countersign.outbox_delivery_attempt_observation') IS NOT NULL THEN
    RAISE EXCEPTION 'schema countersign holds a layout 1 outbox; run `countersign migrate` for the next step';
END IF;
EXECUTE $countersign_step$
SET LOCAL search_path = countersign, pg_temp;
SET LOCAL client_min_messages = warning;
SET LOCAL statement_timeout = 0;
SET LOCAL idle_in_transaction_session_timeout = '60s';
SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout';

-- Concurrent runs take turns. The key is "cntrsign" in ASCII.
SET LOCAL lock_timeout = '15min';
SELECT pg_advisory_xact_lock(x'636e74727369676e'::bigint);
-- Appends queue behind a lock request, so give up soon and retry. Autovacuum yields after one second.
SET LOCAL lock_timeout = '2s';

DO $$
DECLARE
    name text;
BEGIN
    IF EXISTS (SELECT FROM pg_extension WHERE extname = 'citus') THEN
        name := CASE WHEN current_setting('citus.use_citus_managed_tables', true) = 'on' THEN 'use_citus_managed_tables'
                     WHEN current_setting('citus.enable_schema_based_sharding', true) = 'on' AND to_regnamespace('countersign') IS NULL
                     THEN 'enable_schema_based_sharding' END;
        IF name IS NOT NULL THEN
            RAISE EXCEPTION 'citus.% is on, but Countersign needs plain tables on the coordinator; run ALTER ROLE % SET citus.% = off, and migrate again',
                name, quote_ident(session_user), name;
        ELSIF EXISTS (SELECT FROM pg_dist_schema WHERE schemaid = to_regnamespace('countersign')) THEN
            RAISE EXCEPTION 'schema countersign uses Citus''s schema-based sharding; run SELECT citus_schema_undistribute(''countersign''), and migrate again';
        ELSIF (SELECT groupid FROM pg_dist_local_group) <> 0 THEN
            RAISE EXCEPTION 'this server is a Citus worker; connect to the coordinator';
        ELSIF (SELECT min(groupid) FROM pg_dist_node) > 0 THEN
            RAISE EXCEPTION 'Citus''s metadata lacks the coordinator; run SELECT citus_set_coordinator_host(HOST, PORT), and migrate again';
        END IF;
        -- The workers get neither the functions nor their grants.
        SET LOCAL citus.enable_ddl_propagation = off;
    END IF;

    -- Roles belong to the server: a dump does not contain them, and a run in another database may be creating them.
    -- Without CREATEROLE, the missing ones are left out and the schema's owner does their work.
    FOREACH name IN ARRAY ARRAY['business', 'relay', 'consumer', 'operator', 'reader', 'session', 'executor'] LOOP
        BEGIN
            IF to_regrole('countersign_' || name) IS NULL THEN
                EXECUTE format('CREATE ROLE countersign_%s NOLOGIN', name);
            END IF;
        EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
            NULL;
        END;
    END LOOP;

    IF to_regnamespace('countersign') IS NULL THEN
        CREATE SCHEMA countersign;
    END IF;
    -- SECURITY DEFINER functions need all objects to have one owner, whichever administrator runs this.
    PERFORM set_config('role', pg_get_userbyid(relowner), true)
       FROM (SELECT relowner FROM pg_class
              WHERE relnamespace = to_regnamespace('countersign') AND relname IN ('outbox_event', 'inbox_receipt')
              ORDER BY relname DESC LIMIT 1) AS installed
      WHERE pg_has_role(relowner, 'SET');

    -- The layout of sqlx's migrator, which earlier releases read this table with.
    IF to_regclass('countersign.migration') IS NULL THEN
        CREATE TABLE countersign.migration (
            version        bigint PRIMARY KEY,
            description    text NOT NULL,
            installed_on   timestamptz NOT NULL DEFAULT now(),
            success        boolean NOT NULL,
            checksum       bytea NOT NULL,
            execution_time bigint NOT NULL
        );
    END IF;
    -- A receipts-only schema has this row, which stops the releases that cannot extend it.
    IF EXISTS (SELECT FROM countersign.migration WHERE version = 1 AND checksum IN ('receipts 1', 'receipts 2')) THEN
        DELETE FROM countersign.migration WHERE version = 1;
    END IF;
END $$
$countersign_step$;
IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 1) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_waiting'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_waiting') THEN
EXECUTE regexp_replace($countersign_step$
-- The outbox: events, who waits, and the lanes that they leave through. The rules are those of
-- docs/protocol.md. Every file states its search path, so that it means the same in any session.

SET LOCAL search_path = countersign, pg_temp;

-- One row. It changes only while no open transaction has appended: see `hold_appends`.
CREATE TABLE outbox_gate (
    only_row  boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    store_id  uuid    NOT NULL DEFAULT gen_random_uuid(),
    admission text    NOT NULL DEFAULT 'OPEN' CHECK (admission IN ('OPEN', 'FROZEN')),
    epoch     bigint  NOT NULL DEFAULT 1 CHECK (epoch >= 1),
    authority text    NOT NULL DEFAULT 'POLLING_V2'
        CHECK (authority IN ('LEGACY_POLLING', 'POLLING_V2', 'CDC'))
);
INSERT INTO outbox_gate DEFAULT VALUES;

-- Where events go. Another topic or number of partitions is a new binding, with lanes of its own.
CREATE TABLE outbox_destination (
    destination           text COLLATE "C" NOT NULL PRIMARY KEY,
    binding_revision      integer NOT NULL CHECK (binding_revision >= 1),
    topic                 text    NOT NULL,
    partitions            integer NOT NULL CHECK (partitions >= 1),
    first_lane            integer NOT NULL,
    maximum_payload_bytes integer NOT NULL CHECK (maximum_payload_bytes >= 1),
    -- Whether events name their tenants (A8).
    tenants               text    NOT NULL CHECK (tenants IN ('optional', 'required', 'forbidden'))
);

-- What an event promises. A published version never changes.
CREATE TABLE outbox_contract (
    contract_id     text COLLATE "C" NOT NULL,
    payload_version integer  NOT NULL CHECK (payload_version >= 1),
    destination     text COLLATE "C" NOT NULL REFERENCES outbox_destination,
    aggregate_type  text     NOT NULL,
    ordered         boolean  NOT NULL,
    -- No inbox has to remember an event for longer.
    requeue_horizon interval NOT NULL CONSTRAINT requeue_horizon_is_30_days_at_most CHECK (requeue_horizon <= '30 days'),
    sensitivity     text     NOT NULL,
    schema_sha256   text     NOT NULL,
    schema          text     NOT NULL,
    published_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (contract_id, payload_version)
);

-- All that an append must know, in one row: looking it up in three tables would cost as much as writing the event.
-- `first_lane` is null while another authority publishes. `key_part` is what the contract adds to a record key.
CREATE TABLE outbox_route (
    contract_id           text COLLATE "C" NOT NULL,
    payload_version       integer NOT NULL,
    open                  boolean NOT NULL,
    first_lane            integer,
    partitions            integer NOT NULL,
    maximum_payload_bytes integer NOT NULL,
    tenants               text    NOT NULL,
    destination           text    NOT NULL,
    aggregate_type        text    NOT NULL,
    schema_sha256         text    NOT NULL,
    key_part              bytea   NOT NULL,
    PRIMARY KEY (contract_id, payload_version),
    FOREIGN KEY (contract_id, payload_version) REFERENCES outbox_contract ON DELETE CASCADE
);

-- Keeps the routes as the gate, the destinations and the contracts say. One at a time, so that a contract which is
-- published during a freeze is frozen too.
CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    MERGE INTO outbox_route r USING (
        SELECT c.contract_id, c.payload_version, g.admission = 'OPEN' AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
    ) AS now ON r.contract_id = now.contract_id AND r.payload_version = now.payload_version
    WHEN NOT MATCHED THEN INSERT VALUES (now.*)
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants)
       IS DISTINCT FROM (now.open, now.first_lane, now.partitions, now.maximum_payload_bytes, now.tenants) THEN UPDATE
     SET open = now.open, first_lane = now.first_lane, partitions = now.partitions,
         maximum_payload_bytes = now.maximum_payload_bytes, tenants = now.tenants;
    RETURN NULL;
END $$;
CREATE TRIGGER route AFTER UPDATE ON outbox_gate FOR EACH STATEMENT EXECUTE FUNCTION route();
CREATE TRIGGER route AFTER UPDATE ON outbox_destination FOR EACH STATEMENT EXECUTE FUNCTION route();
CREATE TRIGGER route AFTER INSERT ON outbox_contract FOR EACH STATEMENT EXECUTE FUNCTION route();

-- The part of the outbox that belongs to one partition of one destination's binding (L1). `owner` is the
-- token of a worker in `outbox_worker`; acts of operators raise `revision` (L6).
CREATE TABLE outbox_lane (
    lane             integer NOT NULL PRIMARY KEY,
    destination      text COLLATE "C" NOT NULL REFERENCES outbox_destination,
    binding_revision integer NOT NULL,
    partition        integer NOT NULL,
    owner            bytea,
    owned_since      timestamptz,
    revision         bigint  NOT NULL DEFAULT 0,
    UNIQUE (destination, binding_revision, partition)
);
-- What somebody read before another had the lane says nothing any more.
CREATE FUNCTION change_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.revision := OLD.revision + 1;
    RETURN NEW;
END $$;
CREATE TRIGGER change_owner BEFORE UPDATE OF owner ON outbox_lane FOR EACH ROW
    WHEN (NEW.owner IS DISTINCT FROM OLD.owner) EXECUTE FUNCTION change_owner();

-- What an event says never changes, and what else is known of it stands in its envelope. No lane: another
-- authority than this outbox publishes it.
CREATE SEQUENCE outbox_position;
CREATE TABLE outbox_event (
    position              bigint  NOT NULL PRIMARY KEY,
    aggregate_sequence    bigint  NOT NULL,
    created_at            timestamptz NOT NULL,
    aggregate_event_index integer NOT NULL,
    lane                  integer,
    payload_version       integer NOT NULL,
    vouched               boolean NOT NULL,
    contract_id           text COLLATE "C" NOT NULL,
    event_id              text COLLATE "C" NOT NULL CONSTRAINT outbox_event_identity UNIQUE,
    partition_key_text    text COLLATE "C" NOT NULL,
    traceparent           text,
    tracestate            text,
    envelope_sha256       bytea   NOT NULL,
    envelope_bytes        bytea   NOT NULL,
    -- The login that appended, also where a function or another role did it for that one.
    created_by            text    NOT NULL DEFAULT session_user,
    -- The sequence first: where it is the event's position, new entries are neighbours.
    CONSTRAINT outbox_event_order UNIQUE (aggregate_sequence, partition_key_text, aggregate_event_index)
);

-- Who waits to be sent. Rows come and go with every event, so the table has eight parts by age, of which
-- an emptied one is truncated: a snapshot that is held for hours keeps no dead rows in the way. `part` is
-- `position >> 16 & 7`; a column costs an insert less than an expression.
-- `bytes` is the envelope's size; `since` is set when an operator let the event wait anew.
CREATE TABLE outbox_waiting (
    part     integer NOT NULL,
    lane     integer NOT NULL,
    bytes    integer NOT NULL,
    position bigint  NOT NULL,
    since    timestamptz
) PARTITION BY LIST (part);
DO $$
BEGIN
    FOR part IN 0..7 LOOP
        EXECUTE format('CREATE TABLE outbox_waiting_%s PARTITION OF outbox_waiting FOR VALUES IN (%s)
            WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000,
                  autovacuum_vacuum_cost_delay = 0)', part, part);
        EXECUTE format('CREATE UNIQUE INDEX ON outbox_waiting_%s (lane, position)', part);
    END LOOP;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (1, 'outbox', true, decode('d7db1c22b85c43d44bb910ce59e2ecb774484a02cf9ada337da9e409698ac942afe01bd197eb79d83215d7dcdf44b031', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 1) <> 'd7db1c22b85c43d44bb910ce59e2ecb774484a02cf9ada337da9e409698ac942afe01bd197eb79d83215d7dcdf44b031' THEN
    RAISE EXCEPTION 'migration 0001_outbox was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 2) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'is_token'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'is_token') THEN
EXECUTE regexp_replace($countersign_step$
-- The way into the outbox: one function, called in the writer's own transaction from any language.
SET LOCAL search_path = countersign, pg_temp;

-- `positive(murmur2(key)) mod partitions` of a record key, as Kafka's Java producer has it (L1). The key
-- has 64 characters; reversed, its little-endian words can be cut out as bits.
CREATE FUNCTION partition_of(key text, partitions integer) RETURNS integer
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    words bit varying := ('x' || encode(reverse(key)::bytea, 'hex'))::bit varying;
    hash  bigint := 2538058444; -- the seed 0x9747b28c, and 64 bytes of key
    start integer;
    word  bigint;
BEGIN
    -- 1540483477 is the multiplier 0x5bd1e995; 4294967295 keeps 32 bits. The bounds of a range would be three
    -- expressions, and a transaction sets each expression up anew.
    FOREACH start IN ARRAY '{481,449,417,385,353,321,289,257,225,193,161,129,97,65,33,1}'::integer[] LOOP
        word := substring(words, start, 32)::bigint * 1540483477 & 4294967295;
        hash := (hash * 1540483477 # (word # (word >> 24)) * 1540483477) & 4294967295;
    END LOOP;
    hash := (hash # (hash >> 13)) * 1540483477 & 4294967295;
    RETURN ((hash # (hash >> 15)) & 2147483647) % partitions;
END $$;

-- The grammar of event, correlation, causation and tenant ids. Inlined by the planner; a counted
-- repetition in the expression would cost eighty times as much.
CREATE FUNCTION is_token(value text, maximum integer) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= maximum AND value ~ '^[A-Za-z0-9][A-Za-z0-9._:-]*$' COLLATE "C";

-- Characters that a person can see, with single spaces between them: ids that look alike are alike. Plain ones
-- are told at once.
CREATE FUNCTION is_visible_text(value text) RETURNS boolean
    LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE
AS $$
BEGIN
    RETURN value IS NFC NORMALIZED AND octet_length(value) BETWEEN 1 AND 256 AND value !~ (
        '^ |  | $|[\x01-\x1f\x7f-\xa0\xad\u034f\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2'
        '\u115f\u1160\u1680\u17b4\u17b5\u180b-\u180f\u2000-\u200f\u2028-\u202f\u205f-\u206f\u2800'
        '\u3000\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffb\U000110bd\U000110cd\U00013430-\U0001343f'
        '\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff]') COLLATE "C";
END $$;
CREATE FUNCTION is_visible(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 256 AND value ~ '^[!-~]+( [!-~]+)*$' COLLATE "C" OR is_visible_text(value);

CREATE FUNCTION is_traceparent(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN value LIKE '__-________________________________-________________-__'
        AND value ~ '^[0-9a-f]+-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+$' COLLATE "C";

-- Everything that is wrong with an append, one finding an element: the field and its bound, never the
-- value (A4). Asked only once an append is refused; the conditions are those of `append`.
CREATE FUNCTION findings(
    contract text, version integer, aggregate_id text, payload text, sequence bigint, event_index integer,
    event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
    traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS text[] LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT array_agg(finding)
    FROM (SELECT) AS one
    LEFT JOIN outbox_contract c ON c.contract_id = contract AND c.payload_version = version
    LEFT JOIN outbox_destination d ON d.destination = c.destination
    CROSS JOIN LATERAL (VALUES
        (c.contract_id IS NULL AND NOT EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'contract: not published in this database'),
        (c.contract_id IS NULL AND EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'version: not published in this database'),
        (NOT is_visible(aggregate_id) IS TRUE,
            'aggregate_id: 1 to 256 bytes of visible characters, normalized (NFC), with single spaces between them'),
        (payload IS JSON OBJECT WITH UNIQUE KEYS IS NOT TRUE, 'payload: a JSON object without repeated member names, NUL or half a surrogate pair'),
        (octet_length(payload) > d.maximum_payload_bytes,
            format('payload: at most %s bytes, for this destination', d.maximum_payload_bytes)),
        (sequence NOT BETWEEN 0 AND 9007199254740991, 'sequence: 0 to 9007199254740991'),
        (event_index >= 0 IS NOT TRUE, 'event_index: 0 or more'),
        (NOT is_token(event_id, 96), 'event_id: 1 to 96 characters of A-Z a-z 0-9 . _ : -, the first a letter or digit'),
        (NOT is_token(correlation_id, 128), 'correlation_id: 1 to 128 characters as in event_id'),
        (NOT is_token(causation_id, 128), 'causation_id: 1 to 128 characters as in event_id'),
        (NOT is_token(tenant_id, 96) OR lower(tenant_id) = 'system', 'tenant_id: 1 to 96 characters as in event_id, not "system"'),
        (tenant_id IS NULL AND d.tenants = 'required', 'tenant_id: missing; every event here names its tenant'),
        (tenant_id IS NOT NULL AND d.tenants = 'forbidden', 'tenant_id: not taken; no event here names a tenant'),
        (occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z', 'occurred_at: the years 1 to 9999'),
        (NOT is_traceparent(traceparent), 'traceparent: as in W3C Trace Context'),
        (tracestate ~ '[^ -~]' COLLATE "C" OR octet_length(tracestate) > 512, 'tracestate: at most 512 printable ASCII characters'),
        (findings.schema_sha256 <> c.schema_sha256, 'schema_sha256: not that of the published schema')
    ) AS checked (wrong, finding)
    WHERE wrong
$$;

-- Waits for every transaction that has appended, as long as `lock_timeout` allows, and lets nobody append until the
-- caller's ends (A6). A drawn position locks its sequence for the rest of a transaction; altering the sequence, even to
-- what it is, needs a lock that conflicts with that, and an append no statement of its own. Who waits for a lock
-- keeps all waiting that come later, so it is asked for again and again, and a little longer each time.
CREATE FUNCTION hold_appends() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    allowed  text := current_setting('lock_timeout');
    deadline timestamptz := clock_timestamp() + allowed::interval * 0.9;
    patience integer := 250;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', patience::text, true);
            ALTER SEQUENCE outbox_position OWNED BY NONE;
            PERFORM set_config('lock_timeout', allowed, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() + patience * interval '1 ms' > deadline THEN
                RAISE EXCEPTION 'a transaction that has appended stays open' USING ERRCODE = 'CS003',
                    DETAIL = coalesce((SELECT string_agg(coalesce('session ' || pid, 'a prepared one'), ', ') FROM pg_locks
                                        WHERE relation = 'outbox_position'::regclass AND granted), 'it has just ended');
            END IF;
        END;
        PERFORM pg_sleep(0.1);
        patience := least(patience * 1.5, 2000);
    END LOOP;
END $$;

-- Appends one event and returns its id. The payload's text is kept as it is (A2). `schema_sha256` names the
-- schema that the caller validated the payload against; what nobody vouched for, the relay validates (A5).
-- SQLSTATE CS001: refused, with every finding in DETAIL. CS002: appends are frozen. 23505: the event, or
-- this place in its aggregate's order, exists already.
CREATE FUNCTION append(
    contract text, aggregate_id text, payload text,
    sequence bigint DEFAULT NULL, event_index integer DEFAULT 0, version integer DEFAULT 1,
    event_id text DEFAULT NULL, occurred_at timestamptz DEFAULT NULL,
    correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL,
    tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER
    -- What is not named is looked for first of all: a type of the caller's own would run as the owner.
    SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    -- First, since this lets a change of the gate wait for us, and us for it (see `hold_appends`).
    place    bigint := nextval('countersign.outbox_position');
    now      timestamptz := clock_timestamp();
    known    record;
    fine     boolean;
    key      text;
    lane     integer;
    envelope bytea;
BEGIN
    -- Under a newer snapshot than the position's lock, the route is as the last change left it. An older one sees it
    -- as it was; locking the row ends such a caller with a serialization failure.
    IF current_setting('transaction_isolation') = 'read committed' THEN
        SELECT * INTO known FROM countersign.outbox_route WHERE contract_id = contract AND payload_version = version;
    ELSE
        SELECT * INTO known FROM countersign.outbox_route WHERE contract_id = contract AND payload_version = version
           FOR SHARE;
    END IF;
    -- In each transaction an expression costs for everything that it could compute, so what is rarely given is
    -- checked apart. An unknown contract leaves nulls.
    fine := known.open AND countersign.is_visible(aggregate_id)
        AND known.tenants <> CASE WHEN tenant_id IS NULL THEN 'required' ELSE 'forbidden' END
        AND payload IS JSON OBJECT WITH UNIQUE KEYS
        AND octet_length(payload) <= known.maximum_payload_bytes
        AND coalesce(sequence BETWEEN 0 AND 9007199254740991, true)
        AND event_index >= 0
        AND coalesce(countersign.is_token(event_id, 96), true)
        AND coalesce(schema_sha256 = known.schema_sha256, true);
    IF num_nonnulls(correlation_id, causation_id, tenant_id, occurred_at, traceparent, tracestate) > 0 THEN
        fine := fine AND coalesce(countersign.is_token(correlation_id, 128), true)
            AND coalesce(countersign.is_token(causation_id, 128), true)
            AND coalesce(countersign.is_token(tenant_id, 96) AND lower(tenant_id) <> 'system', true)
            AND coalesce(occurred_at >= '0001-01-01Z' AND occurred_at < '10000-01-01Z', true)
            AND coalesce(countersign.is_traceparent(traceparent), true)
            AND coalesce(tracestate !~ '[^ -~]' COLLATE "C" AND octet_length(tracestate) <= 512, true);
    END IF;
    IF fine IS NOT TRUE THEN
        IF NOT known.open THEN
            RAISE EXCEPTION 'appends are frozen' USING ERRCODE = 'CS002';
        END IF;
        RAISE EXCEPTION 'the event is refused' USING ERRCODE = 'CS001', DETAIL = array_to_string(countersign.findings(
            contract, version, aggregate_id, payload, sequence, event_index, event_id, occurred_at,
            correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256), E'\n');
    END IF;

    -- Beginning with the time, so that new ids are neighbours in their index (RFC 9562, version 7).
    IF event_id IS NULL THEN
        key := lpad(to_hex((date_part('epoch', now) * 1000)::bigint), 12, '0');
        event_id := format('%s-%s-7%s', left(key, 8), right(key, 4), substr(gen_random_uuid()::text, 16));
    END IF;
    key := encode(sha256('ca-skeleton.messaging.partition-key.v1\000'::bytea
        || coalesce(int4send(octet_length(tenant_id)) || convert_to(tenant_id, 'UTF8'), '\000\000\000\006system')
        || known.key_part || int4send(octet_length(aggregate_id)) || convert_to(aggregate_id, 'UTF8')), 'hex');
    -- What is missing is nothing to `format`.
    envelope := convert_to(format('{"envelopeVersion":1,"eventId":"%s","contractId":"%s","payloadVersion":%s,'
        '"logicalDestination":"%s","aggregate":{"type":"%s","id":"%s","sequence":%s,"eventIndex":%s},'
        '"occurredAt":"%s","correlationId":"%s%s%s","contentType":"application/json","payload":%s}',
        event_id, contract, version, known.destination, known.aggregate_type,
        replace(replace(aggregate_id, '\', '\\'), '"', '\"'), coalesce(sequence, place), event_index,
        to_char(coalesce(occurred_at, now) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'),
        coalesce(correlation_id, event_id), '","causationId":"' || causation_id, '","tenantId":"' || tenant_id,
        payload), 'UTF8');
    IF known.first_lane IS NOT NULL THEN
        lane := known.first_lane + countersign.partition_of(key, known.partitions);
        INSERT INTO countersign.outbox_waiting VALUES (place >> 16 & 7, lane, octet_length(envelope), place);
    END IF;
    INSERT INTO countersign.outbox_event VALUES (place, coalesce(sequence, place), now, event_index, lane, version,
        schema_sha256 IS NOT NULL, contract, event_id, key, traceparent, tracestate,
        sha256('ca-skeleton.messaging.envelope.v1\000'::bytea || int4send(octet_length(envelope)) || envelope),
        envelope);
    RETURN event_id;
END $$;

-- What a client calls when it refuses an event before it has asked: the transaction cannot commit any more,
-- whatever the caller does with the error (A3).
CREATE OR REPLACE FUNCTION refuse(reason text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'the event is refused' USING ERRCODE = 'CS001', DETAIL = coalesce(reason, '');
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (2, 'append', true, decode('46281af5dca836cea0e92b6a6135b14c20273ecff30f0cc0bc37ba70e489f1e664d3c42c11a436293083bacca9c7c2ed', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 2) <> '46281af5dca836cea0e92b6a6135b14c20273ecff30f0cc0bc37ba70e489f1e664d3c42c11a436293083bacca9c7c2ed' THEN
    RAISE EXCEPTION 'migration 0002_append was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 3) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'publish_contract'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'publish_contract') THEN
EXECUTE regexp_replace($countersign_step$
-- What an append must know is published: first a destination, then its contracts.
SET LOCAL search_path = countersign, pg_temp;

-- Binds a destination to a topic as the broker has it, and returns the binding's revision. Another topic or
-- number of partitions makes new lanes, which start once the old ones have nothing waiting. Such a change
-- waits for every transaction that has appended (A6), as long as `lock_timeout` allows.
CREATE FUNCTION publish_destination(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text DEFAULT 'optional'
) RETURNS integer LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    bound outbox_destination;
    next  integer;
BEGIN
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF (bound.topic, bound.partitions, bound.maximum_payload_bytes, bound.tenants)
       IS NOT DISTINCT FROM (topic, partitions, maximum_payload_bytes, tenants) THEN
        RETURN bound.binding_revision;
    END IF;
    PERFORM hold_appends();
    -- Another publisher may have been quicker.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF bound.destination IS NOT NULL THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'bind_destination', destination, json_build_object('topic', topic,
                'partitions', partitions, 'maximumPayloadBytes', maximum_payload_bytes, 'tenants', tenants));
    END IF;
    IF (bound.topic, bound.partitions) IS NOT DISTINCT FROM (topic, partitions) THEN
        UPDATE outbox_destination d SET maximum_payload_bytes = maximum_payload_bytes, tenants = tenants
         WHERE d.destination = destination;
        RETURN bound.binding_revision;
    END IF;
    -- What waits was promised to the old partitions.
    IF (bound.topic <> topic OR bound.partitions > partitions)
       AND EXISTS (SELECT FROM outbox_waiting w JOIN outbox_lane l ON l.lane = w.lane WHERE l.destination = destination) THEN
        RAISE EXCEPTION 'the binding is refused' USING ERRCODE = 'CS001', DETAIL =
            format('%s: events still wait for topic %s with %s partitions', destination, bound.topic, bound.partitions);
    -- A relay learns its topics when it starts.
    ELSIF bound.topic <> topic AND EXISTS (SELECT FROM outbox_worker WHERE lease_until > clock_timestamp()) THEN
        RAISE EXCEPTION 'the binding is refused' USING ERRCODE = 'CS001', DETAIL =
            format('%s: relays are running that send to topic %s; stop them first', destination, bound.topic);
    END IF;
    next := coalesce((SELECT max(lane) + 1 FROM outbox_lane), 0);
    INSERT INTO outbox_destination AS d
    VALUES (destination, 1, topic, partitions, next, maximum_payload_bytes, tenants)
    ON CONFLICT ON CONSTRAINT outbox_destination_pkey DO UPDATE
       SET binding_revision = d.binding_revision + 1, topic = excluded.topic, partitions = excluded.partitions,
           first_lane = excluded.first_lane, maximum_payload_bytes = excluded.maximum_payload_bytes,
           tenants = excluded.tenants
    RETURNING * INTO bound;
    INSERT INTO outbox_lane (lane, destination, binding_revision, partition)
    SELECT next + number, destination, bound.binding_revision, number FROM generate_series(0, partitions - 1) AS number;
    RETURN bound.binding_revision;
END $$;

-- Publishes one version of a contract and returns the hash of its schema's exact text. The same again
-- changes nothing; a change of a published version is refused.
CREATE FUNCTION publish_contract(
    contract text, version integer, destination text, aggregate_type text, ordered boolean,
    requeue_horizon interval, sensitivity text, schema text
) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    hash text := encode(sha256(convert_to(schema, 'UTF8')), 'hex');
BEGIN
    INSERT INTO outbox_contract
    VALUES (contract, version, destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, schema)
    ON CONFLICT DO NOTHING;
    IF NOT EXISTS (
        SELECT FROM outbox_contract c
         WHERE (c.contract_id, c.payload_version) = (contract, version)
           AND (c.destination, c.aggregate_type, c.ordered, c.requeue_horizon, c.sensitivity, c.schema_sha256)
             = (publish_contract.destination, publish_contract.aggregate_type, publish_contract.ordered,
                publish_contract.requeue_horizon, publish_contract.sensitivity, hash)
    ) THEN
        RAISE EXCEPTION 'the contract is refused' USING ERRCODE = 'CS001', DETAIL =
            format('%s version %s: it is published already with another content; give it a new version', contract, version);
    END IF;
    RETURN hash;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (3, 'publish', true, decode('554a5525c0bff8b6116799a67af8415cde5e59edb7d8ffece85818e47c367288874ce7f23a86587e448c05ea108f09f7', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 3) <> '554a5525c0bff8b6116799a67af8415cde5e59edb7d8ffece85818e47c367288874ce7f23a86587e448c05ea108f09f7' THEN
    RAISE EXCEPTION 'migration 0003_publish was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 4) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_part'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_part') THEN
EXECUTE regexp_replace($countersign_step$
-- What the relay writes down: who is alive, what was sent, and who is in trouble.
SET LOCAL search_path = countersign, pg_temp;

-- A worker's lease covers all its lanes, so that renewing it writes one row (L2). One that leaves takes no lanes. Its
-- `token` is a secret; `number` is not. `worker` names its process, which has so many `workers`.
CREATE TABLE outbox_worker (
    token       bytea   NOT NULL PRIMARY KEY,
    worker      text    NOT NULL,
    workers     smallint NOT NULL,
    lease_until timestamptz NOT NULL,
    leaving     boolean NOT NULL,
    number      bigint  NOT NULL GENERATED ALWAYS AS IDENTITY
);

-- Who was told what, and outlives the events by as long again (O3). `OPENED` stands before the first record leaves;
-- `SETTLED` names what was acknowledged; `LATE` is an acknowledgement after the lease, and changed nothing.
-- Positions and offsets are lists of differences; `numbers` reads them. `sent` is how much its worker had sent by then,
-- where a settled window adds to it: two of them tell what was sent in between.
CREATE TABLE outbox_window (
    window_id      bytea   NOT NULL,
    phase          text    NOT NULL CHECK (phase IN ('OPENED', 'SETTLED', 'LATE')),
    lane           integer NOT NULL,
    first_position bigint,
    last_position  bigint,
    written_at     timestamptz NOT NULL DEFAULT clock_timestamp(),
    positions      bytea   NOT NULL,
    offsets        bytea,
    producer       text,
    certainty      text,
    failure_class  text,
    reason         text,
    worker         bigint,
    sent           bigint,
    PRIMARY KEY (window_id, phase)
);
-- The windows around a position: few, since a lane is always read from the first event that waits.
CREATE INDEX outbox_window_around ON outbox_window (lane, last_position);
CREATE INDEX outbox_window_age ON outbox_window (written_at);
CREATE INDEX outbox_window_sent ON outbox_window (worker, written_at, sent) WHERE sent IS NOT NULL;

-- Events that are or were in trouble. READY: an operator let the event go again, in its next generation.
CREATE TABLE outbox_delivery (
    position            bigint  NOT NULL PRIMARY KEY,
    delivery_generation bigint  NOT NULL DEFAULT 1,
    row_version         bigint  NOT NULL DEFAULT 1,
    state               text    NOT NULL,
    certainty           text,
    failure_class       text,
    reason              text,
    contract_id         text COLLATE "C" NOT NULL,
    destination         text COLLATE "C" NOT NULL,
    tenant_scope        text COLLATE "C" NOT NULL,
    aggregate_id        text COLLATE "C" NOT NULL,
    written_at          timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX outbox_delivery_state ON outbox_delivery (state, position);
CREATE INDEX outbox_delivery_aggregate ON outbox_delivery (aggregate_id, position);
CREATE INDEX outbox_delivery_alike
    ON outbox_delivery (coalesce(failure_class, ''), destination, contract_id, tenant_scope, written_at)
 WHERE state IN ('EXHAUSTED', 'HOLD');

-- An event's document with an empty payload: all that it says of itself. One that somebody damaged says nothing, in the
-- same layout, so that its event can be held, shown and decided about like any other.
CREATE FUNCTION head(envelope bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    head text;
BEGIN
    BEGIN
        head := convert_from(substring(envelope FOR position(',"contentType":'::bytea IN envelope) - 1), 'UTF8')
             || ',"contentType":"application/json","payload":{}}';
    EXCEPTION WHEN data_exception THEN
        NULL;
    END;
    RETURN CASE WHEN head IS JSON OBJECT THEN head
                ELSE '{"envelopeVersion":1,"eventId":"unreadable","contractId":"unreadable.event","payloadVersion":1,'
                  || '"logicalDestination":"unreadable","aggregate":{"type":"unreadable","id":"unreadable","sequence":1,'
                  || '"eventIndex":0},"occurredAt":"1970-01-01T00:00:00.000Z","correlationId":"unreadable",'
                  || '"contentType":"application/json","payload":{}}' END;
END $$;

-- Who does not wait in its lane: an event in trouble, and those of its scope that came after it (T4). A
-- fenced scope has a row at position 0, before its first event. Unordered events block nobody.
CREATE TABLE outbox_parked (
    partition_key_text text COLLATE "C" NOT NULL,
    position           bigint  NOT NULL,
    blocks             boolean NOT NULL,
    PRIMARY KEY (partition_key_text, position)
);
CREATE INDEX outbox_parked_position ON outbox_parked (position);

-- What operators keep from being sent: every lane, a destination's, or one scope.
CREATE TABLE outbox_fence (
    kind text NOT NULL CHECK (kind IN ('EVERYTHING', 'DESTINATION', 'SCOPE')),
    name text COLLATE "C" NOT NULL,
    PRIMARY KEY (kind, name)
);

-- The lanes that may be sent to now: no fence stands before them, and this outbox is who publishes.
CREATE VIEW outbox_open_lane AS
SELECT l.* FROM outbox_lane l
 WHERE (SELECT authority FROM outbox_gate) = 'POLLING_V2'
   AND NOT EXISTS (SELECT FROM outbox_fence f
                    WHERE f.kind = 'EVERYTHING' OR f.kind = 'DESTINATION' AND f.name = l.destination);

-- A lane's revision as workers are told it (L8). A fail-over or a restore may forget acts and trouble, and count up to the
-- same number again; so it counts from the server's start, and from the table, which the restore of a dump makes anew.
CREATE FUNCTION revision_here(revision bigint) RETURNS bigint LANGUAGE sql STABLE
    RETURN revision + (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint
         + ('outbox_lane'::regclass::oid::bigint << 24);

-- When each part of `outbox_waiting` may be tidied up again. Whoever does it has the row.
CREATE TABLE outbox_part (
    part  integer     NOT NULL PRIMARY KEY,
    after timestamptz NOT NULL DEFAULT '-infinity'
);
INSERT INTO outbox_part SELECT generate_series(0, 7);

-- Truncates emptied parts of `outbox_waiting`, and forgets workers that are long gone. While the relay is busy somebody
-- always reads the parts, for a moment: that is awaited. Whoever uses one for longer keeps it for now. Scopes that are
-- being released go on by a part.
CREATE FUNCTION tidy() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    number integer;
    part   regclass;
    empty  boolean;
    latest bigint;
    scope  record;
    most   bigint := 10000;
BEGIN
    IF EXISTS (SELECT FROM outbox_release) THEN
        -- In one order, like everybody who needs several.
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        FOR scope IN SELECT * FROM outbox_release r
                      WHERE r.destination NOT IN (SELECT destination FROM outbox_draining) ORDER BY partition_key_text LOOP
            -- Each scope costs as much as a few events.
            most := most - 4 - release_scope(scope.partition_key_text, most, scope.done_to);
            EXIT WHEN most <= 0;
        END LOOP;
    END IF;
    DELETE FROM outbox_worker WHERE lease_until < clock_timestamp() - interval '1 day';
    -- Who reads next waits behind us.
    PERFORM set_config('lock_timeout', '20ms', true);
    FOR number IN SELECT p.part FROM outbox_part p WHERE p.after < clock_timestamp() ORDER BY p.part FOR UPDATE SKIP LOCKED LOOP
        part := format('outbox_waiting_%s', number);
        BEGIN
            CONTINUE WHEN pg_relation_size(part) = 0;
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
            SELECT last_value INTO latest FROM outbox_position;
            IF number <> latest >> 16 & 7 THEN
                CONTINUE WHEN NOT empty;
                EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', part);
                EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
                IF empty THEN
                    EXECUTE format('TRUNCATE %s', part);
                END IF;
                EXIT;
            END IF;
            -- Writers use it. With some thousands of dead rows, which each look of an idle relay would pass, it is left
            -- behind by drawing positions up to the next part without any, and truncated later. A writer that stays open
            -- keeps its part from that, so beside one not even a busy outbox fills a part, or comes round to that one.
            IF pg_relation_size(part) > 1 << 18 AND (empty OR EXISTS (
                SELECT FROM pg_locks drawn JOIN pg_locks own USING (virtualtransaction)
                 WHERE drawn.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                   AND drawn.relation = 'outbox_position'::regclass AND age(own.transactionid) > 1000
            )) THEN
                PERFORM nextval('outbox_position') FROM generate_series(latest & 65535, (
                    SELECT (min(ahead) << 16) - 1 FROM generate_series(1, 7) AS ahead
                     WHERE pg_relation_size(format('outbox_waiting_%s', number + ahead & 7)) = 0));
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            UPDATE outbox_part p SET after = clock_timestamp() + interval '2 s' WHERE p.part = number;
        END;
    END LOOP;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (4, 'relay', true, decode('e54db4bf8c596fb1946036bf277898b949026836fb2a63cc27eb1e9da1764c4976e4b2114981227a8bf21cb80aa3cf91', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 4) <> 'e54db4bf8c596fb1946036bf277898b949026836fb2a63cc27eb1e9da1764c4976e4b2114981227a8bf21cb80aa3cf91' THEN
    RAISE EXCEPTION 'migration 0004_relay was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 5) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_release'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_release') THEN
EXECUTE regexp_replace($countersign_step$
-- What operators see, and the record of what they did.
SET LOCAL search_path = countersign, pg_temp;

-- Acts of people, in the transaction of the act itself. Nothing is ever changed here. What is no act, such as a
-- denial, has no reason. `details` is a JSON object. `number`, `acted_at` and `seal` are what the trigger says.
CREATE TABLE outbox_audit (
    number      bigint NOT NULL PRIMARY KEY,
    acted_at    timestamptz NOT NULL,
    operator    text NOT NULL,
    permission  text,
    reason_code text,
    reason      text,
    reference   text,
    approval    text,
    command_id  text,
    act         text NOT NULL,
    subject     text NOT NULL,
    details     text NOT NULL,
    seal        bytea NOT NULL
);

CREATE FUNCTION refuse_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% of % is refused: it only grows', TG_OP, TG_TABLE_NAME USING ERRCODE = 'restrict_violation';
END $$;
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_audit
    FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();
-- Events need theirs for as long as they wait.
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_contract
    FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();
-- What happened to one event, or one scope.
CREATE INDEX outbox_audit_subject ON outbox_audit (subject, number);
CREATE INDEX outbox_audit_operator ON outbox_audit (operator, number);

-- Whoever writes there locks this until the end. An advisory lock is for every login to take.
CREATE TABLE outbox_audit_turn ();

-- Numbers a row and seals it together with the one before, so that whoever has an older export sees what was
-- changed since, by whomever. Acts wait for each other here until they are committed.
CREATE FUNCTION seal_audit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    before record;
BEGIN
    LOCK TABLE outbox_audit_turn IN EXCLUSIVE MODE;
    SELECT number, seal INTO before FROM outbox_audit ORDER BY number DESC LIMIT 1;
    new.number := coalesce(before.number, 0) + 1;
    new.acted_at := clock_timestamp();
    new.seal := sha256('countersign.audit.v1\000'::bytea
        || int4send(coalesce(octet_length(before.seal), 0)) || coalesce(before.seal, '')
        || (SELECT string_agg(int4send(octet_length(bytes)) || bytes, '' ORDER BY place)
              FROM unnest(ARRAY[new.number::text, (extract(epoch FROM new.acted_at) * 1000000)::bigint::text,
                                new.operator, new.permission, new.reason_code, new.reason, new.reference, new.approval,
                                new.command_id, new.act, new.subject, new.details])
                   WITH ORDINALITY AS given (text, place)
             CROSS JOIN LATERAL (SELECT convert_to(coalesce(given.text, ''), 'UTF8')) AS part (bytes)));
    RETURN new;
END $$;
CREATE TRIGGER seal BEFORE INSERT ON outbox_audit FOR EACH ROW EXECUTE FUNCTION seal_audit();

-- Events that retention leaves alone. Where a hold and retention meet at an event, the reference lets one be first.
CREATE TABLE outbox_legal_hold (
    position bigint NOT NULL PRIMARY KEY REFERENCES outbox_event,
    held_at  timestamptz NOT NULL DEFAULT clock_timestamp()
);

-- The first position that was appended at this time or later, found by halves: positions grow with time.
CREATE FUNCTION position_at(moment timestamptz) RETURNS bigint LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    low    bigint := 0;
    high   bigint := (SELECT last_value + 1 FROM outbox_position);
    middle bigint;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        IF (SELECT created_at < moment FROM outbox_event WHERE position >= middle ORDER BY position LIMIT 1) THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- Removes events that were appended and resolved longer ago than this, oldest first; tells how many. When one
-- was acknowledged follows from the windows around it; one that was in trouble has a time of its own. Windows go when
-- they are twice as old and none of their events is left. The only way in which events go, so that no role needs the
-- right to delete them.
CREATE FUNCTION remove_old(older_than interval, most bigint) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH cutoff (at) AS MATERIALIZED (
        SELECT clock_timestamp() - older_than
    ), old AS MATERIALIZED (
        SELECT e.position FROM outbox_event e CROSS JOIN cutoff
         WHERE e.position < position_at((SELECT at FROM cutoff))
           AND NOT EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_delivery d WHERE d.position = e.position AND d.written_at >= cutoff.at)
           AND coalesce((SELECT s.written_at < cutoff.at FROM outbox_window s
                          WHERE s.lane = e.lane AND s.last_position >= e.position AND s.phase = 'SETTLED'
                          ORDER BY s.last_position LIMIT 1), true)
         ORDER BY e.position LIMIT most
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position IN (SELECT position FROM old)
    ), events AS (
        DELETE FROM outbox_event WHERE position IN (SELECT position FROM old) RETURNING 1
    ), windows AS (
        -- A window of one event has two rows.
        DELETE FROM outbox_window WHERE ctid = ANY (ARRAY(
            SELECT w.ctid FROM outbox_window w
             WHERE w.written_at < (SELECT at - older_than FROM cutoff)
               AND NOT EXISTS (SELECT FROM outbox_window o
                                 JOIN outbox_event e ON e.position BETWEEN o.first_position AND o.last_position
                                WHERE o.window_id = w.window_id)
             ORDER BY w.written_at LIMIT 2 * most))
    )
    SELECT count(*) FROM events
$$;

-- The numbers of a window's list: differences to the number before, zigzag, as LEB128.
CREATE FUNCTION numbers(list bytea) RETURNS bigint[] LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    result bigint[] := '{}';
    number bigint := 0;
    value  bigint := 0;
    shift  integer := 0;
    byte   integer;
BEGIN
    FOR at IN 0..octet_length(list) - 1 LOOP
        byte := get_byte(list, at);
        value := value | ((byte & 127)::bigint << shift);
        shift := shift + 7;
        IF byte < 128 THEN
            number := number + ((value >> 1) # -(value & 1));
            result := result || number;
            value := 0;
            shift := 0;
        END IF;
    END LOOP;
    RETURN result;
END $$;

-- Where every event stands. One that waits is in flight while a window with it is open and the worker that
-- opened it still holds the lane.
CREATE VIEW outbox_status AS
SELECT e.position, e.event_id, e.contract_id, e.payload_version, e.partition_key_text, e.lane, e.created_at, e.created_by,
       coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
       CASE WHEN d.state <> 'READY' THEN d.state
            WHEN e.lane IS NULL THEN 'LEGACY_RECORDED_UNVERIFIED'
            WHEN flight.until IS NOT NULL THEN 'CLAIMED'
            WHEN w.position IS NOT NULL OR p.position IS NOT NULL THEN 'READY'
            ELSE 'DELIVERY_RECORDED' END AS state,
       flight.until AS in_flight_until, d.certainty, d.failure_class, d.reason, head(e.envelope_bytes) AS head
  FROM outbox_event e
  LEFT JOIN outbox_delivery d ON d.position = e.position
  LEFT JOIN outbox_waiting w ON w.lane = e.lane AND w.position = e.position
  LEFT JOIN outbox_parked p ON p.partition_key_text = e.partition_key_text AND p.position = e.position
  LEFT JOIN LATERAL (
        SELECT worker.lease_until AS until
          FROM outbox_lane l
          JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
          JOIN outbox_window o ON o.lane = l.lane AND o.last_position >= w.position
           AND o.first_position <= w.position AND o.phase = 'OPENED' AND o.written_at >= l.owned_since
         WHERE l.lane = w.lane AND w.position = ANY (numbers(o.positions))
           AND NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED')
         LIMIT 1
  ) AS flight ON true;

-- What an event says of itself, without its payload.
CREATE VIEW outbox_head AS SELECT position, head(envelope_bytes) AS head FROM outbox_event;

-- An event's document with its payload, for whoever has written down in the same transaction that it reads it: the
-- only way for operators to one.
CREATE FUNCTION document(event text) RETURNS bytea LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.envelope_bytes FROM outbox_event e
     WHERE e.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Destinations whose earlier lanes still have something waiting: the later ones start after them.
CREATE VIEW outbox_draining AS
SELECT d.destination FROM outbox_destination d
 WHERE EXISTS (SELECT FROM outbox_lane l
                WHERE l.destination = d.destination AND l.binding_revision < d.binding_revision
                  AND EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = l.lane));

-- Scopes that could not be let go at once, and how far they are. `tidy` goes on.
CREATE TABLE outbox_release (
    partition_key_text text COLLATE "C" NOT NULL PRIMARY KEY,
    destination        text   NOT NULL,
    done_to            bigint NOT NULL
);

-- Lets parked events of a scope wait again, the first ones first, up to its first one in trouble, or none while it is
-- fenced. Their time begins anew, and they go where their key belongs now. Returns how many it looked at. Those left
-- keep later ones back until it is their turn. While the destination's earlier lanes are worked off all are left: a
-- later event may wait there, and would overtake them.
CREATE FUNCTION release_scope(key text, most bigint DEFAULT 200, done_to bigint DEFAULT 0) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    name    text;
    target  integer;
    behind  boolean;
    seen    bigint;
    seen_to bigint;
    free    bigint[];
BEGIN
    SELECT d.destination, d.first_lane + partition_of(key, d.partitions) INTO name, target
      FROM outbox_parked p JOIN outbox_event e ON e.position = p.position
      JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
      JOIN outbox_destination d ON d.destination = c.destination
     WHERE p.partition_key_text = key AND p.position > done_to ORDER BY p.position LIMIT 1;
    IF name IN (SELECT destination FROM outbox_draining) THEN
        INSERT INTO outbox_release VALUES (key, name, done_to)
            ON CONFLICT (partition_key_text) DO UPDATE SET done_to = excluded.done_to;
        RETURN 0;
    END IF;
    -- Who has read that an event there is kept back parks it no more (L6).
    UPDATE outbox_lane SET revision = revision + 1 WHERE lane = target;
    behind := EXISTS (SELECT FROM outbox_parked p
                       WHERE p.partition_key_text = key AND p.position BETWEEN 1 AND done_to AND p.blocks);
    WITH parked AS MATERIALIZED (
        SELECT p.position, p.blocks, coalesce(d.state IN ('EXHAUSTED', 'HOLD'), false) AS stays
          FROM outbox_parked p LEFT JOIN outbox_delivery d ON d.position = p.position
         WHERE p.partition_key_text = key AND p.position > done_to ORDER BY p.position LIMIT most
    ), trouble AS MATERIALIZED (
        SELECT min(position) AS first FROM parked WHERE stays AND blocks
    )
    SELECT count(*), max(position),
           array_agg(position) FILTER (WHERE NOT stays AND (NOT blocks OR NOT behind AND position < coalesce(first, position + 1)))
      INTO seen, seen_to, free
      FROM parked CROSS JOIN trouble;
    IF EXISTS (SELECT FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = 0) THEN
        seen := 0;
    ELSE
        DELETE FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = ANY (free);
        UPDATE outbox_event e SET lane = target WHERE e.position = ANY (free) AND e.lane <> target;
        -- Their time begins anew. One that was sent before must not be sent again once its horizon has passed, which is
        -- when its age is three quarters of it.
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT e.position >> 16 & 7, target, octet_length(e.envelope_bytes), e.position,
               least(clock_timestamp(), CASE WHEN d.position IS NOT NULL THEN e.created_at + c.requeue_horizon / 4 END)
          FROM outbox_event e
          LEFT JOIN outbox_delivery d ON d.position = e.position
          LEFT JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
         WHERE e.position = ANY (free);
    END IF;
    IF seen = most THEN
        INSERT INTO outbox_release VALUES (key, name, seen_to)
            ON CONFLICT (partition_key_text) DO UPDATE SET done_to = excluded.done_to;
    ELSE
        DELETE FROM outbox_release r WHERE r.partition_key_text = key;
    END IF;
    RETURN seen;
END $$;

-- One row per applied effect of a consumer, committed with it. Tells whether the event is new to it.
CREATE TABLE inbox_consumption (
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint NOT NULL,
    tenant_scope      text COLLATE "C" NOT NULL,
    event_id          text COLLATE "C" NOT NULL,
    envelope_sha256   bytea  NOT NULL,
    applied_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, effect_generation, tenant_scope, event_id)
);

CREATE FUNCTION consume(consumer text, generation bigint, tenant text, event text, sha256 bytea) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_consumption VALUES (consumer, generation, tenant, event, sha256) ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (5, 'operator', true, decode('28e874d62b718491796bbc3214d8d09ef4ea5fd523b38fa377838a40e3741cf9fa2b44752f7270f231edddbbd87e824a', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 5) <> '28e874d62b718491796bbc3214d8d09ef4ea5fd523b38fa377838a40e3741cf9fa2b44752f7270f231edddbbd87e824a' THEN
    RAISE EXCEPTION 'migration 0005_operator was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 6) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_hold'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_hold') THEN
EXECUTE regexp_replace($countersign_step$
-- Who may do what. The roles cannot log in: grant them to those that can.
SET LOCAL search_path = countersign, pg_temp;

DO $$
DECLARE
    role text;
BEGIN
    FOREACH role IN ARRAY ARRAY['business', 'relay', 'operator', 'reader'] LOOP
        -- Roles belong to the whole server: another database may have brought them, even just now.
        IF to_regrole('countersign_' || role) IS NULL THEN
            BEGIN
                EXECUTE format('CREATE ROLE countersign_%s NOLOGIN', role);
            EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
                NULL;
            END;
        END IF;
    END LOOP;
END $$;

REVOKE ALL ON ALL TABLES IN SCHEMA countersign FROM PUBLIC;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA countersign FROM PUBLIC;
GRANT USAGE ON SCHEMA countersign
   TO countersign_business, countersign_relay, countersign_operator, countersign_reader;

-- Services append and consume, and see nothing.
GRANT EXECUTE ON FUNCTION append, refuse, consume TO countersign_business;

-- Whoever runs a release asks whether the schema has what it needs. Without `countersign migrate` nothing is written there.
DO $$
BEGIN
    IF to_regclass('countersign.migration') IS NOT NULL THEN
        GRANT SELECT ON countersign.migration TO countersign_relay, countersign_operator;
    END IF;
END $$;

-- Documents are read by the relay alone. It changes no event and no contract, and writes no window again.
GRANT SELECT ON outbox_gate, outbox_destination, outbox_contract, outbox_event, outbox_fence, outbox_open_lane
   TO countersign_relay;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_relay;
GRANT SELECT, INSERT ON outbox_window, outbox_parked TO countersign_relay;
GRANT SELECT, INSERT, UPDATE ON outbox_worker, outbox_delivery TO countersign_relay;
GRANT SELECT, UPDATE (owner, owned_since) ON outbox_lane TO countersign_relay;
GRANT EXECUTE ON FUNCTION tidy, head, revision_here TO countersign_relay;

-- People see where events stand, who was told what, and what was done.
GRANT SELECT ON outbox_status, outbox_audit, outbox_window, outbox_gate, outbox_destination, outbox_contract,
                outbox_fence, outbox_legal_hold
   TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION numbers, head TO countersign_reader, countersign_operator;

-- Operators decide about events, publish, and remove what is old; they read no payload without saying so, and no act is unwritten.
GRANT SELECT (position, event_id, lane, created_at, partition_key_text) ON outbox_event TO countersign_operator;
GRANT SELECT ON outbox_head TO countersign_operator;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_delivery, outbox_parked, outbox_fence, outbox_legal_hold
   TO countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_operator;
GRANT SELECT, INSERT, UPDATE ON outbox_destination TO countersign_operator;
GRANT SELECT, INSERT ON outbox_contract TO countersign_operator;
GRANT SELECT (lane, destination, binding_revision, partition, revision), INSERT, UPDATE (revision) ON outbox_lane
   TO countersign_operator;
GRANT SELECT, UPDATE ON outbox_gate TO countersign_operator;
GRANT INSERT ON outbox_audit TO countersign_operator;
GRANT EXECUTE ON FUNCTION hold_appends, publish_destination, publish_contract, partition_of, release_scope, position_at, document
   TO countersign_operator;
GRANT SELECT (number, lease_until) ON outbox_worker TO countersign_operator;
-- Retention belongs to whoever runs all the time, and to whoever decides.
GRANT EXECUTE ON FUNCTION remove_old TO countersign_relay, countersign_operator;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (6, 'roles', true, decode('96f17144796ee53f633be6716ec0a0f26f3a2a8e3a1f29bb6c7fc307ee057bf65509db802998a432233a6e738117519c', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 6) <> '96f17144796ee53f633be6716ec0a0f26f3a2a8e3a1f29bb6c7fc307ee057bf65509db802998a432233a6e738117519c' THEN
    RAISE EXCEPTION 'migration 0006_roles was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 7) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_hold'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_hold') THEN
EXECUTE regexp_replace($countersign_step$
-- What a consumer holds: records that it cannot apply, and those of the same key behind them.
SET LOCAL search_path = countersign, pg_temp;

-- A record with a trouble keeps its scope back until it is released; the others wait for it. What is released is tried as
-- soon as nothing stands before it, and gone once that went well. The scope is the record's key, or its place when it has none.
-- A scope's records keep the order in which they came: it may move to another partition when there are more.
CREATE TABLE inbox_hold (
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint  NOT NULL,
    topic             text COLLATE "C" NOT NULL,
    partition         integer NOT NULL,
    record_offset     bigint  NOT NULL,
    scope             bytea   NOT NULL,
    record_key        bytea,
    record_value      bytea   NOT NULL,
    envelope_sha256   bytea   NOT NULL,
    tenant_scope      text COLLATE "C" NOT NULL,
    event_id          text,
    contract_id       text,
    payload_version   text,
    traceparent       text,
    tracestate        text,
    trouble           text,
    reason            text,
    released          boolean NOT NULL DEFAULT false,
    row_version       bigint  NOT NULL DEFAULT 1,
    came              bigint  GENERATED ALWAYS AS IDENTITY,
    stored_at         timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, effect_generation, topic, partition, record_offset)
);
CREATE INDEX inbox_hold_scope ON inbox_hold (consumer_id, effect_generation, topic, scope, came);
CREATE INDEX inbox_hold_trouble ON inbox_hold (stored_at, record_offset) WHERE trouble IS NOT NULL;
-- For retention, which goes by age. What was written before `before` may have been applied and forgotten.
CREATE INDEX inbox_consumption_age ON inbox_consumption (consumer_id, applied_at);
CREATE TABLE inbox_forgotten (
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint      NOT NULL,
    before            timestamptz NOT NULL,
    PRIMARY KEY (consumer_id, effect_generation)
);

-- Parts of a topic that a consumer takes once more. `parts` says where its records stand, once they are counted.
CREATE TABLE inbox_replay (
    replay_id         text COLLATE "C" NOT NULL PRIMARY KEY,
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint NOT NULL,
    topic             text   NOT NULL,
    scope             text   NOT NULL,
    rate              bigint NOT NULL,
    state             text   NOT NULL DEFAULT 'PREVIEWED',
    approver          text,
    parts             text,
    matched           bigint,
    sha256            bytea,
    records_left      bigint,
    trouble           text,
    asked_by          text   NOT NULL,
    asked_at          timestamptz NOT NULL DEFAULT clock_timestamp()
);
-- Two replays under one new generation would take each other's effects for their own.
CREATE UNIQUE INDEX inbox_replay_generation ON inbox_replay (consumer_id, effect_generation) WHERE effect_generation > 0;
-- What is held of a replay's records; one goes on when nothing in trouble stands before it, or at its place.
CREATE VIEW inbox_replay_hold AS
SELECT r.replay_id,
       NOT EXISTS (SELECT FROM inbox_hold t
                    WHERE t.consumer_id = h.consumer_id AND t.effect_generation = h.effect_generation AND t.topic = h.topic
                      AND t.scope = h.scope AND t.trouble IS NOT NULL AND NOT t.released
                      AND t.came <= h.came) AS goes_on
  FROM inbox_replay r
 CROSS JOIN jsonb_array_elements(r.parts::jsonb) AS part
  JOIN inbox_hold h ON h.consumer_id = r.consumer_id AND h.effect_generation = r.effect_generation AND h.topic = r.topic
                   AND h.partition = (part->>0)::integer
                   AND h.record_offset >= (part->>1)::bigint AND h.record_offset < (part->>2)::bigint
 WHERE r.scope::jsonb->'events' = '[]' OR r.scope::jsonb->'events' ? h.event_id;

-- A consumer takes events in by statements of its own, many at a time.
DROP FUNCTION consume;

DO $$
BEGIN
    IF to_regrole('countersign_consumer') IS NULL THEN
        CREATE ROLE countersign_consumer NOLOGIN;
    END IF;
EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
    NULL;
END $$;
GRANT USAGE ON SCHEMA countersign TO countersign_consumer;
-- Whether appends are frozen, so that a handler which appends is not blamed for it.
GRANT SELECT ON outbox_gate TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_consumption TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_hold TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE ON inbox_forgotten TO countersign_consumer;
GRANT SELECT, UPDATE (state, parts, matched, sha256, records_left, trouble) ON inbox_replay TO countersign_consumer;
GRANT SELECT ON inbox_replay_hold TO countersign_consumer;

-- People see what is held and why, and let it go; they read no payload.
GRANT SELECT (consumer_id, effect_generation, topic, partition, record_offset, scope, envelope_sha256, tenant_scope, event_id, contract_id,
              payload_version, trouble, reason, released, row_version, came, stored_at)
   ON inbox_hold TO countersign_operator, countersign_reader;
GRANT UPDATE (released, row_version), DELETE ON inbox_hold TO countersign_operator;
-- What is given up counts as known, so that no replay applies it.
GRANT INSERT ON inbox_consumption TO countersign_operator;
GRANT SELECT ON inbox_replay TO countersign_operator, countersign_reader;
GRANT INSERT, UPDATE (state, approver) ON inbox_replay TO countersign_operator;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (7, 'inbox', true, decode('0b3b433a8547bb755b1935af24c0cce7bbf97b205430f21ecfc92f206ab049cfbeb1bb65ca404b1867461c36241c22e7', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 7) <> '0b3b433a8547bb755b1935af24c0cce7bbf97b205430f21ecfc92f206ab049cfbeb1bb65ca404b1867461c36241c22e7' THEN
    RAISE EXCEPTION 'migration 0007_inbox was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 8) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'command_pending'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'command_pending') THEN
EXECUTE regexp_replace($countersign_step$
-- Commands that are done once, however often they are asked for. Each belongs to a session, which is one ordered
-- history that only grows.
SET LOCAL search_path = countersign, pg_temp;

-- `head` is the number of the last update; `taken` counts the room that updates take, and outcomes to come.
CREATE TABLE command_session (
    session  text COLLATE "C" NOT NULL PRIMARY KEY,
    actor    text   NOT NULL,
    profile  text   NOT NULL,
    capacity bigint NOT NULL,
    head     bigint NOT NULL DEFAULT 0,
    taken    bigint NOT NULL DEFAULT 0
);
-- What operators do to the outbox.
INSERT INTO command_session VALUES ('operators', 'outbox', 'urn:countersign:operators#1', 9007199254740991);

-- An ACCEPTED row is the admission itself: `name` and `data` are what an equal command is known by.
CREATE TABLE command_update (
    session    text COLLATE "C" NOT NULL REFERENCES command_session,
    sequence   bigint NOT NULL,
    command_id text COLLATE "C" NOT NULL,
    kind       text   NOT NULL,
    name       text,
    data       text   NOT NULL,
    written_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (session, sequence)
);
CREATE UNIQUE INDEX command_admission ON command_update (command_id) WHERE kind = 'ACCEPTED';
CREATE UNIQUE INDEX command_outcome ON command_update (command_id)
 WHERE kind IN ('COMPLETED', 'FAILED', 'CANCELLED', 'UNCERTAIN');
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON command_update
    FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

-- Commands without an outcome, and whose they are for now.
CREATE TABLE command_pending (
    session     text COLLATE "C" NOT NULL,
    sequence    bigint NOT NULL,
    command_id  text COLLATE "C" NOT NULL UNIQUE,
    owner       bytea,
    owned_until timestamptz,
    PRIMARY KEY (session, sequence)
);

GRANT SELECT ON command_session, command_update TO countersign_reader, countersign_operator;
GRANT INSERT, UPDATE (head, taken) ON command_session TO countersign_operator;
GRANT INSERT ON command_update TO countersign_operator;
GRANT SELECT, INSERT, UPDATE, DELETE ON command_pending TO countersign_operator;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (8, 'commands', true, decode('01955609e79aa36229bb45053b014d737393f041992203bcf9b73577a4b5f60f5aa717b98fbb82a8eb4e97abbae14364', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 8) <> '01955609e79aa36229bb45053b014d737393f041992203bcf9b73577a4b5f60f5aa717b98fbb82a8eb4e97abbae14364' THEN
    RAISE EXCEPTION 'migration 0008_commands was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 9) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_bulk'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_bulk') THEN
EXECUTE regexp_replace($countersign_step$
-- One decision about many events: a frozen selection, which is worked through in small transactions.
SET LOCAL search_path = countersign, pg_temp;

-- `done_to` is the last position that was decided about, and `paced_to` when it was due at the rate. What the act says is kept for the audit row of each event.
CREATE TABLE outbox_bulk (
    bulk_id       text COLLATE "C" NOT NULL PRIMARY KEY,
    selected_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    state         text    NOT NULL DEFAULT 'PREVIEWED',
    disposition   text    NOT NULL,
    filter        text    NOT NULL,
    matched       bigint  NOT NULL,
    scopes        bigint  NOT NULL,
    waiting       bigint  NOT NULL,
    canary        bigint  NOT NULL,
    rate          bigint  NOT NULL,
    approver      text,
    operator      text,
    permission    text,
    reason_code   text,
    reason        text,
    reference     text,
    approval      text,
    paced_to      timestamptz,
    done_to       bigint  NOT NULL DEFAULT 0,
    applied       bigint  NOT NULL DEFAULT 0,
    conflicted    bigint  NOT NULL DEFAULT 0,
    failed        bigint  NOT NULL DEFAULT 0
);
CREATE INDEX outbox_bulk_running ON outbox_bulk (bulk_id) WHERE state = 'RUNNING';
CREATE INDEX outbox_bulk_selected ON outbox_bulk (selected_at);

-- What was seen of each event. `refusal` says why nothing was done.
CREATE TABLE outbox_bulk_item (
    bulk_id             text COLLATE "C" NOT NULL REFERENCES outbox_bulk,
    position            bigint NOT NULL,
    delivery_generation bigint NOT NULL,
    row_version         bigint NOT NULL,
    refusal             text,
    PRIMARY KEY (bulk_id, position)
);
CREATE INDEX outbox_bulk_refused ON outbox_bulk_item (bulk_id, position) WHERE refusal IS NOT NULL;

-- What was selected is kept as long as events are. A selection that nobody began in that time is over.
CREATE FUNCTION forget_selections(older_than interval, most bigint) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE outbox_bulk SET state = 'CANCELLED'
     WHERE state = 'PREVIEWED' AND selected_at < clock_timestamp() - older_than;
    DELETE FROM outbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most)
$$;

-- Lanes in which a living worker has a window open, and until when at the latest.
CREATE VIEW outbox_flight AS
SELECT l.destination, l.binding_revision, worker.lease_until AS until
  FROM outbox_lane l
  JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
 WHERE EXISTS (SELECT FROM outbox_window o
                WHERE o.lane = l.lane AND o.phase = 'OPENED' AND o.written_at >= l.owned_since
                  AND o.last_position >= (SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)
                  AND NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED'));

-- Events that wait for a topic's earlier binding go to the lanes of the one in force. The last ones first, so that
-- of one aggregate none overtakes: the new lanes start once the old ones are empty. Returns how many went.
CREATE FUNCTION rebind(name text, most bigint) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH old AS MATERIALIZED (
        SELECT w.lane AS before, w.position, w.bytes, w.since,
               d.first_lane + partition_of(e.partition_key_text, d.partitions) AS lane
          FROM outbox_destination d
         CROSS JOIN LATERAL (
                SELECT last.* FROM outbox_lane l
                 CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position DESC LIMIT most) AS last
                 WHERE l.destination = d.destination AND l.binding_revision < d.binding_revision
                 ORDER BY last.position DESC LIMIT most) AS w
          JOIN outbox_event e ON e.position = w.position
         WHERE d.destination = name
    ), gone AS (
        DELETE FROM outbox_waiting w USING old WHERE w.lane = old.before AND w.position = old.position
    ), moved AS (
        UPDATE outbox_event e SET lane = old.lane FROM old WHERE e.position = old.position
    ), placed AS (
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT position >> 16 & 7, lane, bytes, position, since FROM old
        RETURNING 1
    )
    SELECT count(*) FROM placed
$$;

REVOKE ALL ON FUNCTION rebind, forget_selections FROM PUBLIC;
GRANT EXECUTE ON FUNCTION rebind TO countersign_operator;
GRANT EXECUTE ON FUNCTION forget_selections TO countersign_relay, countersign_operator;
GRANT SELECT ON outbox_bulk, outbox_bulk_item, outbox_flight TO countersign_reader, countersign_operator;
GRANT INSERT, UPDATE ON outbox_bulk, outbox_bulk_item TO countersign_operator;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (9, 'bulk', true, decode('d1593a946ece772bf8d68ece616a99616c4ab731357dd187ebbefea2eb64c99e5d7efcd3cc096a202e8e554bd2f15a0d', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 9) <> 'd1593a946ece772bf8d68ece616a99616c4ab731357dd187ebbefea2eb64c99e5d7efcd3cc096a202e8e554bd2f15a0d' THEN
    RAISE EXCEPTION 'migration 0009_bulk was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 10) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_placement'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_placement') THEN
EXECUTE regexp_replace($countersign_step$
-- Makes the schema safe under logical and physical replication, and moves lane changes out of `outbox_event`.
SET LOCAL search_path = countersign, pg_temp;

-- Vacuum takes an ACCESS EXCLUSIVE lock to shorten a table, which conflicts with queries on a standby. These
-- statements come first because they wait for autovacuum without blocking appends.
DO $$
DECLARE
    relation regclass;
BEGIN
    FOR relation IN SELECT oid FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r'
                       AND relname ~ '^(outbox|inbox|command)_' ORDER BY oid LOOP
        EXECUTE format('ALTER TABLE %s SET (vacuum_truncate = off, toast.vacuum_truncate = off)', relation);
    END LOOP;
    -- Without TRUNCATE, vacuum alone keeps dead rows out of the relay's way.
    FOR relation IN SELECT relid FROM pg_partition_tree('outbox_waiting') WHERE isleaf LOOP
        EXECUTE format('ALTER TABLE %s SET (autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on)', relation);
    END LOOP;
    -- A published table needs a replica identity for DELETE. FULL also works with `publish_via_partition_root`.
    FOR relation IN SELECT relid FROM pg_partition_tree('outbox_waiting') ORDER BY level LOOP
        EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', relation);
    END LOOP;
END $$;

-- One row. The digests identify the repeatable migrations that were applied last and the catalog that they produced.
CREATE TABLE installation (
    only_row        boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    source_digest   text,
    catalog_digest  text,
    standby_seen_at timestamptz NOT NULL DEFAULT '-infinity'
) WITH (vacuum_truncate = off);
INSERT INTO installation DEFAULT VALUES;

-- The lane of an event that was moved or resent after its append. It overrides `outbox_event.lane`.
CREATE TABLE outbox_placement (
    position  bigint  NOT NULL PRIMARY KEY REFERENCES outbox_event,
    lane      integer NOT NULL,
    placed_at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);

-- Each event's current lane; null if the relay was never asked to send it.
CREATE VIEW outbox_event_lane AS
SELECT e.position, e.event_id, e.partition_key_text, coalesce(p.lane, e.lane) AS lane, p.placed_at
  FROM outbox_event e LEFT JOIN outbox_placement p ON p.position = e.position;

CREATE OR REPLACE VIEW outbox_status AS
SELECT e.position, e.event_id, e.contract_id, e.payload_version, e.partition_key_text,
       coalesce(placed.lane, e.lane) AS lane, e.created_at, e.created_by,
       coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
       CASE WHEN d.state <> 'READY' THEN d.state
            WHEN coalesce(placed.lane, e.lane) IS NULL THEN 'LEGACY_RECORDED_UNVERIFIED'
            WHEN flight.until IS NOT NULL THEN 'CLAIMED'
            WHEN w.position IS NOT NULL OR p.position IS NOT NULL THEN 'READY'
            ELSE 'DELIVERY_RECORDED' END AS state,
       flight.until AS in_flight_until, d.certainty, d.failure_class, d.reason, head(e.envelope_bytes) AS head
  FROM outbox_event e
  LEFT JOIN outbox_placement placed ON placed.position = e.position
  LEFT JOIN outbox_delivery d ON d.position = e.position
  LEFT JOIN outbox_waiting w ON w.lane = coalesce(placed.lane, e.lane) AND w.position = e.position
  LEFT JOIN outbox_parked p ON p.partition_key_text = e.partition_key_text AND p.position = e.position
  LEFT JOIN LATERAL (
        SELECT worker.lease_until AS until
          FROM outbox_lane l
          JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
          JOIN outbox_window o ON o.lane = l.lane AND o.last_position >= w.position
           AND o.first_position <= w.position AND o.phase = 'OPENED' AND o.written_at >= l.owned_since
         WHERE l.lane = w.lane AND w.position = ANY (numbers(o.positions))
           AND NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED')
         LIMIT 1
  ) AS flight ON true;

-- Gives an event that another authority publishes a delivery row, so that operators can count, list and resolve it.
CREATE FUNCTION record_unverified() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id, written_at)
    SELECT new.position, 0, 'LEGACY_RECORDED_UNVERIFIED', new.contract_id, header ->> 'logicalDestination',
           coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', new.created_at
      FROM CAST(head(new.envelope_bytes) AS json) AS header
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER record_unverified AFTER INSERT ON outbox_event FOR EACH ROW
    WHEN (new.lane IS NULL) EXECUTE FUNCTION record_unverified();

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (10, 'replication_and_resend', true, decode('76229db816b404f2e87cb706de5b7d28bd166634bdc687c7e37d9add6e3aeeb22be49621aa324fdc21e60cd9a3543fcb', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 10) <> '76229db816b404f2e87cb706de5b7d28bd166634bdc687c7e37d9add6e3aeeb22be49621aa324fdc21e60cd9a3543fcb' THEN
    RAISE EXCEPTION 'migration 0010_replication_and_resend was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 11) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Adds delivery rows for events that were appended under CDC or LEGACY_POLLING before the trigger existed. It scans all
-- events, so it is separate from the migration that blocks appends, and is skipped if the epoch never changed.
SET LOCAL search_path = countersign, pg_temp;

INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id, written_at)
SELECT e.position, 0, 'LEGACY_RECORDED_UNVERIFIED', e.contract_id, header ->> 'logicalDestination',
       coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', e.created_at
  FROM outbox_event e, CAST(head(e.envelope_bytes) AS json) AS header
 WHERE e.lane IS NULL AND EXISTS (SELECT FROM outbox_gate WHERE epoch > 1)
    ON CONFLICT DO NOTHING;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (11, 'unverified_events', true, decode('cc2eed2ed87fa06193613ab571f14174b49ce0d800f674cf12ee4065124f5887299bd564a0f8720fe2733cae755fef89', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 11) <> 'cc2eed2ed87fa06193613ab571f14174b49ce0d800f674cf12ee4065124f5887299bd564a0f8720fe2733cae755fef89' THEN
    RAISE EXCEPTION 'migration 0011_unverified_events was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 12) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Durable retries. A record in backoff is stored without a `trouble` until `retry_at`; `attempts` counts the failures
-- charged to it. `failures` lists its failed attempts as {at, status, reason, excerpt}. An excerpt may quote the
-- payload, so operators have no privilege on that column.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE inbox_hold
    ADD COLUMN IF NOT EXISTS attempts integer NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS retry_at timestamptz,
    ADD COLUMN IF NOT EXISTS failures jsonb NOT NULL DEFAULT '[]';

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (12, 'inbox_retries', true, decode('3ce16883d531194dcd057229f6312ad6db705cc0bcf1e5324d77e1d57b09ea521a888023cf9542b4e8ddc8fe50465473', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 12) <> '3ce16883d531194dcd057229f6312ad6db705cc0bcf1e5324d77e1d57b09ea521a888023cf9542b4e8ddc8fe50465473' THEN
    RAISE EXCEPTION 'migration 0012_inbox_retries was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 13) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_subscription'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_subscription') THEN
EXECUTE regexp_replace($countersign_step$
-- Ties offsets to a topic incarnation, orders partition growth, and adds bulk decisions about held records.
SET LOCAL search_path = countersign, pg_temp;

-- The incarnation that a consumer's offsets and stored records belong to. Rows stored before this migration belong to
-- the first one that the consumer sees. `revision` counts resets; `reset_revision` is the last one of all partitions.
CREATE TABLE inbox_subscription (
    consumer_id          text COLLATE "C" NOT NULL,
    topic                text COLLATE "C" NOT NULL,
    group_id             text    NOT NULL,
    cluster_id           text,
    topic_id             text,
    replaced_topic_ids   text[]  NOT NULL DEFAULT '{}',
    revision             bigint  NOT NULL DEFAULT 0,
    reset_revision       bigint  NOT NULL DEFAULT 0,
    found_cluster_id     text,
    accepted_cluster_id  text,
    recreated_at         timestamptz,
    loss                 text,
    PRIMARY KEY (consumer_id, topic)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Each partition as its owner last reported it.
CREATE TABLE inbox_partition (
    consumer_id    text COLLATE "C" NOT NULL,
    topic          text COLLATE "C" NOT NULL,
    partition      integer NOT NULL,
    group_id       text    NOT NULL,
    next_offset    bigint,
    end_offset     bigint,
    measured_at    timestamptz,
    truncated      boolean NOT NULL,
    reset_revision bigint  NOT NULL DEFAULT 0,
    reason         text,
    reported_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, topic, partition),
    FOREIGN KEY (consumer_id, topic) REFERENCES inbox_subscription ON DELETE CASCADE
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

-- A record whose offset has lost its meaning is stored at offset `-came`. These columns say where it was read.
ALTER TABLE inbox_hold ADD original_cluster_id text, ADD original_topic_id text,
                       ADD original_partition integer, ADD original_offset bigint;
ALTER TABLE inbox_replay ADD cluster_id text, ADD topic_id text;

CREATE OR REPLACE VIEW inbox_replay_hold AS
SELECT r.replay_id,
       NOT EXISTS (SELECT FROM inbox_hold t
                    WHERE t.consumer_id = h.consumer_id AND t.effect_generation = h.effect_generation AND t.topic = h.topic
                      AND t.scope = h.scope AND t.trouble IS NOT NULL AND NOT t.released
                      AND t.came <= h.came) AS goes_on
  FROM inbox_replay r
 CROSS JOIN jsonb_array_elements(r.parts::jsonb) AS part
  JOIN inbox_hold h ON h.consumer_id = r.consumer_id AND h.effect_generation = r.effect_generation AND h.topic = r.topic
                   AND h.partition = (part->>0)::integer
                   AND h.record_offset >= (part->>1)::bigint AND h.record_offset < (part->>2)::bigint
 WHERE (r.scope::jsonb->'events' = '[]' OR r.scope::jsonb->'events' ? h.event_id)
   AND (r.scope::jsonb->>'contract' = h.contract_id) IS NOT FALSE
   AND (r.scope::jsonb->>'payloadVersion' = h.payload_version) IS NOT FALSE;

-- The held records of a bulk decision. `position` is the record's `came`, which survives a change of offset.
CREATE TABLE inbox_bulk_item (
    bulk_id           text COLLATE "C" NOT NULL REFERENCES outbox_bulk,
    position          bigint NOT NULL,
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint NOT NULL,
    topic             text COLLATE "C" NOT NULL,
    scope             bytea  NOT NULL,
    row_version       bigint NOT NULL,
    PRIMARY KEY (bulk_id, position)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The incarnations that relays have seen behind a destination. The first also covers all earlier deliveries.
CREATE TABLE outbox_topic (
    destination   text COLLATE "C" NOT NULL,
    incarnation   integer NOT NULL,
    topic         text COLLATE "C" NOT NULL,
    cluster_id    text,
    topic_id      text,
    first_seen_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    last_seen_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (destination, incarnation)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Every acknowledged offset with its incarnation. A batch acknowledged between the last sighting of one incarnation and
-- the first of the next may be in either: it is listed under the earlier one, as `ambiguous`.
CREATE VIEW outbox_acknowledgement AS
SELECT sent.position, l.destination, t.topic, t.cluster_id, t.topic_id, l.partition,
       nullif(sent.record_offset, -1) AS record_offset, w.written_at AS acknowledged_at,
       next.incarnation IS NOT NULL AS replaced,
       next.incarnation IS NOT NULL AND w.written_at > t.last_seen_at AS ambiguous
  FROM outbox_window w
  JOIN outbox_window opened ON opened.window_id = w.window_id AND opened.phase = 'OPENED'
  JOIN outbox_lane l ON l.lane = w.lane
  JOIN outbox_topic t ON t.destination = l.destination AND (t.incarnation = 1 OR t.first_seen_at <= opened.written_at)
  LEFT JOIN outbox_topic next ON next.destination = t.destination AND next.incarnation = t.incarnation + 1
 CROSS JOIN LATERAL unnest(numbers(w.positions), numbers(w.offsets)) AS sent (position, record_offset)
 WHERE w.phase = 'SETTLED' AND (next.first_seen_at > opened.written_at) IS NOT FALSE;

-- Events sent to a replaced incarnation that a consumer of the topic has neither applied nor stored.
CREATE VIEW inbox_missed_event AS
SELECT DISTINCT s.consumer_id, s.topic, e.position, e.event_id, e.contract_id
  FROM outbox_acknowledgement a
  JOIN inbox_subscription s ON s.topic = a.topic
  JOIN outbox_event e ON e.position = a.position
 WHERE a.replaced
   AND NOT EXISTS (SELECT FROM inbox_consumption c
                    WHERE c.consumer_id = s.consumer_id AND c.effect_generation = 0 AND c.event_id = e.event_id)
   AND NOT EXISTS (SELECT FROM inbox_hold h WHERE h.consumer_id = s.consumer_id AND h.event_id = e.event_id);

-- Keeps the lanes of a binding, and of later ones, closed until `groups` have committed `end_offsets`. Those are
-- measured once the earlier lanes are empty. The row is deleted when the handover is complete.
CREATE TABLE outbox_handover (
    destination      text COLLATE "C" NOT NULL,
    binding_revision integer NOT NULL,
    topic            text    NOT NULL,
    old_partitions   integer NOT NULL,
    groups           text[]  NOT NULL,
    cluster_id       text,
    topic_id         text,
    end_offsets      bigint[],
    PRIMARY KEY (destination, binding_revision)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

CREATE OR REPLACE VIEW outbox_open_lane AS
SELECT l.* FROM outbox_lane l
 WHERE (SELECT authority FROM outbox_gate) = 'POLLING_V2'
   AND NOT EXISTS (SELECT FROM outbox_fence f
                    WHERE f.kind = 'EVERYTHING' OR f.kind = 'DESTINATION' AND f.name = l.destination)
   AND NOT EXISTS (SELECT FROM outbox_handover h
                    WHERE h.destination = l.destination AND h.binding_revision <= l.binding_revision);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (13, 'topic_identity', true, decode('b189db3f210bdc2519fa0c219afc1722b3820db3a28fd80b8aaeccad56ca589193013d40e7094e9f7abf1cc84ee0c986', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 13) <> 'b189db3f210bdc2519fa0c219afc1722b3820db3a28fd80b8aaeccad56ca589193013d40e7094e9f7abf1cc84ee0c986' THEN
    RAISE EXCEPTION 'migration 0013_topic_identity was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 14) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'cutover'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'cutover') THEN
EXECUTE regexp_replace($countersign_step$
-- Cutovers: resumable, approved changes of the system that publishes events.
SET LOCAL search_path = countersign, pg_temp;

CREATE TABLE cutover (
    id            bigint  NOT NULL PRIMARY KEY,
    kind          text    NOT NULL,
    parameters    jsonb   NOT NULL,
    steps         jsonb   NOT NULL,
    state         text    NOT NULL DEFAULT 'PLANNED'
        CHECK (state IN ('PLANNED', 'APPROVED', 'RUNNING', 'ABORTING', 'COMPLETED', 'ABORTED', 'SUPERSEDED')),
    -- The numbers of steps that are complete, and that may have taken effect.
    done          integer NOT NULL DEFAULT 0,
    started       integer NOT NULL DEFAULT 0,
    -- Whether the point of no return has passed.
    committed     boolean NOT NULL DEFAULT false,
    data          jsonb   NOT NULL DEFAULT '{}',
    progress      text,
    error         text,
    planned_by    text    NOT NULL,
    approved_by   text,
    -- The fencing token of the current runner.
    run           bigint  NOT NULL DEFAULT 0,
    -- Set while appends are frozen by this cutover rather than by an operator.
    frozen_at     timestamptz,
    freeze_millis bigint,
    updated_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    CONSTRAINT committed_cutover_is_not_aborted CHECK (NOT committed OR state IN ('RUNNING', 'COMPLETED', 'SUPERSEDED')),
    CONSTRAINT running_cutover_is_approved CHECK (state <> 'RUNNING' OR approved_by IS NOT NULL)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE UNIQUE INDEX cutover_one_unfinished ON cutover ((true)) WHERE state IN ('PLANNED', 'APPROVED', 'RUNNING', 'ABORTING');

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (14, 'cutover', true, decode('c3a237376c6ca499dd2780c6e0845e387ea50ded4661622e187958030fcb2a9895cc5239c1e91a01f7796590453eb0e2', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 14) <> 'c3a237376c6ca499dd2780c6e0845e387ea50ded4661622e187958030fcb2a9895cc5239c1e91a01f7796590453eb0e2' THEN
    RAISE EXCEPTION 'migration 0014_cutover was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 15) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Wire formats. No table is rewritten or scanned, apart from the small catalog tables.
SET LOCAL search_path = countersign, pg_temp;

-- `key_source` is 'record' exactly when the format is, because that format takes the key from the payload.
ALTER TABLE outbox_destination
    ADD COLUMN IF NOT EXISTS format text NOT NULL DEFAULT 'envelope',
    ADD COLUMN IF NOT EXISTS key_source text NOT NULL DEFAULT 'hash';

-- `event_type` is the name that consumers see. The events of a `tombstone` contract are sent with a null value.
ALTER TABLE outbox_contract
    ADD COLUMN IF NOT EXISTS event_type text,
    ADD COLUMN IF NOT EXISTS tombstone boolean NOT NULL DEFAULT false;

-- False for a relay of an earlier release, which would send every event as an envelope.
ALTER TABLE outbox_worker ADD COLUMN IF NOT EXISTS knows_formats boolean NOT NULL DEFAULT false;

-- `wire_format` is null for plain envelopes with the hashed key, and `key_source` is null for the hashed key.
ALTER TABLE outbox_route
    ADD COLUMN IF NOT EXISTS wire_format text,
    ADD COLUMN IF NOT EXISTS key_source text;

-- An event keeps the format that it was appended under. `key_hash` is the positive murmur2 hash of its record key, or
-- null if that key is `partition_key_text`.
ALTER TABLE outbox_event
    ADD COLUMN IF NOT EXISTS wire_format text,
    ADD COLUMN IF NOT EXISTS key_hash integer;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (15, 'wire_formats', true, decode('a3e10ba840512dbd11b81f93ebde5c2d5a93245f3c3682d24ea5a719546f62eae2b58ea4454de2335d5794c3ebbb1573', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 15) <> 'a3e10ba840512dbd11b81f93ebde5c2d5a93245f3c3682d24ea5a719546f62eae2b58ea4454de2335d5794c3ebbb1573' THEN
    RAISE EXCEPTION 'migration 0015_wire_formats was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 16) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'interaction_entry'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'interaction_entry') THEN
EXECUTE regexp_replace($countersign_step$
-- NATS operations. Times are milliseconds since 1970; `due_ms` is NULL once an operation is settled.
SET LOCAL search_path = countersign, pg_temp;

CREATE TABLE interaction_operation (
    operation_id   text COLLATE "C" NOT NULL PRIMARY KEY,
    invocation     text COLLATE "C" NOT NULL UNIQUE,
    name           text   NOT NULL,
    closure_digest text COLLATE "C" NOT NULL,
    state          text   NOT NULL,
    revision       bigint NOT NULL,
    created_ms     bigint NOT NULL,
    updated_ms     bigint NOT NULL,
    due_ms         bigint
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX interaction_operation_due ON interaction_operation (closure_digest, due_ms) WHERE due_ms IS NOT NULL;
CREATE INDEX interaction_operation_settled ON interaction_operation (updated_ms) WHERE due_ms IS NULL;
CREATE INDEX interaction_operation_created ON interaction_operation (created_ms, operation_id);

-- What each revision changed, including request and result payloads.
CREATE TABLE interaction_entry (
    operation_id text COLLATE "C" NOT NULL REFERENCES interaction_operation ON DELETE CASCADE,
    revision     bigint NOT NULL,
    entry        text   NOT NULL,
    PRIMARY KEY (operation_id, revision)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Only NATS executors need this role, so an owner without CREATEROLE can still upgrade.
DO $$
BEGIN
    IF to_regrole('countersign_executor') IS NULL THEN
        CREATE ROLE countersign_executor NOLOGIN;
    END IF;
EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
    NULL;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (16, 'nats_operations', true, decode('0699ca01b62896bdd9fe707b4eef58ce57d6d52594c0354ca08f148f57c892ffc495fbe624f497abfde73a5cc6741720', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 16) <> '0699ca01b62896bdd9fe707b4eef58ce57d6d52594c0354ca08f148f57c892ffc495fbe624f497abfde73a5cc6741720' THEN
    RAISE EXCEPTION 'migration 0016_nats_operations was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 17) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_cdc_connector'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_cdc_connector') THEN
EXECUTE regexp_replace($countersign_step$
-- Managed Debezium connectors. No table is rewritten or scanned.
SET LOCAL search_path = countersign, pg_temp;

-- Null under polling. A trigger that exists only while a connector does fills them at insert: all four for an event
-- that the production connector publishes, and the last two for a shadow connector. `cdc_timestamp` is in UTC and has no
-- time zone, because Debezium's outbox router rejects `timestamptz` and `bigint`.
ALTER TABLE outbox_event
    ADD COLUMN dispatch_authority varchar(16),
    ADD COLUMN publication_epoch bigint,
    ADD COLUMN cdc_destination text,
    ADD COLUMN cdc_timestamp timestamp;

-- One row per connector ever created. Its name is also that of its slot and publication, and is never reused.
CREATE TABLE outbox_cdc_connector (
    id                integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name              text    NOT NULL UNIQUE,
    role              text    NOT NULL CHECK (role IN ('production', 'shadow')),
    -- The expected connector properties. A null value stands for a secret.
    config            jsonb   NOT NULL,
    allow_ordered     boolean NOT NULL,
    allow_unvalidated boolean NOT NULL,
    created_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- The slot's consistent point, and the cluster and timeline that it belongs to.
    start_lsn         pg_lsn,
    server            text,
    -- The publication epoch whose events a production connector publishes.
    epoch             bigint UNIQUE,
    -- The highest position that both Connect's offset and the slot have passed, and when it last advanced.
    covered_lsn       pg_lsn,
    covered_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- A pending event that had committed by `probe_lsn`, so it must be in its topic once that position is covered.
    probe_position    bigint,
    probe_lsn         pg_lsn,
    gap_cause         text,
    gap_detected_at   timestamptz,
    gap_resolved_at   timestamptz,
    retiring          boolean NOT NULL DEFAULT false,
    retired_at        timestamptz
) WITH (vacuum_truncate = off);
CREATE UNIQUE INDEX outbox_cdc_connector_live ON outbox_cdc_connector (role) WHERE retired_at IS NULL;

-- A connector's routes, and how far each topic has been compared. A shadow has one topic and no destination.
CREATE TABLE outbox_cdc_topic (
    connector     integer NOT NULL REFERENCES outbox_cdc_connector,
    topic         text    NOT NULL,
    destination   text COLLATE "C",
    start_offsets jsonb   NOT NULL,
    offsets       jsonb   NOT NULL,
    matched       bigint  NOT NULL DEFAULT 0,
    PRIMARY KEY (connector, topic)
) WITH (vacuum_truncate = off);

-- Events that a connector must publish and that have not been found in its topics yet. `mismatched` means that a record
-- had the event's id but another key, value or topic.
CREATE TABLE outbox_cdc_pending (
    position   bigint  NOT NULL,
    connector  integer NOT NULL,
    mismatched boolean NOT NULL DEFAULT false,
    PRIMARY KEY (connector, position)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
        vacuum_index_cleanup = on);

-- The proof that retention needs, for one batch of events found in a topic. `manifest_sha256` hashes their envelope
-- hashes in position order. The proof is complete when Connect's offset and the slot have both passed `seen_lsn` without
-- a gap; if the connector is retired or backfilled first, `proved_at` is set without those two positions.
CREATE TABLE outbox_cdc_proof (
    id              bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    connector       integer NOT NULL REFERENCES outbox_cdc_connector,
    topic           text    NOT NULL,
    offsets         jsonb   NOT NULL,
    events          integer NOT NULL,
    first_position  bigint  NOT NULL,
    last_position   bigint  NOT NULL,
    manifest_sha256 bytea   NOT NULL,
    seen_lsn        pg_lsn  NOT NULL,
    seen_at         timestamptz NOT NULL DEFAULT clock_timestamp(),
    connect_lsn     pg_lsn,
    slot_lsn        pg_lsn,
    proved_at       timestamptz
) WITH (vacuum_truncate = off);
CREATE INDEX outbox_cdc_proof_open ON outbox_cdc_proof (connector, first_position) WHERE proved_at IS NULL;
CREATE INDEX outbox_cdc_proof_time ON outbox_cdc_proof (connector, topic, seen_at);

-- An event of a managed connector needs no operator. It is CLAIMED until it is found in its topic.
CREATE OR REPLACE TRIGGER record_unverified AFTER INSERT ON outbox_event FOR EACH ROW
    WHEN (new.lane IS NULL AND new.dispatch_authority IS NULL) EXECUTE FUNCTION record_unverified();

CREATE OR REPLACE VIEW outbox_status AS
SELECT e.position, e.event_id, e.contract_id, e.payload_version, e.partition_key_text,
       coalesce(placed.lane, e.lane) AS lane, e.created_at, e.created_by,
       coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
       CASE WHEN d.state <> 'READY' THEN d.state
            WHEN coalesce(placed.lane, e.lane) IS NULL THEN CASE
                WHEN e.dispatch_authority IS NULL THEN 'LEGACY_RECORDED_UNVERIFIED'
                WHEN EXISTS (SELECT FROM outbox_cdc_connector c JOIN outbox_cdc_pending u ON u.connector = c.id
                              WHERE c.epoch = e.publication_epoch AND u.position = e.position) THEN 'CLAIMED'
                ELSE 'DELIVERY_RECORDED' END
            WHEN flight.until IS NOT NULL THEN 'CLAIMED'
            WHEN w.position IS NOT NULL OR p.position IS NOT NULL THEN 'READY'
            ELSE 'DELIVERY_RECORDED' END AS state,
       flight.until AS in_flight_until, d.certainty, d.failure_class, d.reason, head(e.envelope_bytes) AS head
  FROM outbox_event e
  LEFT JOIN outbox_placement placed ON placed.position = e.position
  LEFT JOIN outbox_delivery d ON d.position = e.position
  LEFT JOIN outbox_waiting w ON w.lane = coalesce(placed.lane, e.lane) AND w.position = e.position
  LEFT JOIN outbox_parked p ON p.partition_key_text = e.partition_key_text AND p.position = e.position
  LEFT JOIN LATERAL (
        SELECT worker.lease_until AS until
          FROM outbox_lane l
          JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
          JOIN outbox_window o ON o.lane = l.lane AND o.last_position >= w.position
           AND o.first_position <= w.position AND o.phase = 'OPENED' AND o.written_at >= l.owned_since
         WHERE l.lane = w.lane AND w.position = ANY (numbers(o.positions))
           AND NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED')
         LIMIT 1
  ) AS flight ON true;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (17, 'cdc', true, decode('f6455586eb7283a03440d704cea6dddee04c1da4752eabda017c94f2a21f36bb29c18470aaee892d9d385d61a3a78e20', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 17) <> 'f6455586eb7283a03440d704cea6dddee04c1da4752eabda017c94f2a21f36bb29c18470aaee892d9d385d61a3a78e20' THEN
    RAISE EXCEPTION 'migration 0017_cdc was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 18) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'command_host'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'command_host') THEN
EXECUTE regexp_replace($countersign_step$
-- Sessions that services create on demand: the host's identity, session state, and a queue with retries and cancellation.
SET LOCAL search_path = countersign, pg_temp;

-- One row. Clients see `id` in the `source` of every message, so a database that lost its data is a different host.
CREATE TABLE command_host (
    only_row boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    id       uuid    NOT NULL DEFAULT gen_random_uuid()
) WITH (vacuum_truncate = off);
INSERT INTO command_host DEFAULT VALUES;

-- `state` is the session's view as of `head`.
ALTER TABLE command_session
    ADD COLUMN creator text,
    ADD COLUMN state   text NOT NULL DEFAULT '{}';

-- `failures` counts unexpected errors and expired leases. `in_doubt` marks an attempt that may have had an external
-- effect. `due_at` is the time of admission, or the end of a backoff.
ALTER TABLE command_pending
    ADD COLUMN submitter        text,
    ADD COLUMN attempts         integer     NOT NULL DEFAULT 0,
    ADD COLUMN failures         integer     NOT NULL DEFAULT 0,
    ADD COLUMN in_doubt         boolean     NOT NULL DEFAULT false,
    ADD COLUMN cancel_requested boolean     NOT NULL DEFAULT false,
    ADD COLUMN due_at           timestamptz NOT NULL DEFAULT now();
CREATE INDEX command_due ON command_pending (due_at);

CREATE FUNCTION protect_operator_session() RETURNS trigger
    LANGUAGE plpgsql
AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege('countersign.outbox_audit', 'INSERT') THEN
        RAISE insufficient_privilege USING MESSAGE = 'only countersign_operator can write to the session "operators"';
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER operators_only BEFORE UPDATE ON command_session
    FOR EACH ROW WHEN (OLD.session = 'operators') EXECUTE FUNCTION protect_operator_session();
CREATE TRIGGER operators_only BEFORE INSERT ON command_update
    FOR EACH ROW WHEN (NEW.session = 'operators') EXECUTE FUNCTION protect_operator_session();

-- Only session hosts need this role, so an owner without CREATEROLE can still upgrade.
DO $$
BEGIN
    IF to_regrole('countersign_session') IS NULL THEN
        CREATE ROLE countersign_session NOLOGIN;
    END IF;
EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
    NULL;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (18, 'session_hosts', true, decode('d070fe1d9a6205156d976fdb771d339d13f92033c0072d928fc10d49ce8f8526ffa91d020605483eca27a49290dc0be9', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 18) <> 'd070fe1d9a6205156d976fdb771d339d13f92033c0072d928fc10d49ce8f8526ffa91d020605483eca27a49290dc0be9' THEN
    RAISE EXCEPTION 'migration 0018_session_hosts was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 19) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'layout1_import'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'layout1_import') THEN
EXECUTE regexp_replace($countersign_step$
-- Tracks the import of layout 1, the tables of the first prototype, which live in a schema of the application's.
SET LOCAL search_path = countersign, pg_temp;

-- One row per source schema. `resume_after` is the last key that the current phase has copied. `unpause` says that the
-- import paused delivery and must resume it.
CREATE TABLE layout1_import (
    source       text NOT NULL PRIMARY KEY,
    phase        text NOT NULL
        CHECK (phase IN ('SKIPPED', 'DRAINING', 'PLANNING', 'INBOX', 'EVENTS', 'AUDIT', 'SWITCHING', 'DONE')),
    resume_after text[],
    unpause      boolean NOT NULL DEFAULT false,
    planned      bigint  NOT NULL DEFAULT 0,
    events       bigint  NOT NULL DEFAULT 0,
    inbox_rows   bigint  NOT NULL DEFAULT 0,
    audit_rows   bigint  NOT NULL DEFAULT 0
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The position of each event of the import in progress.
CREATE TABLE layout1_plan (
    position bigint NOT NULL PRIMARY KEY,
    event_id text COLLATE "C" NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (19, 'layout1_import', true, decode('bf9874d01e69539981c96e43b7a95867c0901c17e5bbe30f282bf933b5ad9326bf3f7989981de219cdd857323843be4d', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 19) <> 'bf9874d01e69539981c96e43b7a95867c0901c17e5bbe30f282bf933b5ad9326bf3f7989981de219cdd857323843be4d' THEN
    RAISE EXCEPTION 'migration 0019_layout1_import was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 20) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_adoption'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_adoption') THEN
EXECUTE regexp_replace($countersign_step$
-- Outbox tables that applications keep inserting into, and the rows of those tables that are not events yet.
SET LOCAL search_path = countersign, pg_temp;

-- `name` is the quoted, qualified table name. While HOLDING, the trigger only queues rows, because the previous
-- publisher's remaining rows must go first. While RETURNING, the trigger is gone and the queue drains. `barrier` is the
-- WAL position at which the trigger was installed or removed.
CREATE TABLE outbox_adoption (
    name    text  NOT NULL PRIMARY KEY,
    state   text  NOT NULL CHECK (state IN ('HOLDING', 'ACTIVE', 'RETURNING')),
    mapping jsonb NOT NULL,
    source  jsonb,
    barrier pg_lsn
) WITH (vacuum_truncate = off);

-- Rows are released in the order of `number`, which is negative for those that precede the trigger. `columns` holds the
-- payload, so operators have no privilege on it. There is no foreign key, because a writer's snapshot may be older than
-- the adoption.
CREATE TABLE outbox_adopted_row (
    adoption  text   NOT NULL,
    number    bigint NOT NULL GENERATED BY DEFAULT AS IDENTITY,
    state     text   NOT NULL DEFAULT 'WAITING' CHECK (state IN ('WAITING', 'QUARANTINED', 'BLOCKED')),
    queued_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    key_hash  bytea,
    row_id    text,
    reason    text,
    columns   jsonb  NOT NULL,
    PRIMARY KEY (adoption, state, number)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000);
CREATE INDEX ON outbox_adopted_row (adoption, key_hash, state);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (20, 'adoption', true, decode('e351d2ed7a0bd0b5d3cb17ff05ff1da17d05a29166fffaeee77e1cd5522771e37c7440e5027927399eede258853f420c', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 20) <> 'e351d2ed7a0bd0b5d3cb17ff05ff1da17d05a29166fffaeee77e1cd5522771e37c7440e5027927399eede258853f420c' THEN
    RAISE EXCEPTION 'migration 0020_adoption was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 21) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Schema identity that ignores formatting, and the inbox of consumers in any language.
SET LOCAL search_path = countersign, pg_temp;

-- `json_sha256` of the contract's schema; filled by `route` and by the repeatable migration.
ALTER TABLE outbox_route ADD COLUMN IF NOT EXISTS schema_json_sha256 text;

-- The events that a consumer has applied in its own transactions. It is separate from `inbox_consumption`, so that a
-- webhook receiver can share its database and its name with the subscription that calls it.
CREATE TABLE IF NOT EXISTS inbox_receipt (
    consumer_id    text COLLATE "C" NOT NULL,
    tenant_scope   text COLLATE "C" NOT NULL,
    event_id       text COLLATE "C" NOT NULL,
    content_sha256 bytea NOT NULL,
    received_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, tenant_scope, event_id)
) WITH (vacuum_truncate = off);
CREATE INDEX IF NOT EXISTS inbox_receipt_age ON inbox_receipt (consumer_id, received_at);

-- An event that was written before `purged_before` may have been applied, and its receipt deleted since.
CREATE TABLE IF NOT EXISTS inbox_receipt_horizon (
    consumer_id   text COLLATE "C" NOT NULL PRIMARY KEY,
    purged_before timestamptz NOT NULL
) WITH (vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (21, 'client_support', true, decode('e4b7f624148abc5a50a0aa9c710dc2a039f0e194dbf6ea005d2dc0ff20d60da8000b3173caf2c503a919521185493299', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 21) <> 'e4b7f624148abc5a50a0aa9c710dc2a039f0e194dbf6ea005d2dc0ff20d60da8000b3173caf2c503a919521185493299' THEN
    RAISE EXCEPTION 'migration 0021_client_support was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 22) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_polled_row'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_polled_row') THEN
EXECUTE regexp_replace($countersign_step$
-- The working tables for importing the rows of a polled outbox table. Only one cutover runs at a time, so they serve one
-- table at a time, and they are empty between imports.
SET LOCAL search_path = countersign, pg_temp;

-- The rows that the current pass imports, in the poller's order.
CREATE TABLE outbox_polled_plan (
    number bigint NOT NULL PRIMARY KEY,
    row_id text COLLATE "C" NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Each imported row with its event. `row_sha256` is the hash of the view's row as it was imported.
CREATE TABLE outbox_polled_row (
    row_id          text COLLATE "C" NOT NULL PRIMARY KEY,
    position        bigint NOT NULL,
    status          text   NOT NULL,
    row_sha256      bytea  NOT NULL,
    envelope_sha256 bytea  NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (22, 'polled_tables', true, decode('576a9f14a3ac95643b264625bf4d0d8ae763011c35efd5cf748fd86fc389f8d185af069cb3d3d8f45ca77865baff474a', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 22) <> '576a9f14a3ac95643b264625bf4d0d8ae763011c35efd5cf748fd86fc389f8d185af069cb3d3d8f45ca77865baff474a' THEN
    RAISE EXCEPTION 'migration 0022_polled_tables was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 23) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_development'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_development') THEN
EXECUTE regexp_replace($countersign_step$
-- The mark of a database that `countersign dev` runs on.
SET LOCAL search_path = countersign, pg_temp;

-- Has a row only in a development database, which production profiles reject. `offset_base` is added to the journal's
-- record numbers, so that a new journal does not reuse the offsets of records that subscriptions have stored.
CREATE TABLE outbox_development (
    only_row    boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    marked_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    marked_by   text NOT NULL DEFAULT session_user,
    offset_base bigint NOT NULL DEFAULT 0
) WITH (vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (23, 'development', true, decode('cf3ba8a84d6a8755d677cf0caa43d9c26dffbe4fd00ec8e6addf1e538d71964e7b69a52994bf04690d9fa6ffdc68d168', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 23) <> 'cf3ba8a84d6a8755d677cf0caa43d9c26dffbe4fd00ec8e6addf1e538d71964e7b69a52994bf04690d9fa6ffdc68d168' THEN
    RAISE EXCEPTION 'migration 0023_development was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 24) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Finds events by aggregate, contract and time. `outbox_event` is neither locked nor scanned, and gets no new index: a
-- background job fills these tables behind the writers.
SET LOCAL search_path = countersign, pg_temp;

-- One row summarizes the events at positions `first_position` to `first_position + 959`; two full rows fit in a page.
-- `entries` is sorted, with one number per event: 22 bits of its aggregate id's hash, then 10 bits of its position minus
-- `first_position`. `contracts` has one bit set for each contract's hash. Matches are only candidates.
CREATE TABLE IF NOT EXISTS outbox_history_index (
    first_position bigint      NOT NULL PRIMARY KEY,
    contracts      bigint      NOT NULL,
    earliest       timestamptz NOT NULL,
    latest         timestamptz NOT NULL,
    entries        integer[]   STORAGE PLAIN NOT NULL
) WITH (vacuum_truncate = off);

-- One row, created by the job. Every event below `indexed_below` is indexed. No event can be added below `closed_below`
-- once the transactions in `writers` have ended.
CREATE TABLE IF NOT EXISTS outbox_history_progress (
    only_row      boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    indexed_below bigint  NOT NULL DEFAULT 0,
    closed_below  bigint  NOT NULL DEFAULT 0,
    writers       text[]  NOT NULL DEFAULT '{}',
    swept_at      timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The events of this outbox that a consumer moved to its dead-letter topic. The failure's message may quote the
-- payload, so only its class is kept.
CREATE TABLE IF NOT EXISTS inbox_dead_letter (
    position          bigint NOT NULL,
    consumer_id       text COLLATE "C" NOT NULL,
    effect_generation bigint NOT NULL,
    failure_class     text   NOT NULL,
    sent_at           timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (position, consumer_id, effect_generation)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (24, 'history', true, decode('c0e30af31dfa906eec1f4dd88368225b4c0e5bad465302c7a56d14642204e1712fd836694237731f1facf74f7dbcb290', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 24) <> 'c0e30af31dfa906eec1f4dd88368225b4c0e5bad465302c7a56d14642204e1712fd836694237731f1facf74f7dbcb290' THEN
    RAISE EXCEPTION 'migration 0024_history was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 25) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Sends delivered events again. No table is rewritten or scanned.
SET LOCAL search_path = countersign, pg_temp;

-- The part of a republish that other bulk actions do not have. `outbox_event` has no index by ordering key, so the
-- events of its keys are collected in two scans: positions up to `last_position`, the latest at preview time, and then
-- the batches that the relay has opened since. `horizon_at` is when the first event passes its requeue horizon.
CREATE TABLE IF NOT EXISTS outbox_republish (
    bulk_id        text COLLATE "C" NOT NULL PRIMARY KEY REFERENCES outbox_bulk,
    epoch          bigint      NOT NULL,
    selected       bigint      NOT NULL DEFAULT 0,
    past_horizon   bigint      NOT NULL DEFAULT 0,
    horizon_at     timestamptz NOT NULL DEFAULT 'infinity',
    first_position bigint      NOT NULL,
    last_position  bigint      NOT NULL,
    scanned_to     bigint      NOT NULL,
    batches_to     timestamptz NOT NULL,
    next_batch_at  timestamptz NOT NULL DEFAULT '-infinity',
    finished       boolean     NOT NULL DEFAULT false
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX IF NOT EXISTS outbox_republish_unfinished ON outbox_republish (bulk_id) WHERE NOT finished;

-- The unfinished ordering keys of a republish, processed in the order of `first_position`. Those up to the bulk action's
-- `done_to` were started. `barrier` is a resent event that stays parked, so that live events queue up behind it.
CREATE TABLE IF NOT EXISTS outbox_republish_key (
    partition_key_text text COLLATE "C" NOT NULL,
    bulk_id            text COLLATE "C" NOT NULL,
    first_position     bigint NOT NULL,
    next_position      bigint NOT NULL,
    barrier            bigint,
    PRIMARY KEY (partition_key_text, bulk_id),
    UNIQUE (bulk_id, first_position)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The unprocessed events of those keys, in any state.
CREATE TABLE IF NOT EXISTS outbox_republish_item (
    bulk_id        text COLLATE "C" NOT NULL,
    first_position bigint NOT NULL,
    position       bigint NOT NULL,
    PRIMARY KEY (bulk_id, first_position, position)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- When `resend` last queued the event.
ALTER TABLE outbox_delivery ADD COLUMN IF NOT EXISTS resent_at timestamptz;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (25, 'republish', true, decode('eb391f13c0130dd7fecb6eb94065607619903b6e001fa1c45022ea1a11c920384b50d90351ac3c79860a1fd9782c65d9', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 25) <> 'eb391f13c0130dd7fecb6eb94065607619903b6e001fa1c45022ea1a11c920384b50d90351ac3c79860a1fd9782c65d9' THEN
    RAISE EXCEPTION 'migration 0025_republish was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 26) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_erasure'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_erasure') THEN
EXECUTE regexp_replace($countersign_step$
-- Topic verifications, erasures and retention per contract. It only creates tables.
SET LOCAL search_path = countersign, pg_temp;

-- A comparison of a topic with the delivered events up to `last_position`. `run` identifies the current attempt, which
-- owns the row until `lease_until`. `finished_at` is set only when the report is complete.
CREATE TABLE outbox_verification (
    report_id     text COLLATE "C" NOT NULL PRIMARY KEY,
    state         text NOT NULL DEFAULT 'PENDING' CHECK (state IN ('PENDING', 'RUNNING', 'DONE', 'FAILED')),
    destination   text COLLATE "C" NOT NULL,
    topic         text NOT NULL,
    topic_exists  boolean NOT NULL DEFAULT true,
    since         timestamptz,
    last_position bigint NOT NULL,
    requested_by  text NOT NULL,
    requested_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    finished_at   timestamptz,
    run           bigint,
    attempts      integer NOT NULL DEFAULT 0,
    lease_until   timestamptz NOT NULL DEFAULT '-infinity',
    error         text,
    events        bigint NOT NULL DEFAULT 0,
    records       bigint NOT NULL DEFAULT 0,
    found         bigint NOT NULL DEFAULT 0,
    missing       bigint NOT NULL DEFAULT 0,
    different     bigint NOT NULL DEFAULT 0,
    expired       bigint NOT NULL DEFAULT 0,
    compacted     bigint NOT NULL DEFAULT 0,
    other_topic   bigint NOT NULL DEFAULT 0
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_verification_open ON outbox_verification (requested_at) WHERE state IN ('PENDING', 'RUNNING');

-- A report's problems, each with the event's latest acknowledgement.
CREATE TABLE outbox_verification_item (
    report_id     text COLLATE "C" NOT NULL,
    position      bigint NOT NULL,
    problem       text NOT NULL CHECK (problem IN ('MISSING', 'DIFFERENT')),
    event_id      text,
    partition     integer,
    record_offset bigint,
    PRIMARY KEY (report_id, position)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The events that a run has not found yet. The hashes are the first 16 and 8 bytes of those in `RecordDigest`.
-- `record_at` is the timestamp that the payload sets, if any.
CREATE TABLE outbox_verification_expected (
    run           bigint NOT NULL,
    position      bigint NOT NULL,
    content_hash  bytea NOT NULL,
    key_hash      bytea,
    tombstone     boolean NOT NULL,
    record_at     bigint,
    sent_at       timestamptz,
    partition     integer,
    record_offset bigint,
    id_found      boolean NOT NULL DEFAULT false,
    superseded    boolean NOT NULL DEFAULT false,
    PRIMARY KEY (run, position)
) WITH (fillfactor = 45, vacuum_truncate = off, toast.vacuum_truncate = off);
-- The table is usually empty, so its statistics cannot tell indexes apart. Each lookup can therefore use only one.
CREATE INDEX outbox_verification_expected_content ON outbox_verification_expected (content_hash);
CREATE INDEX outbox_verification_expected_key ON outbox_verification_expected (key_hash) WHERE NOT superseded;
CREATE INDEX outbox_verification_expected_tombstone ON outbox_verification_expected (key_hash, (position + 0)) WHERE tombstone;

-- A request to erase an aggregate or a tenant. `aggregate_id` may be personal data, so only its hash outlives the
-- erasure. `phase` and the two cursors are the progress of the count or the erasure.
CREATE TABLE outbox_erasure (
    erasure_id       text COLLATE "C" NOT NULL PRIMARY KEY,
    state            text NOT NULL DEFAULT 'COUNTING'
        CHECK (state IN ('COUNTING', 'PREVIEWED', 'APPROVED', 'RUNNING', 'DONE', 'CANCELLED')),
    aggregate_id     text COLLATE "C",
    aggregate_sha256 bytea,
    aggregate_type   text,
    tenant_scope     text COLLATE "C",
    requested_by     text NOT NULL,
    requested_at     timestamptz NOT NULL DEFAULT clock_timestamp(),
    reference        text NOT NULL,
    approved_by      text,
    applied_by       text,
    finished_at      timestamptz,
    phase            text NOT NULL DEFAULT 'START',
    next_position    bigint,
    batches_to       timestamptz,
    waiting_for      text,
    advanced_at      timestamptz NOT NULL DEFAULT '-infinity',
    matches          jsonb NOT NULL DEFAULT '{}',
    preview          jsonb NOT NULL DEFAULT '{}',
    erased           jsonb NOT NULL DEFAULT '{}',
    offsets          bigint NOT NULL DEFAULT 0,
    remaining        text[] NOT NULL DEFAULT '{}',
    CONSTRAINT erasure_has_a_subject CHECK (
        CASE WHEN aggregate_sha256 IS NULL THEN tenant_scope IS NOT NULL
             ELSE aggregate_id IS NOT NULL OR state IN ('DONE', 'CANCELLED') END),
    CONSTRAINT erasure_needs_two_people CHECK (
        state NOT IN ('RUNNING', 'DONE') OR (lower(approved_by) NOT IN (lower(requested_by), lower(applied_by))) IS TRUE)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_erasure_active ON outbox_erasure (advanced_at) WHERE state IN ('COUNTING', 'RUNNING');

-- The marker that an erased event leaves. `state` is the event's state at the time.
CREATE TABLE outbox_erased_event (
    position         bigint NOT NULL PRIMARY KEY,
    erasure_id       text COLLATE "C" NOT NULL,
    event_id         text COLLATE "C" NOT NULL,
    aggregate_sha256 bytea NOT NULL,
    aggregate_type   text NOT NULL,
    tenant_scope     text COLLATE "C" NOT NULL,
    destination      text COLLATE "C" NOT NULL,
    contract_id      text COLLATE "C" NOT NULL,
    payload_version  integer NOT NULL,
    state            text NOT NULL,
    created_at       timestamptz NOT NULL,
    erased_at        timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_erased_event_id ON outbox_erased_event (event_id);
CREATE INDEX outbox_erased_event_aggregate ON outbox_erased_event (aggregate_sha256, position);
CREATE INDEX outbox_erased_event_erasure ON outbox_erased_event (erasure_id, position);

-- The topic records that an erasure cannot delete. The offset is null if it is unknown.
CREATE TABLE outbox_erased_offset (
    erasure_id    text COLLATE "C" NOT NULL,
    number        bigint NOT NULL,
    topic         text COLLATE "C" NOT NULL,
    topic_id      text,
    partition     integer,
    record_offset bigint,
    event_id      text COLLATE "C",
    PRIMARY KEY (erasure_id, number)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_erased_offset_record ON outbox_erased_offset (record_offset, partition, topic);

-- The retention periods that replace the profile's for single contract versions.
CREATE TABLE outbox_contract_retention (
    contract_id     text COLLATE "C" NOT NULL,
    payload_version integer NOT NULL,
    period          interval NOT NULL CHECK (period > '0'),
    PRIMARY KEY (contract_id, payload_version)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- With several periods, expired events lie among kept ones. Each period's cursor passes every event once, and queues
-- those that have this period until they can be deleted.
CREATE TABLE outbox_retention_cursor (
    period         interval NOT NULL PRIMARY KEY,
    default_period interval NOT NULL,
    next_position  bigint NOT NULL,
    started_at     timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);
CREATE TABLE outbox_retention_due (
    period   interval NOT NULL,
    position bigint NOT NULL,
    PRIMARY KEY (period, position)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (26, 'erasure', true, decode('58bef270970cb982a2e1fe50ebd713beab0fc87841834387b86846645e2ff1a438dbe2bbbaf8eac359a2ad98f13c05e7', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 26) <> '58bef270970cb982a2e1fe50ebd713beab0fc87841834387b86846645e2ff1a438dbe2bbbaf8eac359a2ad98f13c05e7' THEN
    RAISE EXCEPTION 'migration 0026_erasure was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 27) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Lowers the cost of an append.
SET LOCAL search_path = countersign, pg_temp;

-- The planner assumes ten pages for a table that was never analyzed, and autovacuum ignores one with under 50 changes.
-- Once analyzed, even while empty, the table is planned by its real size: a few routes are scanned, which is cheaper
-- than opening their index.
ANALYZE outbox_route;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (27, 'live_load', true, decode('3ff5aecc5fa744b51ebc80f027cfe31aac2b8e1efacc537cc834a66eaf00da0d287090e6a1a310fa6b316cf30258caa2', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 27) <> '3ff5aecc5fa744b51ebc80f027cfe31aac2b8e1efacc537cc834a66eaf00da0d287090e6a1a310fa6b316cf30258caa2' THEN
    RAISE EXCEPTION 'migration 0027_live_load was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 28) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_skipped_range'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_skipped_range') THEN
EXECUTE regexp_replace($countersign_step$
-- Makes the database's checkpoints authoritative, and lets a subscription follow its destination to a new topic.
SET LOCAL search_path = countersign, pg_temp;

-- Offsets that a consumer never read because another client, such as Kafka's tools, committed past them. `begin_offset`
-- is null if the partition had no checkpoint yet. `end_offset` is exclusive.
CREATE TABLE inbox_skipped_range (
    number       bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    consumer_id  text COLLATE "C" NOT NULL,
    topic        text COLLATE "C" NOT NULL,
    topic_id     text,
    partition    integer NOT NULL,
    begin_offset bigint,
    end_offset   bigint  NOT NULL,
    skipped_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    FOREIGN KEY (consumer_id, topic) REFERENCES inbox_subscription ON DELETE CASCADE ON UPDATE CASCADE
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX inbox_skipped_range_partition ON inbox_skipped_range (consumer_id, topic, partition);

-- Whether a consumer that saves `next_offset` before each commit has owned the partition. Earlier releases copy it from
-- the committed offset, up to two seconds later.
ALTER TABLE inbox_partition ADD checkpointed boolean NOT NULL DEFAULT false;
-- A replay's checkpoints, as {partition: next offset}.
ALTER TABLE inbox_replay ADD checkpoints jsonb NOT NULL DEFAULT '{}';

-- `moved_to` is set once the consumer has read this topic to its end and continued in that one.
ALTER TABLE inbox_subscription ADD subscribed_at timestamptz NOT NULL DEFAULT now(), ADD moved_to text, ADD moved_at timestamptz;
-- The topic that a stored record was read from, if it has followed its subscription to another one.
ALTER TABLE inbox_hold ADD original_topic text;

-- A subscription that left a topic under an earlier release does not return to it: the topic may be long gone.
UPDATE inbox_subscription old SET moved_to = d.topic, moved_at = now()
  FROM outbox_destination d JOIN outbox_topic t USING (destination)
 WHERE t.topic = old.topic AND t.topic <> d.topic
   AND (SELECT max(reported_at) FROM inbox_partition p WHERE p.consumer_id = old.consumer_id AND p.topic = d.topic)
     > (SELECT coalesce(max(reported_at), '-infinity') + interval '1 minute' FROM inbox_partition p
         WHERE p.consumer_id = old.consumer_id AND p.topic = old.topic);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (28, 'inbox_checkpoints', true, decode('995212cdc3aaaa3fde7b7b2b8bffd02730dcbe603665b2310fff8b6641366641e32ce7692545e79ac3d5be7a67b0f76a', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 28) <> '995212cdc3aaaa3fde7b7b2b8bffd02730dcbe603665b2310fff8b6641366641e32ce7692545e79ac3d5be7a67b0f76a' THEN
    RAISE EXCEPTION 'migration 0028_inbox_checkpoints was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 29) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Continuous reconciliation. It only creates tables.
SET LOCAL search_path = countersign, pg_temp;

-- One row. Events below `start_position` predate reconciliation and are not checked. A record written before
-- `expired_before` may belong to an event that retention has deleted.
CREATE TABLE IF NOT EXISTS outbox_reconciliation (
    only_row       boolean     NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    start_position bigint      NOT NULL DEFAULT 0,
    expired_before timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);
INSERT INTO outbox_reconciliation (start_position)
SELECT least(coalesce(max(position) + 1, 0),
             (SELECT min((SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)) FROM outbox_lane l))
  FROM outbox_event
    ON CONFLICT DO NOTHING;

-- The progress of one check: a destination's publication if `consumer_id` is empty, otherwise a subscription to it.
-- Every event below `checked_below` has a result, except those in `in_transit`. The watermark is a position, not a time,
-- so a clock step does not affect it and a restore takes it back together with the evidence.
CREATE TABLE IF NOT EXISTS outbox_account (
    destination      text COLLATE "C" NOT NULL,
    consumer_id      text COLLATE "C" NOT NULL,
    checked_below    bigint   NOT NULL,
    in_transit       bigint[] NOT NULL DEFAULT '{}',
    -- The cursor of the pass that looks for late arrivals.
    rechecked_to     bigint   NOT NULL DEFAULT 0,
    -- Events without usable evidence, and events that retention deleted before they had a result.
    undecidable      bigint   NOT NULL DEFAULT 0,
    expired          bigint   NOT NULL DEFAULT 0,
    -- The remaining columns are used for publication only. No event can be added below `closed_below`, nor below
    -- `closing_below` once the transactions in `writers` have ended.
    closed_below     bigint   NOT NULL DEFAULT 0,
    closing_below    bigint   NOT NULL DEFAULT 0,
    writers          text[]   NOT NULL DEFAULT '{}',
    -- The server and the topic incarnation that were seen last, and the verification that their change started.
    server           text,
    incarnation      integer,
    report_id        text COLLATE "C",
    imported_to      bigint   NOT NULL DEFAULT 0,
    topic_checked_at timestamptz,
    -- By lane: the `position` up to which its batches were examined, and the `tick` and `highest` offset of the latest.
    lane_ends        jsonb    NOT NULL DEFAULT '{}',
    PRIMARY KEY (destination, consumer_id)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

-- A missing event, or a record without an event, which has position 0. The row is deleted when the event arrives.
CREATE TABLE IF NOT EXISTS outbox_discrepancy (
    position        bigint NOT NULL,
    destination     text COLLATE "C" NOT NULL,
    consumer_id     text COLLATE "C" NOT NULL,
    kind            text COLLATE "C" NOT NULL CHECK (kind IN ('NOT_PUBLISHED', 'NOT_IN_TOPIC', 'NOT_CONSUMED', 'UNEXPLAINED')),
    event_id        text COLLATE "C" NOT NULL,
    topic           text,
    partition       integer,
    record_offset   bigint,
    -- For NOT_IN_TOPIC, the delivery generation that was lost.
    generation      bigint,
    found_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    resent_at       timestamptz,
    acknowledged_at timestamptz,
    PRIMARY KEY (position, destination, consumer_id, kind, event_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The contracts that a subscription accepted, and the offsets to which that may have applied. The arrays have one
-- offset per partition; a partition that was added later starts at 0. During a rolling restart the ranges overlap.
CREATE TABLE IF NOT EXISTS inbox_filter (
    consumer_id   text COLLATE "C" NOT NULL,
    topic         text COLLATE "C" NOT NULL,
    number        integer  NOT NULL,
    cluster_id    text,
    topic_id      text,
    contracts     text[]   NOT NULL,
    from_offsets  bigint[] NOT NULL,
    until_offsets bigint[],
    first_seen_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    last_seen_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, topic, number)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (29, 'reconciliation', true, decode('4c64846f184c077ad68db6076cf379a17097b011ec153ed90a1aab5c5f32b574b2539ef65aea6ece52383bd648d21caa', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 29) <> '4c64846f184c077ad68db6076cf379a17097b011ec153ed90a1aab5c5f32b574b2539ef65aea6ece52383bd648d21caa' THEN
    RAISE EXCEPTION 'migration 0029_reconciliation was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 30) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Completes `erasure_needs_two_people`, which compares whole names: a local operator, `local:USER@HOST`, is the same
-- person as that user on another host or with a token. `is_same_person` in domain-core has the same rule.
SET LOCAL search_path = countersign, pg_temp;

-- NOT VALID: a finished erasure cannot be undone, so an existing row must not block the upgrade.
ALTER TABLE outbox_erasure
    DROP CONSTRAINT IF EXISTS erasure_needs_two_users,
    ADD CONSTRAINT erasure_needs_two_users CHECK (
        state NOT IN ('RUNNING', 'DONE') OR NOT (
            (approved_by LIKE 'local:%' OR requested_by LIKE 'local:%')
                AND lower(substring(approved_by, '^(?:local:)?([^@]*)')) = lower(substring(requested_by, '^(?:local:)?([^@]*)'))
            OR (approved_by LIKE 'local:%' OR applied_by LIKE 'local:%')
                AND lower(substring(approved_by, '^(?:local:)?([^@]*)')) = lower(substring(applied_by, '^(?:local:)?([^@]*)'))
        )) NOT VALID;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (30, 'same_person', true, decode('e7a1fec4eace5f3fba9048fab57e17eb55100a9bf188fafb9c78cf63f0f9a51e6aee371944237d7bb0975ed048b02442', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 30) <> 'e7a1fec4eace5f3fba9048fab57e17eb55100a9bf188fafb9c78cf63f0f9a51e6aee371944237d7bb0975ed048b02442' THEN
    RAISE EXCEPTION 'migration 0030_same_person was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 31) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_cluster'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_cluster') THEN
EXECUTE regexp_replace($countersign_step$
-- Records which destinations each relay worker serves, and on which cluster.
SET LOCAL search_path = countersign, pg_temp;

-- A relay of an earlier release leaves these null. Null `destinations` means all of them, and a null `cluster_id` means
-- each destination's active cluster. `cluster_since` is when the worker first reported its cluster.
ALTER TABLE outbox_worker ADD lease_duration interval, ADD destinations text[], ADD cluster_id text,
                          ADD cluster_since timestamptz;

-- The cluster that a destination's events are sent to. `previous_cluster_id` and `changed_at` describe a change that no
-- operator has accepted.
CREATE TABLE outbox_cluster (
    destination         text COLLATE "C" NOT NULL PRIMARY KEY,
    cluster_id          text   NOT NULL,
    refused_cluster_ids text[] NOT NULL DEFAULT '{}',
    previous_cluster_id text,
    changed_at          timestamptz
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

INSERT INTO outbox_cluster (destination, cluster_id)
SELECT DISTINCT ON (destination) destination, cluster_id FROM outbox_topic WHERE cluster_id IS NOT NULL
 ORDER BY destination, incarnation DESC;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (31, 'routes', true, decode('a9d5cb4f5708de7b98e60e62ae84e1220b3f747bfe5fc53132d32ddeeb7fc59f177063d6fb2b728a4a8ab197970b7905', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 31) <> 'a9d5cb4f5708de7b98e60e62ae84e1220b3f747bfe5fc53132d32ddeeb7fc59f177063d6fb2b728a4a8ab197970b7905' THEN
    RAISE EXCEPTION 'migration 0031_routes was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 32) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_group'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_group') THEN
EXECUTE regexp_replace($countersign_step$
-- Ties each consumer group to one live database, and lets a copy become an independent outbox.
SET LOCAL search_path = countersign, pg_temp;

-- This database's status in a consumer group. Its members carry `rank` in their Kafka client id, and the lowest rank in
-- a group owns it. A copy inherits the row, so `rank` counts only while `instance` equals `database_instance()`.
-- `highest_rank` keeps new ranks above earlier ones whatever the clocks say. The last four columns are set while a member
-- of another database owns the group.
CREATE TABLE inbox_group (
    group_id      text COLLATE "C" NOT NULL,
    cluster_id    text COLLATE "C" NOT NULL,
    instance      text NOT NULL,
    rank          bigint,
    highest_rank  bigint,
    rival_rank    bigint,
    rival_host    text,
    rival_seen_at timestamptz,
    refused_since timestamptz,
    PRIMARY KEY (group_id, cluster_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The database instance on which `serve` last ran without being refused. At most one row.
CREATE TABLE outbox_served_instance (
    only_row boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    instance text NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- One row for each store id that `outbox detach` has replaced.
CREATE TABLE outbox_former_store (
    store_id    uuid NOT NULL PRIMARY KEY,
    detached_at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);

-- A refused database has no open lane, which also stops relays of earlier releases.
CREATE OR REPLACE VIEW outbox_open_lane AS
SELECT l.* FROM outbox_lane l
 WHERE (SELECT authority FROM outbox_gate) = 'POLLING_V2'
   AND NOT EXISTS (SELECT FROM inbox_group WHERE refused_since IS NOT NULL)
   AND NOT EXISTS (SELECT FROM outbox_fence f
                    WHERE f.kind = 'EVERYTHING' OR f.kind = 'DESTINATION' AND f.name = l.destination)
   AND NOT EXISTS (SELECT FROM outbox_handover h
                    WHERE h.destination = l.destination AND h.binding_revision <= l.binding_revision);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (32, 'database_copies', true, decode('9679ce63217fccfe3fa3a7c6dadb72a2132a6a97e531c7dd6d22051b8f807cb0407a3aa6c4d14c83a956a4ea05b85f18', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 32) <> '9679ce63217fccfe3fa3a7c6dadb72a2132a6a97e531c7dd6d22051b8f807cb0407a3aa6c4d14c83a956a4ea05b85f18' THEN
    RAISE EXCEPTION 'migration 0032_database_copies was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 33) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Orders batches, topic changes and verifications by a logical clock, because the server's clock can be set back.
SET LOCAL search_path = countersign, pg_temp;

-- A value of this sequence is a tick. An older row takes its time in microseconds as its tick, which is below them all.
CREATE SEQUENCE IF NOT EXISTS logical_clock START 4611686018427387904;
-- Running relays and consumers need it at once. R__6_privileges.sql narrows this to their roles.
GRANT USAGE ON SEQUENCE logical_clock TO PUBLIC;

-- Existing batches keep a null tick, so that the table is not rewritten.
ALTER TABLE outbox_window ADD IF NOT EXISTS tick bigint, ALTER tick SET DEFAULT nextval('logical_clock');

-- `after_position` is the newest event at the first sighting. It places the events that have no batch, as under CDC.
ALTER TABLE outbox_topic ADD IF NOT EXISTS first_seen_tick bigint, ALTER first_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS last_seen_tick bigint, ALTER last_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS after_position bigint;
UPDATE outbox_topic SET first_seen_tick = extract(epoch FROM first_seen_at) * 1000000, last_seen_tick = extract(epoch FROM last_seen_at) * 1000000
 WHERE first_seen_tick IS NULL;

ALTER TABLE inbox_subscription ADD IF NOT EXISTS subscribed_tick bigint, ALTER subscribed_tick SET DEFAULT nextval('logical_clock'),
                               ADD IF NOT EXISTS moved_tick bigint;
UPDATE inbox_subscription SET subscribed_tick = extract(epoch FROM subscribed_at) * 1000000, moved_tick = extract(epoch FROM moved_at) * 1000000
 WHERE subscribed_tick IS NULL;

ALTER TABLE outbox_former_store ADD IF NOT EXISTS detached_tick bigint NOT NULL DEFAULT nextval('logical_clock');
ALTER TABLE outbox_discrepancy ADD IF NOT EXISTS found_tick bigint NOT NULL DEFAULT nextval('logical_clock');

-- `worker` is the number of the relay worker whose process has the current run. It is null for a run of the CLI.
ALTER TABLE outbox_verification ADD IF NOT EXISTS requested_tick bigint, ALTER requested_tick SET DEFAULT nextval('logical_clock'),
                                ADD IF NOT EXISTS worker bigint;
ALTER TABLE outbox_verification_expected ADD IF NOT EXISTS sent_tick bigint;

-- The destination's former topics that are still to be searched for the records of lost transactions.
ALTER TABLE outbox_account ADD IF NOT EXISTS former_topics text[] NOT NULL DEFAULT '{}';

-- Its result columns change.
DROP FUNCTION IF EXISTS acknowledgements(bigint[], boolean);

CREATE OR REPLACE VIEW outbox_acknowledgement AS
SELECT sent.position, l.destination, t.topic, t.cluster_id, t.topic_id, l.partition,
       nullif(sent.record_offset, -1) AS record_offset, w.written_at AS acknowledged_at,
       next.incarnation IS NOT NULL AS replaced,
       next.incarnation IS NOT NULL AND ticks.acknowledged > t.last_seen_tick AS ambiguous
  FROM outbox_window w
  JOIN outbox_window opened ON opened.window_id = w.window_id AND opened.phase = 'OPENED'
 CROSS JOIN LATERAL (SELECT coalesce(opened.tick, (extract(epoch FROM opened.written_at) * 1000000)::bigint) AS sent,
                            coalesce(w.tick, (extract(epoch FROM w.written_at) * 1000000)::bigint) AS acknowledged) AS ticks
  JOIN outbox_lane l ON l.lane = w.lane
  JOIN outbox_topic t ON t.destination = l.destination AND (t.incarnation = 1 OR t.first_seen_tick <= ticks.sent)
  LEFT JOIN outbox_topic next ON next.destination = t.destination AND next.incarnation = t.incarnation + 1
 CROSS JOIN LATERAL unnest(numbers(w.positions), numbers(w.offsets)) AS sent (position, record_offset)
 WHERE w.phase = 'SETTLED' AND (next.first_seen_tick > ticks.sent) IS NOT FALSE;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (33, 'logical_clock', true, decode('95ac301aa13cebb5ca8b102900f46ac6e68e93e981a2a48f9b822541215bbfbe05ba661278e085aadf167abf53460736', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 33) <> '95ac301aa13cebb5ca8b102900f46ac6e68e93e981a2a48f9b822541215bbfbe05ba661278e085aadf167abf53460736' THEN
    RAISE EXCEPTION 'migration 0033_logical_clock was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 34) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_process'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_process') THEN
EXECUTE regexp_replace($countersign_step$
-- Stores each relay process's findings, so that `countersign status` can read them from any machine.
SET LOCAL search_path = countersign, pg_temp;

-- `token` is that of the process's row in `outbox_worker`, whose lease shows that the process is alive. `ages` has the
-- age in seconds of each finding at `reported_at`. `blocked` means that a finding stops the relay.
CREATE TABLE outbox_process (
    token       bytea    NOT NULL PRIMARY KEY,
    name        text     NOT NULL,
    version     text     NOT NULL,
    blocked     boolean  NOT NULL,
    findings    jsonb    NOT NULL,
    ages        bigint[] NOT NULL,
    reported_at timestamptz NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (34, 'process_reports', true, decode('7aef40aeff4ebc27f13a786d2d91684ed0db2aaeb7f2a6e9f9e0710e2b8ffc30e42faff8569326089827426e79511edc', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 34) <> '7aef40aeff4ebc27f13a786d2d91684ed0db2aaeb7f2a6e9f9e0710e2b8ffc30e42faff8569326089827426e79511edc' THEN
    RAISE EXCEPTION 'migration 0034_process_reports was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 35) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Optional rules for appends (A10). Unlike a contract's terms, they may change.
SET LOCAL search_path = countersign, pg_temp;

-- `requires_sequence` is stored only here, because `outbox_contract` is immutable.
ALTER TABLE outbox_route
    ADD COLUMN IF NOT EXISTS requires_sequence boolean NOT NULL DEFAULT false,
    ADD COLUMN IF NOT EXISTS requires_validation boolean NOT NULL DEFAULT false;
ALTER TABLE outbox_destination ADD COLUMN IF NOT EXISTS requires_validation boolean NOT NULL DEFAULT false;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (35, 'append_rules', true, decode('9d83ebac9d3ab8b9389c06b9976ad0f8f48b10a772d003bb0fedab528f66ea92aa16e840c7fc3646c11e45d6c92d0f41', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 35) <> '9d83ebac9d3ab8b9389c06b9976ad0f8f48b10a772d003bb0fedab528f66ea92aa16e840c7fc3646c11e45d6c92d0f41' THEN
    RAISE EXCEPTION 'migration 0035_append_rules was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 36) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Changes no table. Its number keeps earlier releases from reinstalling their functions and views.
SET LOCAL search_path = countersign, pg_temp;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (36, 'inbox_lookups', true, decode('35db09286148422092b83a85e82ef1aab94496109dbda8b6d423a014cec825f0c145f7bf617941d45b54b8c8dc79129f', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 36) <> '35db09286148422092b83a85e82ef1aab94496109dbda8b6d423a014cec825f0c145f7bf617941d45b54b8c8dc79129f' THEN
    RAISE EXCEPTION 'migration 0036_inbox_lookups was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 37) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Lets the replicas of a subscription accept different contracts during a rolling deploy.
SET LOCAL search_path = countersign, pg_temp;

-- The ticks place a filter's first and latest renewal among the relay's batches; an existing filter has no first one.
-- `resumed_at` is its first renewal after the latest interruption.
ALTER TABLE inbox_filter ADD IF NOT EXISTS first_seen_tick bigint, ALTER first_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS last_seen_tick bigint, ALTER last_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS resumed_at timestamptz;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (37, 'filter_deploys', true, decode('db957f52b345b373521229efaceb679cfb5f6384108eca571f5dc3892aff7e88b353984572d0ce54da7560d3fbee81cb', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 37) <> 'db957f52b345b373521229efaceb679cfb5f6384108eca571f5dc3892aff7e88b353984572d0ce54da7560d3fbee81cb' THEN
    RAISE EXCEPTION 'migration 0037_filter_deploys was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 38) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_former_partition'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_former_partition') THEN
EXECUTE regexp_replace($countersign_step$
-- An operator's decision on a relation in a connector's slot that may have been a partition of the table being adopted.
-- The handover deletes it after use.
SET LOCAL search_path = countersign, pg_temp;

CREATE TABLE outbox_former_partition (
    adoption text    NOT NULL,
    relation text    NOT NULL,
    publish  boolean NOT NULL,
    PRIMARY KEY (adoption, relation)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (38, 'former_partitions', true, decode('d92dcff2878920659d812fcd6e376f763f5436b291069fa5fecba3ad07d28f8ec3e29b3a2737f8314385c798eeb716ad', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 38) <> 'd92dcff2878920659d812fcd6e376f763f5436b291069fa5fecba3ad07d28f8ec3e29b3a2737f8314385c798eeb716ad' THEN
    RAISE EXCEPTION 'migration 0038_former_partitions was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 39) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Finds the batches that contain a position without reading all later ones. Most batches end within 128 positions of
-- their start, so `outbox_window_around` finds them; this index has the others. The relay waits while it is built.
SET LOCAL search_path = countersign, pg_temp;

CREATE INDEX IF NOT EXISTS outbox_window_wide ON outbox_window USING gist (int8range(first_position, last_position, '[]'))
 WHERE last_position - first_position > 128;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (39, 'wide_batches', true, decode('d4a3290a43a51528ca2d5f92353fc90ccfce1d0b1e326506518911cfbeba01ec415916179d6c80dd7d30e237da50cda0', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 39) <> 'd4a3290a43a51528ca2d5f92353fc90ccfce1d0b1e326506518911cfbeba01ec415916179d6c80dd7d30e237da50cda0' THEN
    RAISE EXCEPTION 'migration 0039_wide_batches was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 40) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Cursors, indexes and counts that keep the cost of a background step independent of the number of stored events.
SET LOCAL search_path = countersign, pg_temp;

-- `advanced_at` is when the watermark last moved. `unexplained_to` is the cursor of the pass over unexplained records.
ALTER TABLE outbox_account ADD IF NOT EXISTS advanced_at timestamptz NOT NULL DEFAULT now(),
                           ADD IF NOT EXISTS unexplained_to text COLLATE "C" NOT NULL DEFAULT '';

-- The cursors of the passes over `outbox_retention_due` and over old batch records.
ALTER TABLE outbox_retention_cursor ADD IF NOT EXISTS rechecked_to bigint NOT NULL DEFAULT 0,
                                    ADD IF NOT EXISTS batches_to timestamptz NOT NULL DEFAULT '-infinity';

-- The table is empty until a loss fills it, and for an empty table any index looks as good as another. Only the statements that
-- are meant to use these partial indexes repeat their conditions.
CREATE INDEX IF NOT EXISTS outbox_discrepancy_account ON outbox_discrepancy (destination, consumer_id, position) WHERE position > 0;
CREATE INDEX IF NOT EXISTS outbox_discrepancy_event ON outbox_discrepancy (event_id);
CREATE INDEX IF NOT EXISTS outbox_discrepancy_open
    ON outbox_discrepancy (kind, destination, consumer_id, coalesce(resent_at, '-infinity'), position) WHERE num_nulls(acknowledged_at) = 1;

-- The sum of `change` is the number of such discrepancies. Triggers only insert rows, so that writers never wait for each
-- other, and reconciliation merges them.
CREATE TABLE IF NOT EXISTS outbox_discrepancy_count (
    destination  text COLLATE "C" NOT NULL,
    consumer_id  text COLLATE "C" NOT NULL,
    kind         text COLLATE "C" NOT NULL,
    acknowledged boolean NOT NULL,
    change       bigint  NOT NULL,
    id           uuid    NOT NULL DEFAULT gen_random_uuid(),
    PRIMARY KEY (destination, consumer_id, id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Finds an event's batches as `batches_between` does. A function would run with the reader's privileges.
CREATE OR REPLACE VIEW outbox_status AS
SELECT e.position, e.event_id, e.contract_id, e.payload_version, e.partition_key_text,
       coalesce(placed.lane, e.lane) AS lane, e.created_at, e.created_by,
       coalesce(d.delivery_generation, 1) AS delivery_generation, coalesce(d.row_version, 0) AS row_version,
       CASE WHEN d.state <> 'READY' THEN d.state
            WHEN coalesce(placed.lane, e.lane) IS NULL THEN CASE
                WHEN e.dispatch_authority IS NULL THEN 'LEGACY_RECORDED_UNVERIFIED'
                WHEN EXISTS (SELECT FROM outbox_cdc_connector c JOIN outbox_cdc_pending u ON u.connector = c.id
                              WHERE c.epoch = e.publication_epoch AND u.position = e.position) THEN 'CLAIMED'
                ELSE 'DELIVERY_RECORDED' END
            WHEN flight.until IS NOT NULL THEN 'CLAIMED'
            WHEN w.position IS NOT NULL OR p.position IS NOT NULL THEN 'READY'
            ELSE 'DELIVERY_RECORDED' END AS state,
       flight.until AS in_flight_until, d.certainty, d.failure_class, d.reason, head(e.envelope_bytes) AS head
  FROM outbox_event e
  LEFT JOIN outbox_placement placed ON placed.position = e.position
  LEFT JOIN outbox_delivery d ON d.position = e.position
  LEFT JOIN outbox_waiting w ON w.lane = coalesce(placed.lane, e.lane) AND w.position = e.position
  LEFT JOIN outbox_parked p ON p.partition_key_text = e.partition_key_text AND p.position = e.position
  LEFT JOIN LATERAL (
        SELECT worker.lease_until AS until
          FROM outbox_lane l
          JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
         CROSS JOIN LATERAL (
                SELECT o.window_id, o.phase, o.lane, o.first_position, o.written_at, o.positions FROM outbox_window o
                 WHERE o.lane = l.lane AND o.last_position BETWEEN w.position AND w.position + 128
                 UNION ALL
                SELECT o.window_id, o.phase, o.lane, o.first_position, o.written_at, o.positions FROM outbox_window o
                 WHERE o.last_position - o.first_position > 128 AND int8range(o.first_position, o.last_position, '[]') @> w.position
                OFFSET 0) AS o
         WHERE l.lane = w.lane AND o.lane = l.lane AND o.first_position <= w.position AND o.phase = 'OPENED'
           AND o.written_at >= l.owned_since AND w.position = ANY (numbers(o.positions))
           AND NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED' OFFSET 0)
         LIMIT 1
  ) AS flight ON true;

-- When a process last repeated its report, to the minute.
ALTER TABLE outbox_process ADD IF NOT EXISTS confirmed_at timestamptz NOT NULL DEFAULT now();

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (40, 'bounded_steps', true, decode('aa5a77033d88e6e2048d49bfa7ebaa990b5d896b0593881e75d1edd8212e9510c7cdbde330c636b2e413f140cef1e3d6', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 40) <> 'aa5a77033d88e6e2048d49bfa7ebaa990b5d896b0593881e75d1edd8212e9510c7cdbde330c636b2e413f140cef1e3d6' THEN
    RAISE EXCEPTION 'migration 0040_bounded_steps was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 41) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Lets every verification's result count, and reconciliation watch the start of each log.
SET LOCAL search_path = countersign, pg_temp;

-- `log_starts` has the start offsets at which a loss was last noticed, and `lost_start` asks for its verification. `followed_at` is
-- when `lane_ends` last changed. Other outboxes publish to a `shared_topic` under the same destination name.
ALTER TABLE outbox_account ADD IF NOT EXISTS log_starts bigint[] NOT NULL DEFAULT '{}',
                           ADD IF NOT EXISTS lost_start boolean NOT NULL DEFAULT false,
                           ADD IF NOT EXISTS followed_at timestamptz NOT NULL DEFAULT '-infinity',
                           ADD IF NOT EXISTS shared_topic boolean NOT NULL DEFAULT false;

-- `imported_to` is the position up to which a report's items have become discrepancies, and null after the last. Finished reports
-- may be out of date, and are left alone. `oldest_incarnation` is the earliest incarnation of which an event was found.
ALTER TABLE outbox_verification ADD IF NOT EXISTS imported_to bigint, ALTER imported_to SET DEFAULT 0,
                                ADD IF NOT EXISTS oldest_incarnation integer;
UPDATE outbox_verification SET imported_to = 0 WHERE state <> 'DONE' OR report_id IN (SELECT report_id FROM outbox_account);
CREATE INDEX IF NOT EXISTS outbox_verification_unimported ON outbox_verification (destination, requested_tick)
 WHERE state = 'DONE' AND imported_to IS NOT NULL AND missing + different > 0;

-- Whether a compacted topic has any record with the event's key.
ALTER TABLE outbox_verification_expected ADD IF NOT EXISTS key_found boolean NOT NULL DEFAULT false;

-- The destinations that a relay has reported as DESTINATION_CHANGED, until their verification starts. This is not a column of
-- `outbox_account`, because a relay's report must not wait for every step of reconciliation.
CREATE TABLE IF NOT EXISTS outbox_changed_destination (
    destination text COLLATE "C" NOT NULL PRIMARY KEY
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (41, 'verdicts', true, decode('079e3c40c3d2b6ec2309a74c75660322f23550a4cf6b67c9645b18585f6a355152a28855ac9bdb283df31b23f8ba50d5', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 41) <> '079e3c40c3d2b6ec2309a74c75660322f23550a4cf6b67c9645b18585f6a355152a28855ac9bdb283df31b23f8ba50d5' THEN
    RAISE EXCEPTION 'migration 0041_verdicts was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 42) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- A quarantined row blocks its key on its own topic only. `topic` is set when a row is quarantined or blocked. It is
-- empty if it is unknown, and the row then blocks its key on every topic.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_adopted_row ADD COLUMN IF NOT EXISTS topic text NOT NULL DEFAULT '';
CREATE INDEX IF NOT EXISTS outbox_adopted_row_blocking ON outbox_adopted_row (adoption, key_hash, topic) WHERE state <> 'WAITING';

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (42, 'adopted_row_topics', true, decode('e0ac7abcb94b74a888d86a78f28cbfa68040d0f81a3c1e86a1eec7c9b48f07c9c47d995e12ddc58020ff084dc006fc1a', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 42) <> 'e0ac7abcb94b74a888d86a78f28cbfa68040d0f81a3c1e86a1eec7c9b48f07c9c47d995e12ddc58020ff084dc006fc1a' THEN
    RAISE EXCEPTION 'migration 0042_adopted_row_topics was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 43) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Whether an adopted table's trigger only queues its rows, or appends them inline where it can. A direct append can
-- overtake a queued row, so existing adoptions stay inline.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_adoption ADD COLUMN IF NOT EXISTS capture_mode text NOT NULL DEFAULT 'inline' CHECK (capture_mode IN ('inline', 'queue'));
ALTER TABLE outbox_adoption ALTER capture_mode SET DEFAULT 'queue';

-- Set when the trigger is found missing or disabled, until an operator confirms that the rows of that period are dealt with.
ALTER TABLE outbox_adoption ADD COLUMN IF NOT EXISTS missed_rows boolean NOT NULL DEFAULT false;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (43, 'capture_modes', true, decode('8f4ed46897c5418816fd8ab9ec07097ffe96b6c8900117dff48361e3beb5101c92e786d6bde08268f4930c9ff2d8036b', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 43) <> '8f4ed46897c5418816fd8ab9ec07097ffe96b6c8900117dff48361e3beb5101c92e786d6bde08268f4930c9ff2d8036b' THEN
    RAISE EXCEPTION 'migration 0043_capture_modes was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 44) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- The identities behind operators' names, so that the two-person rule recognizes one person under two names.
SET LOCAL search_path = countersign, pg_temp;

-- Written before each step of a two-person action. The three hashes are of the token's `sub`, of the claim that is stable across
-- clients (empty if there is none), and of its client. `pairwise` means that the issuer gives each client another `sub`.
CREATE TABLE IF NOT EXISTS operator_identity (
    name     text COLLATE "C" NOT NULL,
    subject  bytea       NOT NULL,
    person   bytea       NOT NULL,
    client   bytea       NOT NULL,
    pairwise boolean     NOT NULL,
    seen_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (name, subject, person, client)
);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (44, 'operator_identities', true, decode('5bec2f6ba7bd4f488dcc4fcefc103d9942995208c48cfa9b1be49d5b3b8d29e7a5ac306d061c6b3f9dee32baf3da21e1', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 44) <> '5bec2f6ba7bd4f488dcc4fcefc103d9942995208c48cfa9b1be49d5b3b8d29e7a5ac306d061c6b3f9dee32baf3da21e1' THEN
    RAISE EXCEPTION 'migration 0044_operator_identities was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 45) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Keeps the append times of a compensated event and its replacement.
SET LOCAL search_path = countersign, pg_temp;

-- `outbox_event.created_at` ascends with the position, and a bulk compensation gives the two events each other's positions.
-- For them alone, this is the real time: earlier for the compensated event, and later for its replacement.
ALTER TABLE outbox_delivery ADD IF NOT EXISTS appended_at timestamptz;

WITH restored AS (
    UPDATE outbox_delivery d SET appended_at = (
        SELECT min(timestamptz 'epoch' + (substring(a.details, '"appendedAtMicros":(\d+)') || ' us')::interval)
          FROM outbox_event e JOIN outbox_audit a ON a.subject = e.event_id COLLATE "default"
         WHERE e.position = d.position AND a.act = 'compensate')
     WHERE d.state = 'COMPENSATED' AND d.appended_at IS NULL
    RETURNING d.position / 960 * 960 AS first_position, d.appended_at
)
UPDATE outbox_history_index i SET earliest = r.earliest
  FROM (SELECT first_position, min(appended_at) AS earliest FROM restored GROUP BY 1) AS r
 WHERE i.first_position = r.first_position AND r.earliest < i.earliest;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (45, 'append_times', true, decode('e3ed3a01c1b681a14824fac8c3843bfc6258045b4c038599969079f4befe11ca9048f86ad5fd966d19f9c1a3589a23d1', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 45) <> 'e3ed3a01c1b681a14824fac8c3843bfc6258045b4c038599969079f4befe11ca9048f86ad5fd966d19f9c1a3589a23d1' THEN
    RAISE EXCEPTION 'migration 0045_append_times was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 46) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_cleanup_rule'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_cleanup_rule') THEN
EXECUTE regexp_replace($countersign_step$
-- Remembers the settings under which topics deleted records, because brokers report only the current ones.
SET LOCAL search_path = countersign, pg_temp;

-- `setting` is the retention in milliseconds for AGE, identifies the limit for SIZE, and is `delete.retention.ms` for COMPACTION.
-- A rule can explain the deletions that had happened by `checked_at`, when the partitions began at `starts`. UNKNOWN stands for
-- the settings from before this table existed.
CREATE TABLE outbox_cleanup_rule (
    destination text COLLATE "C" NOT NULL,
    incarnation integer     NOT NULL,
    kind        text        NOT NULL CHECK (kind IN ('AGE', 'SIZE', 'COMPACTION', 'UNKNOWN')),
    setting     bigint      NOT NULL,
    in_force    boolean     NOT NULL DEFAULT true,
    starts      bigint[]    NOT NULL DEFAULT '{}',
    checked_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (destination, incarnation, kind, setting)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- A loss that is already being verified is not excused.
INSERT INTO outbox_cleanup_rule (destination, incarnation, kind, setting)
SELECT destination, max(incarnation), 'UNKNOWN', 0 FROM outbox_topic
 WHERE destination NOT IN (SELECT destination FROM outbox_account WHERE report_id IS NOT NULL AND log_starts <> '{}')
 GROUP BY destination;

-- In a development database, the events that were delivered before a relay first saw a topic went to the journal of `dev`.
UPDATE outbox_reconciliation SET start_position = greatest(start_position, (
    SELECT max(last_position) + 1 FROM outbox_window
     WHERE phase = 'SETTLED' AND written_at < coalesce((SELECT min(first_seen_at) FROM outbox_topic), 'infinity')))
 WHERE EXISTS (SELECT FROM outbox_development);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (46, 'cleanup_rules', true, decode('8850eceafb533db4702c0e3b82d139b2e31d908b95368f945b3d402c051fe57ba597fc74a482943021c7d7efdf9120de', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 46) <> '8850eceafb533db4702c0e3b82d139b2e31d908b95368f945b3d402c051fe57ba597fc74a482943021c7d7efdf9120de' THEN
    RAISE EXCEPTION 'migration 0046_cleanup_rules was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 47) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- The value of `operators.person-claim` under which an identity was last seen: empty for the default, null if it was not recorded.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE operator_identity ADD COLUMN IF NOT EXISTS claim text;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (47, 'person_claims', true, decode('5b7d9abb8558b3c41bc408818a8f07926a68eab45d8c81e04a918b27dd975334e61450de22f6df2dcd8fb29784c43c62', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 47) <> '5b7d9abb8558b3c41bc408818a8f07926a68eab45d8c81e04a918b27dd975334e61450de22f6df2dcd8fb29784c43c62' THEN
    RAISE EXCEPTION 'migration 0047_person_claims was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 48) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_header_set'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_header_set') THEN
EXECUTE regexp_replace($countersign_step$
-- Partitioners, declared headers, request ids and capability levels. Only the small catalog tables change.
SET LOCAL search_path = countersign, pg_temp;

-- An event names its declared headers in `wire_format`, as FORMAT@REVISION. A revision is a hash of the declarations, so it
-- has the same meaning after a restore.
CREATE TABLE outbox_header_set (
    revision text COLLATE "C" NOT NULL PRIMARY KEY,
    headers  jsonb NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_header_set FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

-- A worker serves only the destinations up to its own `capability_level`. A destination's level never falls.
ALTER TABLE outbox_worker ADD capability_level integer NOT NULL DEFAULT 0;
ALTER TABLE outbox_destination ADD capability_level integer NOT NULL DEFAULT 0,
                               ADD partitioner text NOT NULL DEFAULT 'murmur2',
                               ADD header_revision text COLLATE "C",
                               ADD normalizes_request_ids boolean NOT NULL DEFAULT false;

-- `partitioner` is null for murmur2.
ALTER TABLE outbox_route ADD partitioner text, ADD normalizes_request_ids boolean NOT NULL DEFAULT false;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (48, 'destination_options', true, decode('3b831ddbc7545a67b3d688a7de1a6e9756f54282e9df097c996f913a8f757e6b495cf821e4e5447c8b8c31211c0fca1d', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 48) <> '3b831ddbc7545a67b3d688a7de1a6e9756f54282e9df097c996f913a8f757e6b495cf821e4e5447c8b8c31211c0fca1d' THEN
    RAISE EXCEPTION 'migration 0048_destination_options was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 49) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Where a subscription began, and how it identifies other producers' records.
SET LOCAL search_path = countersign, pg_temp;

-- `start_offsets` has the first offset of each partition of the topic `start_topic_id`, and is null after a start at the earliest records.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS start_offsets bigint[], ADD IF NOT EXISTS start_topic_id text, ADD IF NOT EXISTS id_rule text;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (49, 'subscription_starts', true, decode('af8c4931b305353303d0de4203080ea49d5b153c432dfea511d16aee4834c00ecd925f2f7c5d6b8345a9fc256a11c753', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 49) <> 'af8c4931b305353303d0de4203080ea49d5b153c432dfea511d16aee4834c00ecd925f2f7c5d6b8345a9fc256a11c753' THEN
    RAISE EXCEPTION 'migration 0049_subscription_starts was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 50) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_adopted_floor'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_adopted_floor') THEN
EXECUTE regexp_replace($countersign_step$
-- Where each adopted table's queue begins, and what its former connector would have done.
SET LOCAL search_path = countersign, pg_temp;

-- No waiting row has a number below `floor`. The transactions that drew the numbers up to `closed` have ended, and that holds up to
-- `closing` once `writers` have. A row is replaced instead of updated, so that an old snapshot leaves no chain of versions to follow.
-- It is valid only for the `numbering` under which it was written.
CREATE TABLE outbox_adopted_floor (
    adoption  text   NOT NULL,
    revision  bigint NOT NULL,
    numbering text   NOT NULL,
    floor     bigint NOT NULL,
    closed    bigint NOT NULL,
    closing   bigint NOT NULL,
    writers   text[] NOT NULL,
    PRIMARY KEY (adoption, revision)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Written before a handover, so it can precede its row in `outbox_adoption`. `lists` is `application_core::adopt::TableLists`.
-- `failover` means that the connector's slot was synchronized to standbys.
CREATE TABLE outbox_adoption_source (
    adoption text    NOT NULL PRIMARY KEY,
    lists    jsonb,
    failover boolean NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Every insert, inside the application's commit, parsed this check.
ALTER TABLE outbox_adopted_row DROP CONSTRAINT IF EXISTS outbox_adopted_row_state_check;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (50, 'adoption_state', true, decode('81b0aff6e4a8ed5f3b668941c7b88c09ce43f94567a7e43e827fb69a5952c513116cb3dc4375dadc1a94430dc7da0964', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 50) <> '81b0aff6e4a8ed5f3b668941c7b88c09ce43f94567a7e43e827fb69a5952c513116cb3dc4375dadc1a94430dc7da0964' THEN
    RAISE EXCEPTION 'migration 0050_adoption_state was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 51) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_schema_pin'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_schema_pin') THEN
EXECUTE regexp_replace($countersign_step$
-- The registry id and schema under which each contract version is sent. `digest` is a hash of both, by which relays cache encoders.
SET LOCAL search_path = countersign, pg_temp;

CREATE TABLE outbox_schema_pin (
    contract_id     text COLLATE "C" NOT NULL,
    payload_version integer NOT NULL,
    format          text    NOT NULL,
    schema_id       integer NOT NULL,
    definition      text    NOT NULL,
    digest          text    NOT NULL,
    PRIMARY KEY (contract_id, payload_version, format)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_schema_pin FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (51, 'schema_pins', true, decode('07ff5e3f89bb59c8ed5cc36c93b390aa6f29b8e64b702b3692a3c5b885ca0a158906ef0166839f83247d6010adb2330f', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 51) <> '07ff5e3f89bb59c8ed5cc36c93b390aa6f29b8e64b702b3692a3c5b885ca0a158906ef0166839f83247d6010adb2330f' THEN
    RAISE EXCEPTION 'migration 0051_schema_pins was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 52) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Appends call `mark_unverified` instead, because evaluating this trigger's condition cost each of them 3%. Under another
-- authority the trigger stays, for appends that are still running the previous function.
SET LOCAL search_path = countersign, pg_temp;

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_gate WHERE authority <> 'POLLING_V2') THEN
        DROP TRIGGER IF EXISTS record_unverified ON outbox_event;
    END IF;
END $$;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (52, 'unverified_trigger', true, decode('8e1328f66b1feedc90ffb2e731f6bb74b54fd3c7fdef106f2e7ced68ccd79327c84eb918da7ba6723dad4e7e53b4cc61', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 52) <> '8e1328f66b1feedc90ffb2e731f6bb74b54fd3c7fdef106f2e7ced68ccd79327c84eb918da7ba6723dad4e7e53b4cc61' THEN
    RAISE EXCEPTION 'migration 0052_unverified_trigger was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 53) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Only the relay writes batch records, and each of its statements parsed this constraint again.
ALTER TABLE countersign.outbox_window DROP CONSTRAINT IF EXISTS outbox_window_phase_check;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (53, 'batch_phase', true, decode('c7d16d08f61d4255fe5197aa18dde9cb066350c0c5bf72b9f7a4ea97c52fba276cbb703f3bfed6ae096034cf9cd6701d', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 53) <> 'c7d16d08f61d4255fe5197aa18dde9cb066350c0c5bf72b9f7a4ea97c52fba276cbb703f3bfed6ae096034cf9cd6701d' THEN
    RAISE EXCEPTION 'migration 0053_batch_phase was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 54) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'outbox_scheduled'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'outbox_scheduled') THEN
EXECUTE regexp_replace($countersign_step$
-- Events that enter the outbox later, and contract versions that accept no more appends.
SET LOCAL search_path = countersign, pg_temp;

-- `number` is drawn from `outbox_position`, and is the envelope's sequence. `attempt_at` is when the runner next reads the
-- row: `due_at`, later if it had to wait, or null in a detached copy.
CREATE TABLE outbox_scheduled (
    number          bigint      NOT NULL,
    due_at          timestamptz NOT NULL,
    attempt_at      timestamptz,
    payload_version integer     NOT NULL,
    event_id        text COLLATE "C" PRIMARY KEY,
    contract_id     text COLLATE "C" NOT NULL,
    destination     text COLLATE "C" NOT NULL,
    tenant_scope    text COLLATE "C" NOT NULL,
    aggregate_type  text        NOT NULL,
    aggregate_id    text COLLATE "C" NOT NULL,
    traceparent     text,
    tracestate      text,
    schema_sha256   text,
    envelope_bytes  bytea       NOT NULL,
    envelope_sha256 bytea       NOT NULL,
    created_by      text        NOT NULL DEFAULT session_user,
    failure         text
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_scheduled_attempt ON outbox_scheduled (attempt_at, due_at, number);
CREATE INDEX outbox_scheduled_due ON outbox_scheduled (due_at, number);
CREATE INDEX outbox_scheduled_aggregate ON outbox_scheduled (aggregate_id, tenant_scope, aggregate_type, destination, due_at, number);

ALTER TABLE outbox_route ADD retired_reason text;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (54, 'scheduling_and_retirement', true, decode('b72ccaff5a5c19a9e5c8fd9a7fbdb3b2de9e6db91e9a59794e131eaebf7a6e2f1b3ec2585f17e8f8819239f9118a6715', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 54) <> 'b72ccaff5a5c19a9e5c8fd9a7fbdb3b2de9e6db91e9a59794e131eaebf7a6e2f1b3ec2585f17e8f8819239f9118a6715' THEN
    RAISE EXCEPTION 'migration 0054_scheduling_and_retirement was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 55) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- What a subscription needs to know in order to tell a lost record from one that it was never meant to read.
SET LOCAL search_path = countersign, pg_temp;

-- Topics that did not exist when a subscription with `start = "latest"` first ran.
CREATE TABLE IF NOT EXISTS inbox_awaited_topic (
    consumer_id text COLLATE "C",
    topic       text COLLATE "C",
    PRIMARY KEY (consumer_id, topic)
) WITH (vacuum_truncate = off);

-- `id_rule_used` is null if an earlier release may have used the rule. `initial_partitions` is the partition count when
-- the subscription first read this incarnation of the topic.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS id_rule_used boolean, ADD IF NOT EXISTS initial_partitions integer,
                               ADD IF NOT EXISTS filtered bigint NOT NULL DEFAULT 0;

-- The highest checkpoint from which the partition has moved back.
ALTER TABLE inbox_partition ADD IF NOT EXISTS rewound_from bigint;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (55, 'subscription_evidence', true, decode('5bb25d5cdb7c981a0894b738f462a45cf58d7cbe701c9f058ee1763f044c9c867e86230219d47c8b078df0ef2b5fc46f', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 55) <> '5bb25d5cdb7c981a0894b738f462a45cf58d7cbe701c9f058ee1763f044c9c867e86230219d47c8b078df0ef2b5fc46f' THEN
    RAISE EXCEPTION 'migration 0055_subscription_evidence was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 56) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Schedule keys, and the evidence that reconciliation and retirement need about scheduled events.
SET LOCAL search_path = countersign, pg_temp;

-- An application's own name for a pending event.
ALTER TABLE outbox_scheduled ADD IF NOT EXISTS schedule_key text COLLATE "C";
CREATE UNIQUE INDEX IF NOT EXISTS outbox_scheduled_key ON outbox_scheduled (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL;

-- The content of an unexplained record, as `explains_record` compares it.
ALTER TABLE outbox_discrepancy ADD IF NOT EXISTS fingerprint text;

-- Uses of a contract version that `outbox_event` does not show: schedules, and appends whose events were deleted. Writers only
-- insert rows, so that they never wait for each other, and retention deletes all but each version's latest.
CREATE TABLE IF NOT EXISTS outbox_contract_use (
    used_at         timestamptz NOT NULL,
    id              uuid        NOT NULL DEFAULT gen_random_uuid(),
    payload_version integer     NOT NULL,
    contract_id     text COLLATE "C" NOT NULL,
    PRIMARY KEY (contract_id, payload_version, used_at, id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (56, 'schedule_keys', true, decode('c50a423e05e4623cb8528dfa485da5d4cb7d490e835721d7e2c55744a9b7f7c513ff3734c27dfc9b29cc0629bb541f6e', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 56) <> 'c50a423e05e4623cb8528dfa485da5d4cb7d490e835721d7e2c55744a9b7f7c513ff3734c27dfc9b29cc0629bb541f6e' THEN
    RAISE EXCEPTION 'migration 0056_schedule_keys was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 57) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- An event's earlier failures, for its timeline. The trigger `remember_failure` writes them, and `event_failures` reads them.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_delivery ADD IF NOT EXISTS failures jsonb;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (57, 'event_failures', true, decode('46a2a0915ba7217240f8c12ecd019cf6efd1fb415c08a1eaf5e0d5af25d875a2e1dcf061a6a54311f233f0c6271f81dd', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 57) <> '46a2a0915ba7217240f8c12ecd019cf6efd1fb415c08a1eaf5e0d5af25d875a2e1dcf061a6a54311f233f0c6271f81dd' THEN
    RAISE EXCEPTION 'migration 0057_event_failures was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 58) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_pause'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_pause') THEN
EXECUTE regexp_replace($countersign_step$
-- Lets operators see, pause and repair a failing subscription. No table is rewritten; one index scans `inbox_hold`.
SET LOCAL search_path = countersign, pg_temp;

-- A subscription's latest pause. It is in force while `resumed_at` is null.
CREATE TABLE inbox_pause (
    consumer_id text COLLATE "C" PRIMARY KEY,
    paused_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    resumed_at  timestamptz
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The problems that a subscription's members have reported, and that do not stall it. See `note_incident`.
CREATE TABLE inbox_incident (
    consumer_id text COLLATE "C",
    code        text COLLATE "C",
    detail      text NOT NULL,
    occurrences bigint NOT NULL DEFAULT 1,
    noted_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, code)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The `group-prefix` with which a subscription last ran. One that has never had a prefix has no row.
CREATE TABLE inbox_group_prefix (
    consumer_id text COLLATE "C" PRIMARY KEY,
    prefix      text
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Null for the skips of earlier releases.
ALTER TABLE inbox_consumption ADD skipped boolean;

ALTER TABLE inbox_hold ADD held_by_operator boolean NOT NULL DEFAULT false;
CREATE INDEX inbox_hold_retrying ON inbox_hold (stored_at) WHERE retry_at IS NOT NULL;

-- The result of `republish_reordering`.
ALTER TABLE outbox_republish ADD out_of_order jsonb NOT NULL DEFAULT '{}';

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (58, 'subscription_controls', true, decode('ba5b51b5f4e4e70fbc4e54cbc0eadb72b32c9cdfe0f2360d294b867b119252852e372f7b3e700d3906e7380c021424e8', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 58) <> 'ba5b51b5f4e4e70fbc4e54cbc0eadb72b32c9cdfe0f2360d294b867b119252852e372f7b3e700d3906e7380c021424e8' THEN
    RAISE EXCEPTION 'migration 0058_subscription_controls was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 59) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_hold_count'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_hold_count') THEN
EXECUTE regexp_replace($countersign_step$
-- Lets idle consumers notice changes to their stored records without reading them. One index scans `inbox_hold`.
SET LOCAL search_path = countersign, pg_temp;

-- The sums over a partition's rows are its number of stored records and a version. See `R__5_heartbeat.sql`.
CREATE TABLE inbox_hold_count (
    consumer_id       text COLLATE "C",
    effect_generation bigint,
    topic             text COLLATE "C",
    partition         integer,
    shard             uuid DEFAULT gen_random_uuid(),
    records           bigint NOT NULL,
    changes           bigint NOT NULL DEFAULT 1,
    PRIMARY KEY (consumer_id, effect_generation, topic, partition, shard)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

CREATE INDEX inbox_hold_due ON inbox_hold (retry_at) WHERE retry_at IS NOT NULL;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (59, 'hold_counts', true, decode('710b68faa6d2edb09803043e70f71ab5c2d852ce341c0e300798bef93dccc78a7e999f2b26f7e906f28d36dcc7fa5723', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 59) <> '710b68faa6d2edb09803043e70f71ab5c2d852ce341c0e300798bef93dccc78a7e999f2b26f7e906f28d36dcc7fa5723' THEN
    RAISE EXCEPTION 'migration 0059_hold_counts was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 60) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- What the inbox keeps about other producers' records. No table is rewritten or scanned.
SET LOCAL search_path = countersign, pg_temp;

-- Null unless an id rule identified the record. See `are_twins`.
ALTER TABLE inbox_consumption ADD IF NOT EXISTS twin_hash bytea;
ALTER TABLE inbox_hold ADD IF NOT EXISTS twin_hash bytea;

ALTER TABLE inbox_subscription ADD IF NOT EXISTS unwraps_unions boolean;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (60, 'record_metadata', true, decode('a78d3579cf6be468dd44ed6fe45db972fc6482e303378e35b91bd033495db8e6da17a605d2b1059f19e3fb0bb1030593', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 60) <> 'a78d3579cf6be468dd44ed6fe45db972fc6482e303378e35b91bd033495db8e6da17a605d2b1059f19e3fb0bb1030593' THEN
    RAISE EXCEPTION 'migration 0060_record_metadata was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 61) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- `purge_receipts` has changed. This number keeps earlier releases from reinstalling their own definition.
SET LOCAL search_path = countersign, pg_temp;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (61, 'receipt_retention', true, decode('b312c88c4f739e1c92e87f190cb673c7e6bd09bba6cf5c4b2d561328db7293c31ebdc467d6412cf89f90900ffe326aec', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 61) <> 'b312c88c4f739e1c92e87f190cb673c7e6bd09bba6cf5c4b2d561328db7293c31ebdc467d6412cf89f90900ffe326aec' THEN
    RAISE EXCEPTION 'migration 0061_receipt_retention was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 62) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- Defines the state of a stored record for every count, list, selection and health rule. No table is read or rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- Stored records without payloads and response bodies. For operators a released record is still held, because it can fail
-- again. Filter by the `is_` columns, which use the partial indexes.
CREATE OR REPLACE VIEW inbox_stored_record AS
SELECT CASE WHEN released THEN 'RELEASED' WHEN trouble IS NOT NULL THEN 'HELD' WHEN retry_at IS NOT NULL THEN 'RETRYING' ELSE 'QUEUED' END AS state,
       trouble IS NOT NULL AS is_held,
       trouble IS NULL AND retry_at IS NOT NULL AS is_retrying,
       -- Retrying, or released and in backoff after another failure.
       retry_at IS NOT NULL AND (trouble IS NULL OR released) AS is_scheduled,
       consumer_id, effect_generation, topic, partition, record_offset, scope, tenant_scope, event_id, contract_id,
       trouble, reason, released, held_by_operator, row_version, came, stored_at, attempts, retry_at,
       (failures -> 0 ->> 'at')::timestamptz AS first_failed_at,
       failures -> -1 ->> 'status' AS last_status, failures -> -1 ->> 'reason' AS last_reason
  FROM inbox_hold;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (62, 'record_state', true, decode('7c9ed63034fc8d5b70a8248c3b9ea6280926c956595314d69b8271124fac6e38e459f0cb03fe137963ff84cd4fda9943', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 62) <> '7c9ed63034fc8d5b70a8248c3b9ea6280926c956595314d69b8271124fac6e38e459f0cb03fe137963ff84cd4fda9943' THEN
    RAISE EXCEPTION 'migration 0062_record_state was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 63) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_delivery_count'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_delivery_count') THEN
EXECUTE regexp_replace($countersign_step$
-- The last hour of each subscription's deliveries, for the console's charts.
SET LOCAL search_path = countersign, pg_temp;

-- A member numbers its own minutes, so a repeated write replaces its row and the member's clock does not matter.
CREATE TABLE inbox_delivery_count (
    consumer_id text COLLATE "C",
    member      bigint,
    minute      bigint,
    started_at  timestamptz NOT NULL,
    applied     bigint NOT NULL,
    failed      bigint NOT NULL,
    PRIMARY KEY (consumer_id, member, minute)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX inbox_delivery_count_by_age ON inbox_delivery_count (started_at);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (63, 'delivery_counts', true, decode('e05f1250940a7cdfd7f88a9948012f6704f1476eef0b86674081b600a6fdf0463cd74fd333f27c4df4b20b30d1bf49d6', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 63) <> 'e05f1250940a7cdfd7f88a9948012f6704f1476eef0b86674081b600a6fdf0463cd74fd333f27c4df4b20b30d1bf49d6' THEN
    RAISE EXCEPTION 'migration 0063_delivery_counts was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 64) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = ''
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '') THEN
EXECUTE regexp_replace($countersign_step$
-- The layout and comments of the functions have changed, and with them their digest. This number
-- keeps earlier releases from reinstalling their own text.
SET LOCAL search_path = countersign, pg_temp;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (64, 'function_layout', true, decode('5332579bd83e814cf212113ceadab0bb4e4dbe519eb02e25c0f73f8beb41184283cfce1c6102db70053564f3750ac069', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 64) <> '5332579bd83e814cf212113ceadab0bb4e4dbe519eb02e25c0f73f8beb41184283cfce1c6102db70053564f3750ac069' THEN
    RAISE EXCEPTION 'migration 0064_function_layout was applied with different content; use the build that created this schema';
END IF;

IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = 65) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = 'inbox_decision'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'inbox_decision') THEN
EXECUTE regexp_replace($countersign_step$
-- The records that a subscription has dead-lettered or an operator has skipped, until Kafka's
-- committed offset has passed them. R__5_decisions.sql has the rules.
SET LOCAL search_path = countersign, pg_temp;

-- The hashes and the id tell the record from another one at the same offset.
CREATE TABLE inbox_decision (
    consumer_id     text COLLATE "C",
    topic           text COLLATE "C",
    partition       integer,
    record_offset   bigint,
    envelope_sha256 bytea NOT NULL,
    key_sha256      bytea,
    event_id        text,
    PRIMARY KEY (consumer_id, topic, partition, record_offset)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES (65, 'inbox_decisions', true, decode('4066bcf5fd8bcb668b045d48e395ec3bccb5b5d79dab086764a9ff1b3d33c9dca40552589ca69313f0ddd4213ee9603e', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = 65) <> '4066bcf5fd8bcb668b045d48e395ec3bccb5b5d79dab086764a9ff1b3d33c9dca40552589ca69313f0ddd4213ee9603e' THEN
    RAISE EXCEPTION 'migration 0065_inbox_decisions was applied with different content; use the build that created this schema';
END IF;

-- A later release keeps its own functions and privileges.
IF NOT EXISTS (SELECT FROM countersign.migration WHERE version > 65) THEN
EXECUTE $countersign_step$
-- Makes Citus commit in two phases. It does nothing on other servers.
DO $guard$
DECLARE
    target record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'citus') THEN
        RETURN;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('countersign.citus_guard')) THEN
        -- Without a primary key, a publication FOR ALL TABLES would reject the DELETE.
        CREATE TABLE IF NOT EXISTS countersign.citus_guard (only_row boolean PRIMARY KEY);
        SET LOCAL citus.enable_ddl_propagation = on;
        PERFORM citus_add_local_table_to_metadata('countersign.citus_guard');
        SET LOCAL citus.enable_ddl_propagation = off;
    END IF;
    CREATE OR REPLACE FUNCTION countersign.require_two_phase_commit() RETURNS trigger
        LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET citus.enable_local_execution = on
    AS $$
    BEGIN
        DELETE FROM countersign.citus_guard WHERE only_row;
        RETURN NULL;
    END $$;
    REVOKE ALL ON FUNCTION countersign.require_two_phase_commit FROM PUBLIC;
    FOR target IN
-- The tables that share a user's transaction, and do not yet make Citus commit it in two phases.
SELECT c.relname::text AS name, shared.operations
  FROM (VALUES ('outbox_event', 'INSERT'), ('outbox_scheduled', 'INSERT OR UPDATE OR DELETE'), ('outbox_adopted_row', 'INSERT'),
               ('inbox_receipt', 'INSERT'), ('inbox_consumption', 'INSERT'), ('command_update', 'INSERT')) AS shared (name, operations)
  JOIN pg_class c ON c.relnamespace = to_regnamespace('countersign') AND c.relname = shared.name
 WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (c.oid, 'citus_guard') AND tgenabled = 'A')
    OR NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('countersign.citus_guard'))

    LOOP
        EXECUTE format('CREATE OR REPLACE TRIGGER citus_guard BEFORE %s ON countersign.%I '
                       'FOR EACH STATEMENT EXECUTE FUNCTION countersign.require_two_phase_commit()', target.operations, target.name);
        EXECUTE format('ALTER TABLE countersign.%I ENABLE ALWAYS TRIGGER citus_guard', target.name);
    END LOOP;
END $guard$

$countersign_step$;
EXECUTE regexp_replace($countersign_step$
-- Current definitions of the functions that applications append with. Rule numbers refer to
-- docs/internals/protocol.md.
--
-- Start at `append`, which inserts the row that `build_event` computes. A position is an event's
-- number in the outbox, and a lane is the queue of one topic partition. `position >> 16 & 7` is the
-- partition of `outbox_waiting` that holds a position; see `truncate_drained` in
-- R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Kafka's `positive(murmur2(key))` for a key of any length.
CREATE OR REPLACE FUNCTION murmur2(key bytea) RETURNS integer LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    bytes  bytea := key || '\x000000'::bytea;
    length integer := octet_length(key);
    hash   bigint := 2538058380 # length; -- the seed 0x9747b28c
    word   bigint;
BEGIN
    -- 1540483477 is the multiplier 0x5bd1e995; 4294967295 keeps 32 bits.
    FOR start IN 0..length - 1 BY 4 LOOP
        word := get_byte(bytes, start) + get_byte(bytes, start + 1) * 256 + get_byte(bytes, start + 2) * 65536
              + get_byte(bytes, start + 3) * 16777216::bigint;
        IF start + 4 <= length THEN
            word := word * 1540483477 & 4294967295;
            hash := (hash * 1540483477 # (word # (word >> 24)) * 1540483477) & 4294967295;
        ELSE
            hash := (hash # word) * 1540483477 & 4294967295;
        END IF;
    END LOOP;

    hash := (hash # (hash >> 13)) * 1540483477 & 4294967295;
    RETURN (hash # (hash >> 15)) & 2147483647;
END $$;

-- Kafka's default partitioner, for a key of hexadecimal digits (L1).
CREATE OR REPLACE FUNCTION partition_of(key text, partitions integer) RETURNS integer LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE
    RETURN murmur2(key::bytea) % partitions;

-- The `key_hash` of a key under the partitioner `crc32` or `fnv1a`: an unsigned number, stored in a signed integer.
CREATE OR REPLACE FUNCTION partitioner_hash(partitioner text, key bytea) RETURNS integer LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    -- The CRC-32 remainders of the sixteen four-bit values.
    remainders CONSTANT bigint[] := '[0:15]={0,498536548,997073096,651767980,1994146192,1802195444,1303535960,1342533948,'
                                    '3988292384,4027552580,3604390888,3412177804,2607071920,2262029012,2685067896,3183342108}';
    hash bigint;
BEGIN
    IF partitioner = 'crc32' THEN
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

    -- Sarama takes the absolute value of the signed hash.
    RETURN least(hash, 4294967296 - hash)::bit(32)::integer;
END $$;

-- The partition of a stored event, from its `partition_key_text` and `key_hash`.
CREATE OR REPLACE FUNCTION partition_of_event(key text, key_hash integer, partitions integer) RETURNS integer
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN coalesce(((key_hash::bigint & 4294967295) % partitions)::integer, partition_of(key, partitions));

-- The text that places and orders an event of the `record` format: its key, or its aggregate id if the key is null.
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

-- Returns a valid correlation or causation id unchanged, and any other as a readable prefix and a hash.
CREATE OR REPLACE FUNCTION normalize_request_id(value text) RETURNS text LANGUAGE sql STABLE STRICT PARALLEL SAFE
    RETURN CASE WHEN is_token(value, 128) THEN value ELSE
        ltrim(regexp_replace(left(value, 64) COLLATE "C", '[^A-Za-z0-9._:-]', '_', 'g') || '-', '._:-')
        || left(encode(sha256(convert_to(value, 'UTF8')), 'hex'), 16) END;

-- Accepts NFC text of visible characters separated by single spaces, so that ids that look equal are equal.
CREATE OR REPLACE FUNCTION is_visible_text(value text) RETURNS boolean
    LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE
AS $$
BEGIN
    RETURN octet_length(value) BETWEEN 1 AND 256 AND value IS NFC NORMALIZED AND value !~ (
        '^ |  | $|[\x01-\x1f\x7f-\xa0\xad\u034f\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2'
        '\u115f\u1160\u1680\u17b4\u17b5\u180b-\u180f\u2000-\u200f\u2028-\u202f\u205f-\u206f\u2800'
        '\u3000\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffb\U000110bd\U000110cd\U00013430-\U0001343f'
        '\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff]') COLLATE "C";
END $$;

-- `is_visible_text` with an inlined fast path for ASCII.
CREATE OR REPLACE FUNCTION is_visible(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 256 AND value ~ '^[!-~]+( [!-~]+)*$' COLLATE "C" OR is_visible_text(value);

-- Why a payload is not acceptable JSON, or null. PostgreSQL's parser is recursive, and raises an error when its stack ends.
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

-- Lists every reason why `append` rejected an event, naming the field and its limit but never the value (A4). Keep the
-- conditions in step with `build_event`.
CREATE OR REPLACE FUNCTION findings(
    contract text, version integer, aggregate_id text, payload text, sequence bigint, event_index integer,
    event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
    traceparent text, tracestate text, tenant_id text, schema_sha256 text
) RETURNS text[] LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT array_agg(finding)
    FROM (SELECT) AS one
    LEFT JOIN outbox_contract c ON c.contract_id = contract AND c.payload_version = version
    LEFT JOIN outbox_destination d ON d.destination = c.destination
    LEFT JOIN outbox_route r ON r.contract_id = contract AND r.payload_version = version
    -- An oversized payload is not parsed. An unknown contract has no limit, so 1 MiB stands in.
    LEFT JOIN LATERAL (SELECT payload_finding(payload) AS malformed
                        WHERE (octet_length(payload) > coalesce(d.maximum_payload_bytes, 1048576)) IS NOT TRUE OFFSET 0) AS parsed ON true
    CROSS JOIN LATERAL (VALUES
        (c.contract_id IS NULL AND NOT EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'contract: not published in this database'),
        (c.contract_id IS NULL AND EXISTS (SELECT FROM outbox_contract WHERE contract_id = contract),
            'version: not published in this database'),
        (r.retired_reason IS NOT NULL, 'version: retired by an operator: ' || r.retired_reason),
        (NOT is_visible(aggregate_id) IS TRUE,
            'aggregate_id: must be 1 to 256 bytes of visible characters, normalized (NFC), with single spaces between them'),
        (malformed IS NOT NULL, malformed),
        (octet_length(payload) > d.maximum_payload_bytes,
            format('payload: must be at most %s bytes for this destination', d.maximum_payload_bytes)),
        (sequence NOT BETWEEN 0 AND 9007199254740991, 'sequence: must be between 0 and 9007199254740991'),
        (sequence IS NULL AND r.requires_sequence, 'sequence: missing; this contract requires the aggregate''s version'),
        (event_index >= 0 IS NOT TRUE, 'event_index: must be 0 or more'),
        (NOT is_token(event_id, 96), 'event_id: must be 1 to 96 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        -- Without a route, it is unknown whether these two ids would be normalized.
        (NOT is_token(correlation_id, 128) AND NOT r.normalizes_request_ids,
            'correlation_id: must be 1 to 128 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        (NOT is_token(causation_id, 128) AND NOT r.normalizes_request_ids,
            'causation_id: must be 1 to 128 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit'),
        (NOT is_token(tenant_id, 96) OR lower(tenant_id) = 'system',
            'tenant_id: must be 1 to 96 characters of A-Z a-z 0-9 . _ : -, starting with a letter or digit, and not "system"'),
        (tenant_id IS NULL AND d.tenants = 'required', 'tenant_id: missing; this outbox requires a tenant on every event'),
        (tenant_id IS NOT NULL AND d.tenants = 'forbidden', 'tenant_id: not allowed; this outbox forbids tenants'),
        (occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z', 'occurred_at: the year must be between 1 and 9999'),
        (findings.schema_sha256 IS NULL AND r.requires_validation,
            'schema_sha256: missing; this destination accepts only validated payloads, so append through a client library'),
        (findings.schema_sha256 <> c.schema_sha256 AND findings.schema_sha256 IS DISTINCT FROM r.schema_json_sha256,
            'schema_sha256: does not match the published schema')
    ) AS checked (wrong, finding)
    WHERE wrong
$$;

-- Lists the contract versions that `append` would reject whatever the event, one per line, for an application to check at
-- start-up. `schemas` maps names such as `shop.order.placed.v1` to a schema's hash, or to null. A retired version is not
-- listed if the caller has a later one, so that a leftover file cannot keep an application from restarting.
CREATE OR REPLACE FUNCTION check_contracts(schemas json) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(string_agg(key || ': ' || finding, E'\n' ORDER BY key COLLATE "C"), '')
      FROM (SELECT key, CASE
                WHEN contract_id IS NULL THEN 'not published in this database; run `countersign contracts publish`'
                WHEN value <> schema_sha256 AND value IS DISTINCT FROM schema_json_sha256
                    THEN 'does not match the published schema; revert the file and put the change in a new version'
                WHEN retired_reason IS NOT NULL AND payload_version = max(payload_version) OVER (PARTITION BY contract_id)
                    THEN 'retired by an operator; remove it from the application, or run `countersign contracts unretire`'
                END AS finding
              FROM json_each_text(schemas) LEFT JOIN outbox_route ON contract_id || '.v' || payload_version = key) AS checked
$$;

-- Validates an event, draws its position and computes its row, for `append` and `append_many` to insert. It runs with
-- their privileges and search path. `known` is null, or the route as read under the sequence lock.
-- An event without a lane is also marked as unverified. Changing the results needs a numbered migration that drops the function.
CREATE OR REPLACE FUNCTION build_event(
    contract text, aggregate_id text, payload text, INOUT sequence bigint, event_index integer, version integer,
    INOUT event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
    INOUT traceparent text, INOUT tracestate text, tenant_id text, schema_sha256 text, known countersign.outbox_route,
    OUT place bigint, OUT now timestamptz, OUT lane integer, OUT key text, OUT key_hash integer,
    OUT wire_format text, OUT envelope bytea, OUT envelope_sha256 bytea
) LANGUAGE plpgsql
AS $$
DECLARE
    invalid  boolean;
    scope    bytea;
    members  text;
    sent_key bytea;
    reasons  text;
BEGIN
    -- Drawn first: the sequence lock orders this append against changes to the gate (see `hold_appends`).
    place := nextval('countersign.outbox_position');
    now := clock_timestamp();

    -- READ COMMITTED sees the current route. An older snapshot may not, so it locks the row and gets a serialization
    -- failure if the route has changed.
    IF known.open THEN
        NULL;
    ELSIF current_setting('transaction_isolation') = 'read committed' THEN
        SELECT * INTO known FROM countersign.outbox_route WHERE contract_id = contract AND payload_version = version;
    ELSE
        SELECT * INTO known FROM countersign.outbox_route WHERE contract_id = contract AND payload_version = version
           FOR SHARE;
    END IF;

    -- Every operator of a statement that runs is initialized once per transaction, which costs more than evaluating it.
    -- Optional arguments therefore have their own branches. An absent argument or unknown contract yields null.
    IF num_nonnulls(correlation_id, causation_id, tenant_id, occurred_at, traceparent, tracestate) > 0 THEN
        IF traceparent IS NOT NULL OR tracestate IS NOT NULL THEN
            traceparent := countersign.normalize_traceparent(traceparent);
            tracestate := CASE WHEN traceparent IS NOT NULL THEN countersign.normalize_tracestate(tracestate) END;
        END IF;

        IF correlation_id IS NOT NULL OR causation_id IS NOT NULL OR occurred_at IS NOT NULL THEN
            invalid := NOT countersign.is_token(correlation_id, 128) OR NOT countersign.is_token(causation_id, 128)
                OR occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z';
            IF invalid AND known.normalizes_request_ids THEN
                correlation_id := countersign.normalize_request_id(correlation_id);
                causation_id := countersign.normalize_request_id(causation_id);
                invalid := occurred_at < '0001-01-01Z' OR occurred_at >= '10000-01-01Z';
            END IF;
            members := '","causationId":"' || causation_id;
        END IF;

        IF tenant_id IS NOT NULL THEN
            IF countersign.is_token(tenant_id, 96) AND lower(tenant_id) <> 'system' THEN
                scope := 'ca-skeleton.messaging.partition-key.v1\000'::bytea
                    || int4send(octet_length(tenant_id)) || convert_to(tenant_id, 'UTF8');
                members := concat(members, '","tenantId":"', tenant_id);
            ELSE
                invalid := true;
            END IF;
        END IF;
    END IF;

    -- One condition accepts a valid event. Only a rejected one pays for `findings`, which lists the
    -- reasons.
    IF (known.open AND invalid IS NOT TRUE AND countersign.is_visible(aggregate_id)
        AND known.tenants <> CASE WHEN tenant_id IS NULL THEN 'required' ELSE 'forbidden' END
        -- The size comes first. A short payload cannot exhaust the parser's stack, and saves the exception block.
        AND CASE WHEN octet_length(payload) <= least(known.maximum_payload_bytes, 4096) THEN payload IS JSON OBJECT WITH UNIQUE KEYS
                 WHEN octet_length(payload) <= known.maximum_payload_bytes THEN countersign.payload_finding(payload) IS NULL END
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
                HINT = 'Check the name and version with `countersign contracts list`, and run `countersign contracts publish`.';
        END IF;
        RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = reasons;
    END IF;

    -- UUID version 7 (RFC 9562) keeps new ids adjacent in the index.
    IF event_id IS NULL THEN
        event_id := format('%s-7%s',
            overlay(lpad(to_hex((date_part('epoch', now) * 1000)::bigint), 12, '0') PLACING '-' FROM 9 FOR 0),
            substr(gen_random_uuid()::text, 16));
    -- This index is reserved for scheduled events, whose own table has a unique id.
    ELSIF event_index <> 1 << 30 THEN
        IF countersign.is_scheduled(event_id) THEN
            RAISE EXCEPTION 'an event with this id is scheduled' USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity',
                HINT = 'Cancel the scheduled event first, or append with another id.';
        END IF;
    END IF;

    -- The ordering key: a hash of the tenant, destination, aggregate type and aggregate id, each
    -- preceded by its length.
    key := encode(sha256(coalesce(scope, 'ca-skeleton.messaging.partition-key.v1\000\000\000\000\006system')
        || known.key_part || int4send(octet_length(aggregate_id)) || convert_to(aggregate_id, 'UTF8')), 'hex');

    -- `format` renders null as an empty string, which omits the optional members.
    envelope := convert_to(format('{"envelopeVersion":1,"eventId":"%s","contractId":"%s","payloadVersion":%s,'
        '"logicalDestination":"%s","aggregate":{"type":"%s","id":"%s","sequence":%s,"eventIndex":%s},'
        '"occurredAt":"%s","correlationId":"%s%s","contentType":"application/json","payload":%s}',
        event_id, contract, version, known.destination, known.aggregate_type,
        replace(replace(aggregate_id, '\', '\\'), '"', '\"'), coalesce(sequence, place), event_index,
        to_char(coalesce(occurred_at, now) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'),
        coalesce(correlation_id, event_id), members, payload), 'UTF8');

    -- Choose the lane. `first_lane` is null if the relay is not the publisher, and `key_source` is
    -- null if records are keyed by the ordering key.
    IF known.first_lane IS NOT NULL AND known.key_source IS NULL THEN
        -- `partition_of`, specialized for 64 characters to speed up appends. Reversing the key lets its little-endian words be
        -- read as bit strings. An array is cheaper than a range loop, whose three expressions would be initialized in every transaction.
        DECLARE
            words bit varying := ('x' || encode(reverse(key)::bytea, 'hex'))::bit varying;
            hash  bigint := 2538058444; -- the seed 0x9747b28c, and 64 bytes of key
            start integer;
            word  bigint;
        BEGIN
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
            sent_key := convert_to(CASE known.key_source WHEN 'record' THEN countersign.record_key(payload, aggregate_id)
                                                         ELSE aggregate_id END, 'UTF8');
            key_hash := coalesce(countersign.partitioner_hash(known.partitioner, sent_key), countersign.murmur2(sent_key));
            -- Aggregates that share a record key share an ordering key, but not their sequences. Mixing the aggregate's
            -- hash into the stored sequence keeps `outbox_event_order` unique per aggregate. The envelope has the real one.
            sequence := sequence # ('x' || left(key, 16))::bit(64)::bigint;
            key := encode(sha256('ca-skeleton.messaging.partition-key.v1\000'::bytea || int4send(0)
                || int4send(octet_length(known.destination)) || convert_to(known.destination, 'UTF8') || int4send(0)
                || int4send(octet_length(sent_key)) || sent_key), 'hex');
            lane := known.first_lane + (key_hash::bigint & 4294967295) % known.partitions;
        END IF;
    END IF;

    sequence := coalesce(sequence, place);
    wire_format := known.wire_format;
    envelope_sha256 := sha256('ca-skeleton.messaging.envelope.v1\000'::bytea || int4send(octet_length(envelope)) || envelope);
END $$;

-- `build_event` as a row for `store_events`, for an event without optional envelope members other than its tenant.
CREATE OR REPLACE FUNCTION build_event_row(
    contract text, aggregate_id text, payload text, event_id text, known countersign.outbox_route, version integer DEFAULT 1,
    sequence bigint DEFAULT NULL, event_index integer DEFAULT 0, tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL,
    OUT event countersign.outbox_event
) LANGUAGE plpgsql
AS $$
DECLARE
    built record := countersign.build_event(contract, aggregate_id, payload, sequence, event_index, version, event_id,
        NULL, NULL, NULL, NULL, NULL, tenant_id, schema_sha256, known);
BEGIN
    -- Field by field, because a row constructor would fail once a later migration adds a column.
    event.position := built.place;
    event.aggregate_sequence := built.sequence;
    event.created_at := built.now;
    event.aggregate_event_index := event_index;
    event.lane := built.lane;
    event.payload_version := version;
    event.vouched := schema_sha256 IS NOT NULL;

    event.contract_id := contract;
    event.event_id := built.event_id;
    event.partition_key_text := built.key;
    event.envelope_sha256 := built.envelope_sha256;
    event.envelope_bytes := built.envelope;
    event.created_by := session_user;
    event.wire_format := built.wire_format;
    event.key_hash := built.key_hash;
END $$;

-- Stores events in the outbox and queues them for the relay.
CREATE OR REPLACE FUNCTION store_events(events countersign.outbox_event[]) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    WITH stored AS (
        INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version, vouched,
            contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256, envelope_bytes, created_by, wire_format, key_hash)
        SELECT position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version, vouched,
            contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256, envelope_bytes, created_by, wire_format, key_hash
          FROM unnest(events)
        RETURNING position, lane, octet_length(envelope_bytes) AS bytes
    )
    INSERT INTO countersign.outbox_waiting SELECT position >> 16 & 7, lane, bytes, position FROM stored WHERE lane IS NOT NULL;
END $$;

-- Appends one event and returns its id. The payload text is stored unchanged (A2). `schema_sha256` names the schema
-- that the caller validated the payload against, by its `json_sha256` or its text's hash; without it the relay validates (A5).
-- Errors: CS001, rejected, with all reasons in DETAIL; CS002, appends are frozen; 23505, the event id is stored or
-- scheduled, or the aggregate's sequence is taken.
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
    built record := countersign.build_event(contract, aggregate_id, payload, sequence, event_index, version, event_id,
        occurred_at, correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256, NULL);
BEGIN
    -- Not `store_events`, which would slow down a single append. The test `routes` compares the rows of all copies.
    IF built.lane IS NOT NULL THEN
        INSERT INTO countersign.outbox_waiting VALUES (built.place >> 16 & 7, built.lane, octet_length(built.envelope), built.place);
    END IF;
    INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane,
        payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256,
        envelope_bytes, wire_format, key_hash)
    VALUES (built.place, built.sequence, built.now, event_index, built.lane, version, schema_sha256 IS NOT NULL, contract,
        built.event_id, built.key, built.traceparent, built.tracestate, built.envelope_sha256, built.envelope,
        built.wire_format, built.key_hash);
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
    SELECT countersign.append(contract, aggregate_id, payload::text, sequence, event_index, version, event_id, occurred_at,
                              correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256)
$$;

-- Gives an event without a lane a delivery row, so that operators can count, list and resolve it. An event that `cdc_stamp`
-- will hand to a managed connector needs none.
CREATE OR REPLACE FUNCTION mark_unverified(place bigint, at timestamptz, contract text, destination text, tenant text, aggregate text)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF NOT (EXISTS (SELECT FROM outbox_cdc_connector JOIN outbox_gate USING (epoch)) AND EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_production' AND tgenabled IN ('O', 'A')
    )) THEN
        INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id, written_at)
        VALUES (place, 0, 'LEGACY_RECORDED_UNVERIFIED', contract, destination, coalesce(tenant, 'system'), aggregate, at);
    END IF;
END $$;

-- The trigger of a database that was migrated under another authority.
CREATE OR REPLACE FUNCTION record_unverified() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_delivery (position, row_version, state, contract_id, destination, tenant_scope, aggregate_id, written_at)
    SELECT new.position, 0, 'LEGACY_RECORDED_UNVERIFIED', new.contract_id, header ->> 'logicalDestination',
           coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', new.created_at
      FROM CAST(head(new.envelope_bytes) AS json) AS header
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

-- Aborts the transaction when a client library rejects an event, even if the caller ignores the error (A3).
CREATE OR REPLACE FUNCTION refuse(reason text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL = coalesce(reason, '');
END $$;
-- Current definitions of the functions that append several events in one call.
--
-- `position >> 16 & 7` is the partition of `outbox_waiting` that holds a position; see
-- `truncate_drained` in R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Stores the events of `append_many` with one statement, because starting an INSERT costs more than building an event.
-- Each row is inserted before the next is built, so the first error is the one that single appends would raise.
CREATE OR REPLACE FUNCTION insert_events(events json) RETURNS text[] LANGUAGE plpgsql
AS $$
DECLARE
    ids       text[];
    malformed text;
    first_contract text;
BEGIN
    SELECT string_agg(CASE WHEN is_object THEN name || ': no such argument' ELSE 'event: must be a JSON object' END, E'\n')
      INTO malformed
      FROM (SELECT is_object, json_object_keys(CASE WHEN is_object THEN event ELSE '{"":0}' END) AS name
              FROM (SELECT event, json_typeof(event) = 'object' AS is_object FROM json_array_elements(events) AS event) AS typed
           ) AS members
     WHERE name <> ALL ('{contract,aggregate_id,payload,schema_sha256,version,sequence,event_index,event_id,'
                        'occurred_at,correlation_id,causation_id,traceparent,tracestate,tenant_id}'::text[]);
    IF malformed IS NOT NULL THEN
        PERFORM countersign.refuse(malformed);
    END IF;

    first_contract := events -> 0 ->> 'contract';
    -- Takes the sequence lock before the next statement reads the routes, as `build_event` does. The position stays unused.
    PERFORM nextval('countersign.outbox_position');

    WITH route AS MATERIALIZED (
        -- Most batches have one contract. `build_event` reads the routes of others, and those that it has to lock.
        SELECT contract_id, payload_version, known FROM countersign.outbox_route AS known
         WHERE current_setting('transaction_isolation') = 'read committed' AND contract_id = first_contract
    ), stored AS (
        INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane,
            payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256,
            envelope_bytes, wire_format, key_hash)
        SELECT (built).place, (built).sequence, (built).now, event_index, (built).lane, version, vouched, contract,
               (built).event_id, (built).key, (built).traceparent, (built).tracestate, (built).envelope_sha256,
               (built).envelope, (built).wire_format, (built).key_hash
          FROM (SELECT contract, coalesce(event_index, 0), coalesce(version, 1), schema_sha256 IS NOT NULL,
                       countersign.build_event(
                           contract, aggregate_id, payload, sequence, coalesce(event_index, 0), coalesce(version, 1), event_id,
                           occurred_at, correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256,
                           -- Not a join, which the planner could reorder the events for.
                           (SELECT known FROM route WHERE contract_id = contract AND payload_version = coalesce(version, 1)))
                  FROM json_to_recordset(events) AS given (
                       contract text, aggregate_id text, payload text, sequence bigint, event_index integer, version integer,
                       event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
                       traceparent text, tracestate text, tenant_id text, schema_sha256 text)
               ) AS event (contract, event_index, version, vouched, built)
        RETURNING position, event_id, lane, octet_length(envelope_bytes) AS bytes
    ), queued AS (
        INSERT INTO countersign.outbox_waiting SELECT position >> 16 & 7, lane, bytes, position FROM stored WHERE lane IS NOT NULL
    )
    SELECT coalesce(array_agg(event_id ORDER BY position), '{}') INTO ids FROM stored;
    RETURN ids;
END $$;

-- Appends a JSON array of events in order, and returns their ids. An event's members are the arguments of `append`;
-- `payload` is an object, or a string of JSON text. Errors are those of `append`, and the message of CS001 has the
-- event's index, from 0. The batch is one subtransaction.
CREATE OR REPLACE FUNCTION append_many(events json) RETURNS text[] LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    ids    text[] := '{}';
    event  json;
    detail text;
    advice text;
BEGIN
    IF json_typeof(events) IS DISTINCT FROM 'array' THEN
        PERFORM countersign.refuse('events: must be a JSON array of objects');
    END IF;
    BEGIN
        RETURN countersign.insert_events(events);
    EXCEPTION WHEN SQLSTATE 'CS001' THEN
        NULL; -- The error does not say which event it is about, so the batch is repeated one event at a time.
    END;
    BEGIN
        FOR event IN SELECT json_array_elements(events) LOOP
            ids := ids || countersign.insert_events(json_build_array(event));
        END LOOP;
    EXCEPTION WHEN SQLSTATE 'CS001' THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, advice = PG_EXCEPTION_HINT;
        IF advice <> '' THEN
            RAISE EXCEPTION 'the event at index % was rejected', cardinality(ids) USING ERRCODE = 'CS001', DETAIL = detail, HINT = advice;
        END IF;
        RAISE EXCEPTION 'the event at index % was rejected', cardinality(ids) USING ERRCODE = 'CS001', DETAIL = detail;
    END;
    RETURN ids;
END $$;
-- Normalizes the W3C Trace Context headers of an append. An unusable header becomes null, and is never an error (A9).
-- domain-core/src/trace.rs applies the same rules.
SET LOCAL search_path = countersign, pg_temp;

-- Validates the shape of a `traceparent` header.
CREATE OR REPLACE FUNCTION is_traceparent(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN value LIKE '__-________________________________-________________-__'
        AND value ~ '^[0-9a-f]+-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+$' COLLATE "C";

-- Whether a header is worth parsing. The longest valid `tracestate` has 16,447 characters plus white space.
CREATE OR REPLACE FUNCTION is_trace_header(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 32768 AND value !~ '[^\t -~]' COLLATE "C";

-- A later version is downgraded to version 00, which keeps its ids and its sampled flag.
CREATE OR REPLACE FUNCTION normalize_traceparent(header text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
BEGIN
    IF NOT (header LIKE '00%' AND countersign.is_traceparent(header)) THEN
        IF NOT countersign.is_trace_header(header) THEN
            RETURN NULL;
        END IF;
        header := btrim(header, E' \t');
        IF NOT countersign.is_traceparent(left(header, 55)) OR header LIKE 'ff%' OR substr(header, 56, 1) NOT IN ('', '-')
           OR header LIKE '00%' AND length(header) > 55 THEN
            RETURN NULL;
        ELSIF header NOT LIKE '00%' THEN
            header := '00' || substr(header, 3, 51) || '0' || (('x' || substr(header, 55, 1))::bit(4)::integer & 1)::text;
        END IF;
    END IF;

    RETURN CASE WHEN header NOT LIKE '00-00000000000000000000000000000000-%' AND header NOT LIKE '%-0000000000000000-__'
                THEN header END;
END $$;

-- Up to 512 printable characters are kept as they are. Otherwise white space is removed, and then whole members until
-- the rest fits: those over 128 characters first, and always from the end.
CREATE OR REPLACE FUNCTION normalize_tracestate(header text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    members   text[];
    threshold integer;
BEGIN
    IF octet_length(header) <= 512 AND header ~ '^[ -~]+$' COLLATE "C" THEN
        RETURN header;
    ELSIF NOT countersign.is_trace_header(header) THEN
        RETURN NULL;
    END IF;

    members := ARRAY(SELECT member FROM string_to_table(header, ',') WITH ORDINALITY AS list (item, place),
                                        btrim(item, E' \t') AS member
                      WHERE member <> '' AND strpos(member, E'\t') = 0 ORDER BY place LIMIT 32);

    FOREACH threshold IN ARRAY '{128,0}'::integer[] LOOP
        FOR place IN REVERSE cardinality(members)..1 LOOP
            -- `array_to_string` omits nulls.
            EXIT WHEN length(array_to_string(members, ',')) <= 512;
            IF length(members[place]) > threshold THEN
                members[place] := NULL;
            END IF;
        END LOOP;
    END LOOP;
    RETURN nullif(array_to_string(members, ','), '');
END $$;
-- Current definitions of the functions that publish destinations and contracts.
SET LOCAL search_path = countersign, pg_temp;

-- Waits up to `lock_timeout` for every transaction that has appended, then blocks appends until the caller's
-- transaction ends (A6). ALTER SEQUENCE conflicts with the lock that `nextval` holds. A queued lock request blocks new
-- appends, so it is made in short, growing attempts.
CREATE OR REPLACE FUNCTION hold_appends() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    allowed  text := current_setting('lock_timeout');
    deadline timestamptz := clock_timestamp() + allowed::interval * 0.9;
    patience integer := 250;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', patience::text, true);
            ALTER SEQUENCE outbox_position OWNED BY NONE;
            PERFORM set_config('lock_timeout', allowed, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() + patience * interval '1 ms' > deadline THEN
                RAISE EXCEPTION 'timed out waiting for open transactions that appended events' USING ERRCODE = 'CS003',
                    DETAIL = coalesce((SELECT string_agg(coalesce('session ' || pid, 'a prepared transaction'), ', ') FROM pg_locks
                                        WHERE relation = 'outbox_position'::regclass AND granted), 'they have now ended; try again');
            END IF;
        END;
        PERFORM pg_sleep(0.1);
        patience := least(patience * 1.5, 2000);
    END LOOP;
END $$;

-- A hash that is equal for equal JSON; shared-contract/golden/README.md specifies it.
CREATE OR REPLACE FUNCTION json_sha256(value jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT SET search_path FROM CURRENT
AS $$
DECLARE
    tagged bytea;
BEGIN
    CASE jsonb_typeof(value)
        WHEN 'null', 'boolean' THEN tagged := left(value::text, 1);
        WHEN 'number' THEN tagged := 'd'::bytea || float8send(value::float8);
        WHEN 'string' THEN tagged := convert_to('s' || (value #>> '{}'), 'UTF8');
        WHEN 'array' THEN
            SELECT concat('a', string_agg(json_sha256(item), '' ORDER BY place)) INTO tagged
              FROM jsonb_array_elements(value) WITH ORDINALITY AS items (item, place);
        ELSE
            SELECT concat('o', string_agg(pair, '' ORDER BY pair COLLATE "C")) INTO tagged
              FROM jsonb_each(value) AS members (name, member),
                   concat(json_sha256(to_jsonb(name)), json_sha256(member)) AS pair;
    END CASE;
    RETURN encode(sha256(tagged), 'hex');
END $$;

-- `json_sha256` of a schema's text; null if it has none, as when it is not JSON.
CREATE OR REPLACE FUNCTION schema_identity(schema text) RETURNS text LANGUAGE plpgsql IMMUTABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN json_sha256(schema::jsonb);
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END $$;

UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
 WHERE (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version) AND r.schema_json_sha256 IS NULL;

-- Derives `outbox_route` from the gate, destinations and contracts. Calls are serialized so that a contract published
-- during a freeze is frozen too.
CREATE OR REPLACE FUNCTION route() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    MERGE INTO outbox_route r USING (
        SELECT c.contract_id, c.payload_version, g.admission = 'OPEN' AND stored.retired_reason IS NULL AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part,
               CASE WHEN d.header_revision IS NOT NULL THEN d.format || '@' || d.header_revision
                    WHEN (d.format, d.key_source, c.tombstone) <> ('envelope', 'hash', false) THEN d.format END AS wire_format,
               nullif(d.key_source, 'hash') AS key_source, d.requires_validation,
               nullif(d.partitioner, 'murmur2') AS partitioner, d.normalizes_request_ids
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
          LEFT JOIN outbox_route stored USING (contract_id, payload_version)
    ) AS now ON r.contract_id = now.contract_id AND r.payload_version = now.payload_version
    WHEN NOT MATCHED THEN INSERT (contract_id, payload_version, open, first_lane, partitions, maximum_payload_bytes,
        tenants, destination, aggregate_type, schema_sha256, key_part, wire_format, key_source, requires_validation,
        partitioner, normalizes_request_ids) VALUES (now.*)
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants, r.wire_format, r.key_source,
                      r.requires_validation, r.partitioner, r.normalizes_request_ids)
       IS DISTINCT FROM (now.open, now.first_lane, now.partitions, now.maximum_payload_bytes, now.tenants,
                         now.wire_format, now.key_source, now.requires_validation, now.partitioner, now.normalizes_request_ids) THEN UPDATE
     SET open = now.open, first_lane = now.first_lane, partitions = now.partitions,
         maximum_payload_bytes = now.maximum_payload_bytes, tenants = now.tenants,
         wire_format = now.wire_format, key_source = now.key_source, requires_validation = now.requires_validation,
         partitioner = now.partitioner, normalizes_request_ids = now.normalizes_request_ids;

    UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
     WHERE TG_OP = 'INSERT' AND r.schema_json_sha256 IS NULL
       AND (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version);
    RETURN NULL;
END $$;

-- Raises CS001 while a relay is running that would send every event as a plain envelope.
CREATE OR REPLACE FUNCTION require_format_support(subject text) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox_worker WHERE lease_until > clock_timestamp() AND NOT knows_formats) THEN
        RAISE EXCEPTION 'cannot publish the wire format' USING ERRCODE = 'CS001', DETAIL =
            format('%s: a relay of an earlier release is running and can send only envelopes; upgrade it first', subject);
    END IF;
END $$;

-- Whether a relay has opened a batch of a destination, under this binding revision or a later one.
CREATE OR REPLACE FUNCTION has_batches(name text, revision integer) RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM outbox_lane l WHERE l.destination = $1 AND l.binding_revision >= $2
                      AND EXISTS (SELECT FROM outbox_window w WHERE w.lane = l.lane OFFSET 0))
$$;

-- A destination's row with the arguments of `publish_binding` applied. `bound` is all nulls for a new destination.
CREATE OR REPLACE FUNCTION wanted_binding(
    INOUT bound outbox_destination, topic text, partitions integer, maximum_payload_bytes integer, tenants text, format text, key text,
    options jsonb
) LANGUAGE plpgsql STABLE
AS $$
BEGIN
    bound.topic := topic;
    bound.partitions := partitions;
    bound.maximum_payload_bytes := maximum_payload_bytes;
    bound.tenants := tenants;
    bound.format := coalesce(format, bound.format, 'envelope');
    bound.key_source := CASE bound.format WHEN 'record' THEN 'record' ELSE coalesce(key, nullif(bound.key_source, 'record'), 'hash') END;
    bound.partitioner := coalesce(options ->> 'partitioner', bound.partitioner, 'murmur2');
    bound.normalizes_request_ids := coalesce((options -> 'normalizesRequestIds')::boolean, bound.normalizes_request_ids, false);
    IF options -> 'headers' IS NOT NULL THEN
        bound.header_revision := left(countersign.json_sha256(nullif(options -> 'headers', '{}')), 12);
    END IF;

    bound.capability_level := greatest(bound.capability_level, CASE WHEN bound.format IN ('avro', 'protobuf', 'json-schema') THEN 2
                                                                    WHEN bound.header_revision IS NOT NULL THEN 1 ELSE 0 END);
END $$;

-- Why a caller with capability `level` cannot change a destination from `bound` to `wanted`, or null.
CREATE OR REPLACE FUNCTION binding_obstacle(bound outbox_destination, wanted outbox_destination, level integer) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT lane FROM outbox_lane WHERE destination = bound.destination);
BEGIN
    -- Comparisons with a new destination's nulls would not cut the conditions short.
    IF bound.destination IS NULL THEN
        bound := wanted;
        bound.capability_level := 0;
    END IF;

    RETURN CASE
    WHEN level < wanted.capability_level THEN
        'it has settings that this release does not support; publish with the latest release'
    WHEN wanted.format NOT IN ('envelope', 'payload', 'cloudevents', 'cloudevents-structured', 'record', 'avro', 'protobuf', 'json-schema')
      OR wanted.key_source NOT IN ('hash', 'aggregate-id') AND wanted.format <> 'record' THEN
        'format must be envelope, payload, cloudevents, cloudevents-structured, record, avro, protobuf or json-schema, '
        'and key must be hash or aggregate-id'
    WHEN wanted.partitioner <> 'murmur2' AND (wanted.partitioner NOT IN ('crc32', 'fnv1a') OR wanted.key_source = 'hash') THEN
        'partitioner must be murmur2, or else crc32 or fnv1a with the aggregate-id key or the record format'
    WHEN wanted.header_revision IS NOT NULL AND wanted.format = 'record' THEN
        'the record format takes its headers from the payload; remove the declared headers'
    WHEN wanted.capability_level > bound.capability_level
     AND EXISTS (SELECT FROM outbox_worker WHERE lease_until > clock_timestamp() AND capability_level < wanted.capability_level) THEN
        'a relay of an earlier release is running and cannot send these records; upgrade it first'
    -- Another key would move an aggregate to another partition, where its events could overtake earlier ones.
    WHEN bound.key_source <> wanted.key_source AND bound.topic = wanted.topic THEN
        format('changing the record key from %s to %s needs a new topic, because events in %s would lose their order',
               bound.key_source, wanted.key_source, bound.topic)
    -- Requeue, resend and rebind reuse an event's `key_hash`. The first conditions save a scan of the events while appends wait.
    WHEN bound.partitioner <> wanted.partitioner AND bound.key_source <> 'hash'
     AND (has_batches(bound.destination, 1) OR EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes))
          OR EXISTS (TABLE outbox_parked) OR EXISTS (TABLE outbox_legal_hold))
     AND EXISTS (SELECT FROM outbox_event WHERE lane = ANY (lanes) AND key_hash IS NOT NULL) THEN
        format('the partitioner cannot change from %s to %s while the destination has stored events, which would keep their '
               'partitions; use a new destination', bound.partitioner, wanted.partitioner)
    -- A failed event is parked too.
    WHEN (bound.format, bound.key_source) <> (wanted.format, wanted.key_source)
     AND (EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes))
          OR EXISTS (SELECT FROM outbox_parked p JOIN outbox_event_lane e ON e.position = p.position WHERE e.lane = ANY (lanes))) THEN
        'the format and key cannot change while events are pending, parked or failed; wait for their '
        'delivery and resolve the failed ones, with `countersign outbox freeze` if appends keep arriving'
    -- Pending events are assigned to the old partitions.
    WHEN (bound.topic <> wanted.topic OR bound.partitions > wanted.partitions)
     AND EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes)) THEN
        format('events are still pending for topic %s with %s partitions; wait until they are delivered, '
               'and if the topic has lost partitions, add them back first', bound.topic, bound.partitions)
    -- A relay reads its topics at startup.
    WHEN bound.topic <> wanted.topic
     AND EXISTS (SELECT FROM outbox_worker WHERE lease_until > clock_timestamp() AND can_serve(destinations, bound.destination)) THEN
        format('relays are running that send to topic %s; stop them first', bound.topic)
    ELSE schedule_obstacle(bound, wanted)
    END;
END $$;

-- Binds a destination to a topic and a wire format, and returns the binding revision. `options` may have `partitioner`,
-- `headers` and `normalizesRequestIds`. An absent option, or a null `format` or `key`, keeps the published one. `level` is the
-- caller's capability level. A new topic, partition count or format creates new lanes, which start when the old ones are
-- drained. Any change waits for open appends (A6).
DROP FUNCTION IF EXISTS publish_binding(text, text, integer, integer, text, text, text);
CREATE OR REPLACE FUNCTION publish_binding(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text, format text, key text,
    options jsonb DEFAULT '{}', level integer DEFAULT 0
) RETURNS integer LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    bound    outbox_destination;
    wanted   outbox_destination;
    obstacle text;
    details  json := json_build_object('topic', topic, 'partitions', partitions,
                                       'maximumPayloadBytes', maximum_payload_bytes, 'tenants', tenants);
BEGIN
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF bound IS NOT DISTINCT FROM wanted_binding(bound, topic, partitions, maximum_payload_bytes, tenants, format, key, options) THEN
        RETURN bound.binding_revision;
    END IF;

    PERFORM hold_appends();
    PERFORM correct_clock_step();

    -- Read again: a concurrent call may have changed the binding.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    wanted := wanted_binding(bound, topic, partitions, maximum_payload_bytes, tenants, format, key, options);
    obstacle := binding_obstacle(bound, wanted, level);
    IF obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL = destination || ': ' || obstacle;
    END IF;

    IF (wanted.format, wanted.key_source) <> (coalesce(bound.format, 'envelope'), coalesce(bound.key_source, 'hash')) THEN
        details := details::jsonb || jsonb_build_object('format', wanted.format, 'key', wanted.key_source);
        PERFORM require_format_support(destination);
    END IF;

    IF (wanted.partitioner, wanted.header_revision, wanted.normalizes_request_ids)
       IS DISTINCT FROM (bound.partitioner, bound.header_revision, bound.normalizes_request_ids) THEN
        details := details::jsonb || (options - 'headers') || jsonb_build_object('headerRevision', wanted.header_revision);
        INSERT INTO outbox_header_set SELECT wanted.header_revision, options -> 'headers' WHERE options -> 'headers' <> '{}'
            ON CONFLICT DO NOTHING;
    END IF;

    IF bound.destination IS NOT NULL THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'bind_destination', destination, details);
    END IF;

    IF (bound.topic, bound.partitions, bound.format, bound.key_source) IS DISTINCT FROM (topic, partitions, wanted.format, wanted.key_source) THEN
        wanted.binding_revision := coalesce(bound.binding_revision, 0) + 1;
        wanted.first_lane := coalesce((SELECT max(lane) + 1 FROM outbox_lane), 0);
    END IF;

    INSERT INTO outbox_destination (destination, binding_revision, topic, partitions, first_lane, maximum_payload_bytes, tenants,
                                    format, key_source, capability_level, partitioner, header_revision, normalizes_request_ids)
    VALUES (destination, wanted.binding_revision, topic, partitions, wanted.first_lane, maximum_payload_bytes, tenants, wanted.format,
            wanted.key_source, wanted.capability_level, wanted.partitioner, wanted.header_revision, wanted.normalizes_request_ids)
    ON CONFLICT ON CONSTRAINT outbox_destination_pkey DO UPDATE
       SET binding_revision = excluded.binding_revision, topic = excluded.topic, partitions = excluded.partitions,
           first_lane = excluded.first_lane, maximum_payload_bytes = excluded.maximum_payload_bytes,
           tenants = excluded.tenants, format = excluded.format, key_source = excluded.key_source,
           capability_level = excluded.capability_level, partitioner = excluded.partitioner,
           header_revision = excluded.header_revision, normalizes_request_ids = excluded.normalizes_request_ids;

    INSERT INTO outbox_lane (lane, destination, binding_revision, partition)
    SELECT wanted.first_lane + number, destination, wanted.binding_revision, number FROM generate_series(0, partitions - 1) AS number
     WHERE wanted.binding_revision IS DISTINCT FROM bound.binding_revision;
    RETURN wanted.binding_revision;
END $$;

-- `publish_binding` without a change of format or key.
CREATE OR REPLACE FUNCTION publish_destination(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text DEFAULT 'optional'
) RETURNS integer LANGUAGE sql SET search_path FROM CURRENT
AS $$ SELECT publish_binding(destination, topic, partitions, maximum_payload_bytes, tenants, NULL, NULL) $$;

-- Publishes a contract version and returns the hash of its schema text. Idempotent; a published version cannot change.
CREATE OR REPLACE FUNCTION publish_contract_as(
    contract text, version integer, destination text, aggregate_type text, ordered boolean,
    requeue_horizon interval, sensitivity text, schema text, event_type text, tombstone boolean
) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    hash text := encode(sha256(convert_to(schema, 'UTF8')), 'hex');
BEGIN
    -- A reformatted schema is the same contract, and keeps its published text and hash.
    hash := coalesce((SELECT c.schema_sha256 FROM outbox_contract c
                       WHERE (c.contract_id, c.payload_version) = (contract, version) AND c.schema_sha256 <> hash
                         AND schema_identity(c.schema) = schema_identity(schema)), hash);

    INSERT INTO outbox_contract (contract_id, payload_version, destination, aggregate_type, ordered, requeue_horizon,
                                 sensitivity, schema_sha256, schema, event_type, tombstone)
    VALUES (contract, version, destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, schema,
            event_type, tombstone)
    ON CONFLICT DO NOTHING;
    IF FOUND AND tombstone THEN
        PERFORM require_format_support(contract);
    END IF;

    IF NOT EXISTS (
        SELECT FROM outbox_contract c
         WHERE (c.contract_id, c.payload_version) = (contract, version)
           AND (c.destination, c.aggregate_type, c.ordered, c.requeue_horizon, c.sensitivity, c.schema_sha256,
                c.event_type, c.tombstone)
               IS NOT DISTINCT FROM
               (destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, event_type, tombstone)
    ) THEN
        RAISE EXCEPTION 'cannot publish the contract' USING ERRCODE = 'CS001', DETAIL =
            format('%s version %s: already published with different content; publish the change as a new version', contract, version);
    END IF;
    RETURN hash;
END $$;

-- `publish_contract_as` for a contract that has no external event type and is not a tombstone.
CREATE OR REPLACE FUNCTION publish_contract(
    contract text, version integer, destination text, aggregate_type text, ordered boolean,
    requeue_horizon interval, sensitivity text, schema text
) RETURNS text LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT publish_contract_as(contract, version, destination, aggregate_type, ordered, requeue_horizon, sensitivity,
                               schema, NULL, false)
$$;

-- Sets whether appends of a contract version need an explicit sequence (A10). A change is audited.
CREATE OR REPLACE FUNCTION require_sequence(contract text, version integer, required boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_route SET requires_sequence = required
     WHERE contract_id = contract AND payload_version = version AND requires_sequence <> required;
    IF FOUND THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'require_sequence', contract,
                json_build_object('payloadVersion', version, 'required', required));
    END IF;
END $$;

-- Sets whether appends to a destination need `schema_sha256` (A10). A change is audited.
CREATE OR REPLACE FUNCTION require_validation(name text, required boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    bound    outbox_destination := (SELECT d FROM outbox_destination d WHERE destination = name);
    wanted   outbox_destination := bound;
    obstacle text;
BEGIN
    -- Even an update of no row would lock the routes, through its trigger.
    IF bound.requires_validation <> required THEN
        wanted.requires_validation := required;
        obstacle := schedule_obstacle(bound, wanted);
        IF obstacle IS NOT NULL THEN
            RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL = name || ': ' || obstacle;
        END IF;
        UPDATE outbox_destination SET requires_validation = required WHERE destination = name;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'require_validation', name, json_build_object('required', required));
    END IF;
END $$;
-- Current definitions of the functions that retire contract versions, and with them their destinations.
SET LOCAL search_path = countersign, pg_temp;

-- When a version was last appended; null if none of its events is stored. If the search of two seconds does not reach the
-- event, the result is an upper bound and not `exact`.
CREATE OR REPLACE FUNCTION last_append(contract text, version integer, OUT at timestamptz, OUT exact boolean)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '2 s';
    page     bigint[];
    cursor   bigint;
BEGIN
    LOOP
        SELECT * INTO page, cursor FROM search_events(jsonb_build_object('contract', contract), cursor, true, 5000, '0.5 s');
        SELECT max(created_at) INTO at FROM outbox_event WHERE position = ANY (page) AND payload_version = version;
        exact := at IS NOT NULL OR cursor IS NULL;
        EXIT WHEN exact OR clock_timestamp() > deadline;
    END LOOP;
    IF NOT exact THEN
        SELECT created_at INTO at FROM outbox_event WHERE position < cursor ORDER BY position DESC LIMIT 1;
    END IF;
END $$;

-- When a version was last scheduled, or appended as an event that has been deleted; null if neither is on record.
CREATE OR REPLACE FUNCTION last_recorded_use(contract text, version integer) RETURNS timestamptz LANGUAGE sql STABLE
AS $$ SELECT max(used_at) FROM countersign.outbox_contract_use WHERE (contract_id, payload_version) = (contract, version) $$;

-- Deletes up to `most` rows of `outbox_contract_use` that a later use has superseded, and returns their number.
CREATE OR REPLACE FUNCTION trim_contract_uses(most bigint) RETURNS bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH gone AS (
        DELETE FROM outbox_contract_use WHERE ctid = ANY (ARRAY(
            SELECT earlier.ctid FROM outbox_contract c CROSS JOIN LATERAL (
                SELECT u.ctid FROM outbox_contract_use u WHERE (u.contract_id, u.payload_version) = (c.contract_id, c.payload_version)
                 ORDER BY u.used_at DESC, u.id DESC OFFSET 1 LIMIT most) AS earlier LIMIT most))
        RETURNING 1
    )
    SELECT count(*) FROM gone
$$;

-- What still uses a version, with the remedy; or null.
CREATE OR REPLACE FUNCTION retirement_obstacle(route outbox_route) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN CASE
    WHEN route.contract_id = 'countersign.cutover.sentinel' THEN
        'Cutovers need this contract. It does not keep its destination from retiring.'
    WHEN route.payload_version = 1
     AND EXISTS (SELECT FROM outbox_adoption, jsonb_each_text(mapping -> 'topics') WHERE value = route.contract_id) THEN
        'An adopted table uses this version. Check `countersign adopt status`.'
    WHEN EXISTS (SELECT FROM outbox_scheduled
                  WHERE (contract_id, payload_version) = (route.contract_id, route.payload_version) AND attempt_at IS NOT NULL) THEN
        'Scheduled events use this version. Wait for them or cancel them; `countersign scheduled list` shows them.'
    WHEN EXISTS (
        SELECT FROM (SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane) WHERE l.destination = route.destination
                      UNION ALL SELECT position FROM outbox_parked
                      UNION ALL SELECT position FROM outbox_cdc_pending
                      UNION ALL SELECT position FROM outbox_delivery WHERE state = 'LEGACY_RECORDED_UNVERIFIED') AS unresolved
         WHERE (SELECT (contract_id, payload_version) = (route.contract_id, route.payload_version)
                  FROM outbox_event e WHERE e.position = unresolved.position)) THEN
        'Unresolved events use this version. Wait for their delivery, and resolve those in `countersign events list`.'
    END;
END $$;

-- Retires a version, or accepts it again if `reason` is null. Returns the audit details, or why nothing was changed.
CREATE OR REPLACE FUNCTION set_retirement(contract text, version integer, reason text, force boolean, OUT details json, OUT refusal text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '5s'
AS $$
DECLARE
    route outbox_route;
    last  record := last_append(contract, version);
    used  timestamptz;
    shown text;
    held  boolean := false;
BEGIN
    SELECT * INTO STRICT route FROM outbox_route WHERE (contract_id, payload_version) = (contract, version);
    -- The checks run before appends are held, so that most refusals do not hold them up, and again afterwards.
    LOOP
        used := greatest(last.at, last_recorded_use(contract, version));
        shown := CASE WHEN used = last.at AND NOT last.exact THEN 'no later than ' ELSE 'at ' END
              || to_char(used AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"');
        EXIT WHEN reason IS NULL;
        refusal := retirement_obstacle(route);
        IF refusal IS NULL AND NOT force AND used > clock_timestamp() - interval '1 day' THEN
            refusal := format('This version was last appended or scheduled %s, so a writer may still use it, and its transactions '
                              'would fail. Wait until it has been unused for a day, or pass `--force`.', shown);
        END IF;
        EXIT WHEN refusal IS NOT NULL OR held;

        PERFORM hold_appends();
        held := true;
    END LOOP;

    IF refusal IS NULL THEN
        -- The lock of `route`, so that a concurrent freeze is not missed.
        LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
        UPDATE outbox_route SET retired_reason = reason, open = reason IS NULL AND (SELECT admission = 'OPEN' FROM outbox_gate)
         WHERE (contract_id, payload_version) = (contract, version);
        SELECT 'The active connector cannot publish this version: ' || string_agg(blocker, '. ') || '.' INTO refusal
          FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch), cdc_catalog_blockers(c.id, c.allow_ordered) AS blocker
         WHERE set_retirement.reason IS NULL;
        IF refusal IS NOT NULL THEN
            RAISE object_not_in_prerequisite_state;
        END IF;
        details := json_build_object('destination', route.destination, 'lastAppended', shown, 'forced', force);
    END IF;
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    -- The update is rolled back, and the variables are kept.
    refusal := coalesce(refusal, SQLERRM);
WHEN SQLSTATE 'CS003' THEN
    GET STACKED DIAGNOSTICS refusal = PG_EXCEPTION_DETAIL;
    refusal := format('Transactions that have appended events are still open: %s. Try again when they have ended.', refusal);
END $$;

-- The rule: whether a destination has left the status, the alerts and reconciliation. All its contracts are retired, and all
-- that was sent to it is accounted for.
CREATE OR REPLACE FUNCTION is_retired(name text) RETURNS boolean LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path FROM CURRENT SET jit = off
AS $$
BEGIN
    IF (SELECT bool_and(retired_reason IS NOT NULL) FROM outbox_route
         WHERE destination = name AND contract_id <> 'countersign.cutover.sentinel') IS NOT TRUE THEN
        RETURN false;
    END IF;

    RETURN NOT EXISTS (SELECT FROM outbox_lane l WHERE destination = name AND EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = l.lane OFFSET 0))
       AND NOT EXISTS (SELECT FROM outbox_delivery WHERE state IN ('EXHAUSTED', 'HOLD') AND destination = name)
       AND NOT EXISTS (SELECT FROM discrepancy_groups() WHERE destination = name)
       AND unimported_report(name) IS NULL
       AND NOT EXISTS (
            SELECT FROM outbox_account a
             WHERE destination = name AND (consumer_id = '' OR consumer_id IN (SELECT s.consumer_id FROM inbox_subscription s))
               AND (in_transit <> '{}' OR report_id IS NOT NULL OR EXISTS (
                    SELECT FROM outbox_lane l WHERE l.destination = name
                       AND EXISTS (SELECT FROM outbox_window w WHERE w.lane = l.lane AND w.last_position >= a.checked_below OFFSET 0))));
END $$;
-- Current definitions of the functions that assign stored events to lanes. None of them updates
-- `outbox_event`: a change of lane is recorded in `outbox_placement`.
--
-- A position is an event's number in the outbox, and a lane is the queue of one topic partition.
-- `position >> 16 & 7` is the partition of `outbox_waiting` that holds a position; see
-- `truncate_drained` in R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Invalidates earlier fetches from a lane when its owner changes (L6).
CREATE OR REPLACE FUNCTION change_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.revision := OLD.revision + 1;
    RETURN NEW;
END $$;

-- The lane revision given to workers (L8). It includes the server's start time and the table's OID, because the stored
-- counter can repeat after a failover or restore.
CREATE OR REPLACE FUNCTION revision_here(revision bigint) RETURNS bigint LANGUAGE sql STABLE
    RETURN revision + (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint
         + ('outbox_lane'::regclass::oid::bigint << 24);

-- Moves an ordering key's parked events to its current lane, oldest first, up to its first failed event or the barrier of
-- a republish. Examines at most `most` events and returns their number; `maintain` continues with the rest. Nothing moves
-- while the key is paused, or while the destination's old lanes are draining: a later event there would overtake.
CREATE OR REPLACE FUNCTION release_scope(key text, most bigint DEFAULT 200, done_to bigint DEFAULT 0) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    name    text;
    target  integer;
    behind  boolean;
    barrier bigint := (SELECT min(k.barrier) FROM outbox_republish_key k WHERE k.partition_key_text = key);
    seen    bigint;
    seen_to bigint;
    free    bigint[];
BEGIN
    -- Find the key's destination and current lane. Earlier calls have examined the events up to
    -- `done_to`.
    SELECT d.destination, d.first_lane + partition_of_event(key, e.key_hash, d.partitions) INTO name, target
      FROM outbox_parked p JOIN outbox_event e ON e.position = p.position
      JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
      JOIN outbox_destination d ON d.destination = c.destination
     WHERE p.partition_key_text = key AND p.position > done_to ORDER BY p.position LIMIT 1;

    IF name IN (SELECT destination FROM outbox_draining) THEN
        INSERT INTO outbox_release VALUES (key, name, done_to)
            ON CONFLICT (partition_key_text) DO UPDATE SET done_to = excluded.done_to;
        RETURN 0;
    END IF;

    -- Stops a worker from parking events on the basis of an earlier fetch (L6).
    UPDATE outbox_lane SET revision = revision + 1 WHERE lane = target;

    -- Collect the events that are `free` to move. An ordered event (`blocks`) is not free if an
    -- earlier ordered one stays parked, in this page or in a previous one (`behind`).
    behind := EXISTS (SELECT FROM outbox_parked p
                       WHERE p.partition_key_text = key AND p.position BETWEEN 1 AND done_to AND p.blocks);

    WITH parked AS MATERIALIZED (
        SELECT p.position, p.blocks, coalesce(d.state IN ('EXHAUSTED', 'HOLD') OR p.blocks AND p.position >= barrier, false) AS stays
          FROM outbox_parked p LEFT JOIN outbox_delivery d ON d.position = p.position
         WHERE p.partition_key_text = key AND p.position > done_to ORDER BY p.position LIMIT most
    ), trouble AS MATERIALIZED (
        SELECT min(position) AS first FROM parked WHERE stays AND blocks
    )
    SELECT count(*), max(position),
           array_agg(position) FILTER (WHERE NOT stays AND (NOT blocks OR NOT behind AND position < coalesce(first, position + 1)))
      INTO seen, seen_to, free
      FROM parked CROSS JOIN trouble;

    -- Move them, unless a row at position 0 marks the key as paused.
    IF EXISTS (SELECT FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = 0) THEN
        seen := 0;
    ELSE
        DELETE FROM outbox_parked p WHERE p.partition_key_text = key AND p.position = ANY (free);
        INSERT INTO outbox_placement (position, lane)
        SELECT e.position, target FROM outbox_event_lane e WHERE e.position = ANY (free) AND e.lane <> target
            ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at;

        -- The delivery deadline restarts. For a requeued event it still ends with the requeue horizon, unless the
        -- requeue was approved after the horizon had passed, or `resend` queued it.
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT e.position >> 16 & 7, target, octet_length(e.envelope_bytes), e.position,
               least(clock_timestamp(), CASE WHEN d.written_at < coalesce(d.appended_at, e.created_at) + c.requeue_horizon
                                                  AND d.written_at IS DISTINCT FROM d.resent_at
                                             THEN coalesce(d.appended_at, e.created_at) + c.requeue_horizon / 4 END)
          FROM outbox_event e
          LEFT JOIN outbox_delivery d ON d.position = e.position
          LEFT JOIN outbox_contract c ON c.contract_id = e.contract_id AND c.payload_version = e.payload_version
         WHERE e.position = ANY (free);
    END IF;

    -- After a full page, save the place from which `maintain` continues.
    IF seen = most THEN
        INSERT INTO outbox_release VALUES (key, name, seen_to)
            ON CONFLICT (partition_key_text) DO UPDATE SET done_to = excluded.done_to;
    ELSE
        DELETE FROM outbox_release r WHERE r.partition_key_text = key;
    END IF;
    RETURN seen;
END $$;

-- Whether an event in this state was, or may have been, published. Skipped and compensated events are never sent.
CREATE OR REPLACE FUNCTION is_resendable(state text) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN state IN ('DELIVERY_RECORDED', 'LEGACY_RECORDED_UNVERIFIED', 'LEGACY_ACCEPTED_UNVERIFIED');

-- Queues stored events that are delivered or unverified for their next delivery generation, with a new delivery deadline,
-- and returns their number (T7). Other events are left alone. Ordering, pauses and rebinding apply as they do to any
-- requeue. The caller writes the audit row.
CREATE OR REPLACE FUNCTION resend(positions bigint[]) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    resent_time timestamptz;
    queued      bigint;
    keys        text[];
BEGIN
    -- An epoch switch takes the same locks, so the authority cannot change before this transaction ends.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    IF (SELECT authority FROM outbox_gate) <> 'POLLING_V2' THEN
        RAISE EXCEPTION 'events can be resent only while the publication authority is POLLING_V2' USING ERRCODE = 'CS001';
    END IF;

    resent_time := clock_timestamp();
    WITH event AS MATERIALIZED (
        SELECT s.position, s.partition_key_text, s.contract_id, s.delivery_generation, s.row_version, s.head::jsonb AS header,
               c.ordered, d.destination, d.first_lane + partition_of_event(s.partition_key_text, e.key_hash, d.partitions) AS lane,
               octet_length(e.envelope_bytes) AS bytes,
               -- If nothing can block the key, its events skip the parking, which costs several statements per key.
               d.destination = ANY (ARRAY(SELECT destination FROM outbox_draining))
               OR EXISTS (SELECT FROM outbox_parked p WHERE p.partition_key_text = s.partition_key_text OFFSET 0)
               OR EXISTS (SELECT FROM outbox_republish_key k
                           WHERE k.partition_key_text = s.partition_key_text AND k.barrier IS NOT NULL OFFSET 0) AS park
          FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
          JOIN outbox_destination d USING (destination)
          JOIN outbox_event e ON e.position = s.position
         WHERE s.position = ANY (positions) AND is_resendable(s.state)
    ), placed AS (
        -- Written even if the lane is unchanged: its foreign key decides a race with retention.
        INSERT INTO outbox_placement (position, lane) SELECT position, lane FROM event
            ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at
    ), requeued AS (
        INSERT INTO outbox_delivery (position, delivery_generation, row_version, state,
                                     contract_id, destination, tenant_scope, aggregate_id, written_at, resent_at)
        SELECT position, delivery_generation + 1, row_version + 1, 'READY', contract_id, destination,
               coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', resent_time, resent_time
          FROM event
            ON CONFLICT (position) DO UPDATE
           SET delivery_generation = excluded.delivery_generation, row_version = excluded.row_version,
               state = excluded.state, written_at = excluded.written_at, resent_at = excluded.resent_at
    ), parked AS (
        INSERT INTO outbox_parked (partition_key_text, position, blocks)
        SELECT partition_key_text, position, ordered FROM event WHERE park
    ), waiting AS (
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT position >> 16 & 7, lane, bytes, position, resent_time FROM event WHERE NOT park
    ), invalidated AS (
        -- Later events that a worker has fetched must not be sent first (L6). They may be in a lane of an old binding.
        UPDATE outbox_lane l SET revision = revision + 1
         WHERE l.lane = ANY (ARRAY(SELECT DISTINCT lane FROM event))
            OR l.destination = ANY (ARRAY(SELECT DISTINCT destination FROM event WHERE park))
    )
    SELECT count(*), array_agg(partition_key_text) FILTER (WHERE park) INTO queued, keys FROM event;

    PERFORM release_scope(key, count(*) + 200) FROM unnest(keys) AS key GROUP BY key;
    RETURN queued;
END $$;

-- The position from which retention must keep events, because a republish may still send them. A preview that nobody
-- starts counts for one day.
CREATE OR REPLACE FUNCTION republish_floor() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(min(r.first_position), 9223372036854775807) FROM outbox_republish r JOIN outbox_bulk b USING (bulk_id)
     WHERE NOT r.finished AND (b.state IN ('RUNNING', 'PAUSED') OR b.state = 'PREVIEWED' AND b.selected_at > now() - interval '1 day'
           OR EXISTS (SELECT FROM outbox_republish_key k WHERE k.bulk_id = b.bulk_id AND k.first_position <= b.done_to))
$$;

-- Moves pending events from a destination's old lanes to its current ones and returns their number. The newest move
-- first, which keeps order because new lanes start only when the old ones are empty.
CREATE OR REPLACE FUNCTION rebind(name text, most bigint) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH old AS MATERIALIZED (
        SELECT w.lane AS before, w.position, w.bytes, w.since,
               d.first_lane + partition_of_event(e.partition_key_text, e.key_hash, d.partitions) AS lane
          FROM outbox_destination d
         CROSS JOIN LATERAL (
                SELECT last.* FROM outbox_lane l
                 CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position DESC LIMIT most) AS last
                 WHERE l.destination = d.destination AND l.binding_revision < d.binding_revision
                 ORDER BY last.position DESC LIMIT most) AS w
          JOIN outbox_event e ON e.position = w.position
         WHERE d.destination = name
    ), gone AS (
        -- The same rows as `old`. With the statistics of an empty queue, a join would scan the queue once for each of them.
        DELETE FROM outbox_waiting w
         WHERE w.lane = ANY (ARRAY(SELECT DISTINCT before FROM old)) AND w.position >= (SELECT min(position) FROM old)
           AND EXISTS (SELECT FROM outbox_event e WHERE e.position = w.position OFFSET 0)
    ), moved AS (
        INSERT INTO outbox_placement (position, lane) SELECT position, lane FROM old
            ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at
    ), placed AS (
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT position >> 16 & 7, lane, bytes, position, since FROM old
        RETURNING 1
    )
    SELECT count(*) FROM placed
$$;
-- Current definitions of the functions that renew a relay worker's lease and decide which destinations it serves.
SET LOCAL search_path = countersign, pg_temp;

-- Whether a worker with these destinations shares in the lanes of `destination` (L10).
CREATE OR REPLACE FUNCTION can_serve(destinations text[], destination text) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN destinations IS NULL OR destination = ANY (destinations);

-- Whether `cluster` is the one that a destination is served on, as far as both are known.
CREATE OR REPLACE FUNCTION is_active_cluster(name text, cluster text) RETURNS boolean LANGUAGE sql STABLE
    RETURN NOT EXISTS (SELECT FROM outbox_cluster c WHERE c.destination = name AND c.cluster_id <> cluster);

-- Refuses a cluster for a destination that a live worker serves on another one, until an operator accepts it.
CREATE OR REPLACE FUNCTION refuse_cluster(name text, cluster text, own_name text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH refused AS (
        UPDATE outbox_cluster SET refused_cluster_ids = refused_cluster_ids || cluster
         WHERE destination = name AND cluster <> ALL (refused_cluster_ids || cluster_id) RETURNING cluster_id)
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'refuse_cluster', name,
           json_build_object('recordedClusterId', cluster_id, 'clusterId', cluster, 'worker', own_name) FROM refused
$$;

-- Whether a worker that has been connected to `cluster` from `since` may serve a destination (L11). The destination moves
-- to that cluster if no other worker serves it and the cluster was never refused.
CREATE OR REPLACE FUNCTION admit_cluster(name text, cluster text, since timestamptz, own_token bytea, own_name text)
    RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    active  outbox_cluster;
    renewed boolean;
    details json;
BEGIN
    -- The lock makes a worker on another cluster wait until this worker's lease is visible.
    PERFORM FROM outbox_cluster WHERE destination = name AND cluster_id = cluster FOR SHARE;
    IF FOUND THEN
        RETURN true;
    ELSIF EXISTS (SELECT FROM outbox_cluster WHERE destination = name AND cluster = ANY (refused_cluster_ids)) THEN
        RETURN false;
    END IF;

    INSERT INTO outbox_cluster (destination, cluster_id) VALUES (name, cluster) ON CONFLICT DO NOTHING;
    SELECT * INTO active FROM outbox_cluster WHERE destination = name FOR UPDATE;
    IF active.cluster_id = cluster OR cluster = ANY (active.refused_cluster_ids) THEN
        RETURN active.cluster_id = cluster;
    END IF;

    -- An unexpired lease may belong to a worker that was killed, or come from a backup. Only a renewal proves that the
    -- worker is alive. The lease of an earlier release does not show when it was renewed.
    SELECT bool_or(coalesce(w.lease_until - w.lease_duration > since, true)) INTO renewed FROM outbox_worker w
     WHERE w.token <> own_token AND w.lease_until > clock_timestamp() AND can_serve(w.destinations, name)
       AND coalesce(w.cluster_id = active.cluster_id, true);

    details := json_build_object('recordedClusterId', active.cluster_id, 'clusterId', cluster, 'worker', own_name);
    IF renewed IS NULL THEN
        UPDATE outbox_cluster SET cluster_id = cluster, previous_cluster_id = active.cluster_id, changed_at = clock_timestamp()
         WHERE destination = name;
        INSERT INTO outbox_audit (operator, act, subject, details) VALUES ('local:' || session_user, 'change_cluster', name, details);
    ELSIF renewed THEN
        PERFORM refuse_cluster(name, cluster, own_name);
    END IF;
    RETURN renewed IS NULL;
END $$;

-- Makes a refused cluster the destination's active one and refuses the previous one, or confirms the active cluster.
-- Returns the cluster that was active, or null if `cluster` is neither. The caller writes the audit row.
CREATE OR REPLACE FUNCTION accept_cluster(name text, cluster text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active text;
BEGIN
    SELECT cluster_id INTO active FROM outbox_cluster
     WHERE destination = name AND cluster = ANY (refused_cluster_ids || cluster_id) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    UPDATE outbox_cluster
       SET cluster_id = cluster, refused_cluster_ids = array_remove(refused_cluster_ids || active, cluster),
           previous_cluster_id = NULL, changed_at = NULL
     WHERE destination = name;

    IF active <> cluster THEN
        -- Fences the batches that are in flight to the previous cluster, so that their events go to the new one.
        PERFORM FROM outbox_lane WHERE destination = name ORDER BY lane FOR NO KEY UPDATE;
        UPDATE outbox_lane SET owner = NULL, owned_since = clock_timestamp() WHERE destination = name AND owner IS NOT NULL;
    END IF;
    RETURN active;
END $$;

-- Expires the worker leases that were renewed in the future, which shows that the clock has been set back (L12). Other
-- stored deadlines move back by the same step. They keep a margin, because some may have been set after the step.
CREATE OR REPLACE FUNCTION correct_clock_step() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    step     interval;
    deadline record;
BEGIN
    WITH future AS MATERIALIZED (
        SELECT token, lease_until - lease_duration AS renewed_at FROM outbox_worker
         WHERE lease_until - lease_duration > clock_timestamp() + interval '2 seconds' ORDER BY token FOR UPDATE
    ), expired AS (
        UPDATE outbox_worker w SET lease_until = clock_timestamp(), lease_duration = '0', cluster_since = clock_timestamp()
          FROM future WHERE w.token = future.token
    )
    SELECT max(renewed_at) - clock_timestamp() INTO step FROM future;
    IF step IS NULL THEN
        RETURN;
    END IF;

    RAISE LOG 'countersign: the clock was set back by at least %; correcting leases and retry times', step;
    FOR deadline IN SELECT * FROM (VALUES
        ('command_pending',     'owned_until',   interval '30 seconds'),
        ('outbox_verification', 'lease_until',   '90 seconds'),
        ('command_pending',     'due_at',        '0'),
        ('inbox_hold',          'retry_at',      '0'),
        ('outbox_bulk',         'paced_to',      '0'),
        ('outbox_republish',    'next_batch_at', '0'),
        ('outbox_part',         'after',         '0')) AS listed (relation, field, margin)
    LOOP
        -- Skips locked rows and has a limit, because the caller's lease depends on this transaction.
        EXECUTE format('UPDATE %1$I SET %2$I = greatest(%2$I - $1, $2)
                         WHERE ctid = ANY (ARRAY(SELECT ctid FROM %1$I WHERE %2$I > $2 AND isfinite(%2$I)
                                                  LIMIT 20000 FOR NO KEY UPDATE SKIP LOCKED))', deadline.relation, deadline.field)
          USING step, clock_timestamp() + deadline.margin;
    END LOOP;
END $$;

-- Renews a worker's lease for those of its `configured` destinations that it may serve on `cluster`, and returns what
-- the worker should report. A null `configured` stands for all destinations, and a null `cluster` is not checked.
-- Destinations above the worker's capability `level` are left out, because it could not render their events.
DROP FUNCTION IF EXISTS renew_worker(bytea, text, smallint, interval, boolean, text[], text);
CREATE OR REPLACE FUNCTION renew_worker(
    own_token bytea, own_name text, worker_count smallint, duration interval, is_leaving boolean, configured text[], cluster text,
    level integer DEFAULT 0
) RETURNS TABLE (kind text, destination text, active_cluster_id text, other_cluster_id text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
DECLARE
    own      outbox_worker;
    since    timestamptz;
    admitted text[];
    name     text;
BEGIN
    PERFORM correct_clock_step();
    IF EXISTS (SELECT FROM outbox_destination WHERE capability_level > level) THEN
        configured := ARRAY(SELECT destination FROM outbox_destination WHERE capability_level <= level AND can_serve(configured, destination));
    END IF;

    SELECT * INTO own FROM outbox_worker WHERE token = own_token;
    since := coalesce(CASE WHEN own.cluster_id = cluster THEN own.cluster_since END, clock_timestamp());
    IF configured IS NOT NULL AND is_leaving THEN
        admitted := coalesce(own.destinations, '{}');
    ELSIF configured IS NOT NULL THEN
        admitted := '{}';
        FOR name IN SELECT destination FROM outbox_destination WHERE destination = ANY (configured) ORDER BY 1 LOOP
            IF cluster IS NULL OR admit_cluster(name, cluster, since, own_token, own_name) THEN
                admitted := admitted || name;
            END IF;
        END LOOP;
    END IF;

    -- A worker without destinations is marked as leaving, so that a relay of an earlier release reserves no lanes for it.
    INSERT INTO outbox_worker (token, worker, workers, lease_until, leaving, knows_formats,
                               lease_duration, destinations, cluster_id, cluster_since, capability_level)
    VALUES (own_token, own_name, worker_count, clock_timestamp() + duration, is_leaving OR (admitted = '{}') IS TRUE, true,
            duration, admitted, cluster, since, level)
    ON CONFLICT (token) DO UPDATE
       SET lease_until = excluded.lease_until, leaving = excluded.leaving, lease_duration = excluded.lease_duration,
           destinations = excluded.destinations, cluster_id = excluded.cluster_id, cluster_since = excluded.cluster_since;
    IF configured IS NULL THEN
        RETURN;
    END IF;

    RETURN QUERY
    SELECT 'REFUSED', c.destination::text COLLATE "default", c.cluster_id, cluster FROM outbox_cluster c
     WHERE c.destination = ANY (configured) AND c.destination <> ALL (admitted) AND c.cluster_id <> cluster
    UNION ALL
    SELECT 'CHANGED', c.destination, c.cluster_id, c.previous_cluster_id FROM outbox_cluster c
     WHERE c.destination = ANY (admitted) AND c.changed_at > clock_timestamp() - interval '1 hour'
    UNION ALL
    -- A relay of an earlier release cannot be refused, but it records the topics that it sees every five seconds.
    SELECT 'SPLIT', c.destination, c.cluster_id, seen.cluster_id FROM outbox_cluster c
     CROSS JOIN LATERAL (
            SELECT t.cluster_id FROM (SELECT * FROM outbox_topic t WHERE t.destination = c.destination
                                       ORDER BY t.incarnation DESC LIMIT 2) AS t
             WHERE t.cluster_id <> c.cluster_id AND t.last_seen_at > clock_timestamp() - interval '1 minute' LIMIT 1) AS seen
     WHERE c.destination = ANY (admitted)
       AND EXISTS (SELECT FROM outbox_worker w WHERE w.lease_duration IS NULL AND w.lease_until > clock_timestamp())
    UNION ALL
    -- The minute lets another service restart its relay.
    SELECT 'UNSERVED', d.destination, NULL, NULL
      FROM (SELECT destination FROM outbox_destination d
             WHERE destination <> ALL (configured)
               AND NOT EXISTS (SELECT FROM outbox_worker w WHERE can_serve(w.destinations, d.destination)
                                  AND w.lease_until > clock_timestamp() - interval '1 minute')
            OFFSET 0) AS d
     WHERE EXISTS (SELECT FROM outbox_open_lane l WHERE l.destination = d.destination
                      AND EXISTS (SELECT FROM outbox_waiting q WHERE q.lane = l.lane OFFSET 0))
     ORDER BY 2, 1;
END $$;

-- Relays of 0.1.0 and 0.1.1 write their leases themselves and serve every destination, so they can only be refused.
CREATE OR REPLACE FUNCTION refuse_outdated_worker() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    name text := (SELECT min(destination) FROM outbox_destination WHERE capability_level > new.capability_level);
BEGIN
    IF name IS NOT NULL THEN
        RAISE EXCEPTION 'this relay cannot send the records of destination %; upgrade it', name USING ERRCODE = 'CS001';
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER refuse_outdated_worker BEFORE INSERT ON outbox_worker FOR EACH ROW WHEN (new.destinations IS NULL)
    EXECUTE FUNCTION refuse_outdated_worker();
-- The statements of a relay's cycle. As functions they keep their plans, although the relay calls
-- them without preparing a statement, in one message with BEGIN or COMMIT. They run with the
-- caller's privileges and planner settings.
--
-- The relay fetches with `fetch_short_queue`, or with `read_lanes` and `outbox_relay_event`. It
-- records batches with `lock_lanes` and `write_batches`. A position is an event's number in the
-- outbox, and a lane is the queue of one topic partition.
SET LOCAL search_path = countersign, pg_temp;

-- Whether any event is pending. It forces an index scan, because a partition that is vacuumed but
-- never truncated keeps its empty pages.
CREATE OR REPLACE FUNCTION any_pending() RETURNS boolean LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM countersign.outbox_waiting);
END $$;

-- Returns each lane's first pending events, up to its limit, and the first eight bytes of the last one's hash. Omits a lane
-- whose last fetched event (`seen`, or 0, with its digest) was lost in a failover or restore. STABLE gives all its statements
-- one snapshot.
CREATE OR REPLACE FUNCTION read_lanes(lanes integer[], limits integer[], seen bigint[], digests bigint[])
    RETURNS TABLE (lane integer, revision bigint, positions bigint[], bytes integer[], since_micros bigint[], last_position bigint,
                   last_digest bigint)
    LANGUAGE plpgsql STABLE
AS $$
DECLARE
    short   integer := greatest(8 * cardinality(lanes), 1000);
    pending countersign.outbox_waiting[];
BEGIN
    -- Reading a short queue whole costs less than a lookup for each lane. The condition selects the index, which skips empty pages.
    pending := ARRAY(SELECT w FROM countersign.outbox_waiting w WHERE w.lane >= 0 LIMIT short);
    IF cardinality(pending) = short THEN
        pending := ARRAY(
            SELECT head.w FROM unnest(lanes, limits) AS request (lane, most) CROSS JOIN LATERAL (
                SELECT w FROM countersign.outbox_waiting w WHERE w.lane = request.lane ORDER BY w.position LIMIT request.most) AS head);
    END IF;

    RETURN QUERY
    SELECT l.lane, countersign.revision_here(l.revision), head.positions[:limits[i]], head.bytes[:limits[i]], head.since[:limits[i]],
           last.position, ('x' || encode(last.envelope_sha256, 'hex'))::bit(64)::bigint
      FROM (SELECT array_position(lanes, w.lane) AS i, array_agg(w.position ORDER BY w.position) AS positions,
                   array_agg(w.bytes ORDER BY w.position) AS bytes,
                   array_agg((date_part('epoch', w.since) * 1000000)::bigint ORDER BY w.position) AS since
              FROM unnest(pending) AS w GROUP BY w.lane) AS head
     -- OFFSET 0 forces a primary key lookup, even in a plan that was cached while the table was small.
     CROSS JOIN LATERAL (SELECT l.lane, l.revision FROM countersign.outbox_open_lane l WHERE l.lane = lanes[i] OFFSET 0) AS l
     CROSS JOIN LATERAL (
        -- Falls back to the previous event, so that a row deleted by hand does not stall the lane.
        SELECT e.position, e.envelope_sha256 FROM countersign.outbox_event e
         WHERE e.position <= head.positions[least(cardinality(head.positions), limits[i])] ORDER BY e.position DESC LIMIT 1) AS last
     WHERE seen[i] = 0
        OR EXISTS (SELECT FROM countersign.outbox_event e
                    WHERE e.position = seen[i] AND substring(e.envelope_sha256 FOR 8) = int8send(digests[i]) OFFSET 0);
END $$;

-- Every event, as the relay loads it. A function would not be inlined once someone pins its
-- `search_path`, and each fetch would then read the whole outbox. The view uses its reader's
-- privileges, so granting it discloses no payload.
CREATE OR REPLACE VIEW outbox_relay_event WITH (security_invoker) AS
    SELECT e.position, e.event_id, e.partition_key_text AS ordering_key, e.envelope_bytes, e.envelope_sha256, e.traceparent, e.tracestate,
           e.vouched AS prevalidated, (date_part('epoch', e.created_at) * 1000000)::bigint AS created_micros,
           -- A paused key has a parked row at position 0, which blocks unordered events too. The first EXISTS runs once, and is
           -- usually false. BETWEEN with ORDER BY forces the primary key: a plan that was cached while the table was empty
           -- could otherwise scan the rows of every key.
           (SELECT EXISTS (SELECT FROM countersign.outbox_parked))
           AND EXISTS (SELECT FROM (
                    SELECT p.position FROM countersign.outbox_parked p
                     WHERE p.partition_key_text BETWEEN e.partition_key_text AND e.partition_key_text AND p.blocks
                     ORDER BY p.partition_key_text, p.position LIMIT 1) AS first
                 WHERE first.position < e.position
                   AND (first.position = 0 OR coalesce((SELECT c.ordered FROM countersign.outbox_contract c
                         WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), true))) AS blocked,
           CASE WHEN e.wire_format IS NOT NULL THEN concat(e.wire_format, (SELECT '#' || p.digest FROM countersign.outbox_schema_pin p
                 WHERE (SELECT EXISTS (TABLE countersign.outbox_schema_pin))
                   AND (p.contract_id, p.payload_version, p.format) = (e.contract_id, e.payload_version, split_part(e.wire_format, '@', 1))))
            END AS wire_format, e.key_hash IS NOT NULL AS has_own_key,
           CASE WHEN e.wire_format IS NOT NULL THEN (SELECT c.event_type FROM countersign.outbox_contract c
                 WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version) END AS event_type,
           e.wire_format IS NOT NULL AND coalesce((SELECT c.tombstone FROM countersign.outbox_contract c
                 WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), false) AS tombstone
      FROM countersign.outbox_event e;

-- Relays of 0.1.7 read the view through this function.
CREATE OR REPLACE FUNCTION relay_events()
    RETURNS TABLE ("position" bigint, event_id text, ordering_key text, envelope_bytes bytea, envelope_sha256 bytea, traceparent text,
                   tracestate text, prevalidated boolean, created_micros bigint, blocked boolean, wire_format text, has_own_key boolean,
                   event_type text, tombstone boolean)
    LANGUAGE sql STABLE
AS $$
    SELECT * FROM countersign.outbox_relay_event
$$;

-- Returns the events that `read_lanes` finds, except those in flight. If they exceed either limit, none `is_loaded`.
CREATE OR REPLACE FUNCTION fetch_short_queue(lanes integer[], limits integer[], seen bigint[], digests bigint[],
                                             in_flight_lanes integer[], in_flight bigint[], max_events integer, max_bytes integer)
    RETURNS TABLE (lane integer, revision bigint, last_position bigint, last_digest bigint, since_micros bigint, is_loaded boolean,
                   now_micros bigint,
                   "position" bigint, event_id text, ordering_key text, envelope_bytes bytea, envelope_sha256 bytea, traceparent text,
                   tracestate text, prevalidated boolean, created_micros bigint, blocked boolean, wire_format text, has_own_key boolean,
                   event_type text, tombstone boolean)
    LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN QUERY
    WITH queued AS MATERIALIZED (
        SELECT head.lane, head.revision, head.last_position, head.last_digest, q.*
          FROM countersign.read_lanes(lanes, limits, seen, digests) AS head,
               unnest(head.positions, head.bytes, head.since_micros) AS q (position, bytes, since_micros)
         WHERE (head.lane, q.position) NOT IN (SELECT * FROM unnest(in_flight_lanes, in_flight))
         LIMIT max_events + 1
    )
    SELECT q.lane, q.revision, q.last_position, q.last_digest, q.since_micros, e.position IS NOT NULL,
           (SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint), e.*
      FROM queued q LEFT JOIN LATERAL (
            SELECT * FROM countersign.outbox_relay_event e
             WHERE e.position = q.position AND (SELECT count(*) <= max_events AND sum(bytes) <= max_bytes FROM queued) OFFSET 0) AS e ON true;
END $$;

-- Locks the lanes in ascending order, which prevents deadlocks, and only then checks the lease. `forgot` is true if the last
-- event of one of the lane's fetches is gone or has changed, as after a failover or restore.
CREATE OR REPLACE FUNCTION lock_lanes(worker_token bytea, lanes integer[], seen_lanes integer[], seen bigint[], digests bigint[])
    RETURNS TABLE (lane integer, revision bigint, held boolean, forgot boolean) LANGUAGE plpgsql
AS $$
BEGIN
    RETURN QUERY
    SELECT locked.lane, countersign.revision_here(locked.revision),
           coalesce(locked.owner = worker_token AND clock_timestamp() < (
               SELECT w.lease_until FROM countersign.outbox_worker w WHERE w.token = worker_token), false),
           locked.lane = ANY (ARRAY(
               SELECT one.lane FROM unnest(seen_lanes, seen, digests) AS one (lane, position, digest)
                WHERE NOT EXISTS (SELECT FROM countersign.outbox_event e
                                   WHERE e.position = one.position AND substring(e.envelope_sha256 FOR 8) = int8send(one.digest) OFFSET 0)))
      FROM (SELECT l.lane, l.revision, l.owner FROM countersign.outbox_lane l
             WHERE l.lane = ANY (lanes) ORDER BY l.lane FOR NO KEY UPDATE) AS locked;
END $$;

-- Inserts batch rows, ignoring duplicates, and dequeues the acknowledged events of settled batches. A batch without an
-- OPENED row was opened before a failover or restore; its positions may belong to other events by now, so it is stored
-- as LATE and dequeues nothing. The double negation forces a hashed subplan. OFFSET 0 prevents one: a plan that was
-- cached while there were few batches would read all of them on every call.
CREATE OR REPLACE FUNCTION write_batches(worker_token bytea, batches json, settled bigint[]) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    -- The queue partitions of the settled positions; see `truncate_drained`.
    parts integer[] := ARRAY(SELECT DISTINCT unnest(settled) >> 16 & 7);
BEGIN
    WITH given AS MATERIALIZED (
        SELECT * FROM json_to_recordset(batches) AS one (
            window_id bytea, phase text, lane integer, first bigint, last bigint, positions bytea, offsets bytea, producer text,
            certainty text, class text, reason text, events bigint)
    ), judged AS MATERIALIZED (
        SELECT *, phase = 'SETTLED' AND (
                      EXISTS (SELECT FROM countersign.outbox_window o WHERE o.window_id = given.window_id AND o.phase = 'OPENED' OFFSET 0)
                      OR EXISTS (SELECT FROM given o WHERE o.window_id = given.window_id AND o.phase = 'OPENED')) AS settles
          FROM given
    ), worker AS MATERIALIZED (
        -- The running total of events that this worker has sent, for the throughput chart.
        SELECT number, coalesce((SELECT w.sent FROM countersign.outbox_window w WHERE w.worker = number AND w.sent IS NOT NULL
                                  ORDER BY w.written_at DESC, w.sent DESC LIMIT 1), 0) AS sent
          FROM countersign.outbox_worker WHERE token = worker_token
    ), written AS (
        INSERT INTO countersign.outbox_window (window_id, phase, lane, first_position, last_position, positions,
                                               offsets, producer, certainty, failure_class, reason, worker, sent)
        SELECT window_id, CASE WHEN phase = 'SETTLED' AND NOT settles THEN 'LATE' ELSE phase END,
               lane, first, last, positions, offsets, producer, certainty, class, reason, worker.number,
               CASE WHEN settles AND events > 0
                    THEN worker.sent + sum(events) FILTER (WHERE settles) OVER (ROWS UNBOUNDED PRECEDING) END
          FROM judged LEFT JOIN worker ON true
        ON CONFLICT DO NOTHING
        RETURNING phase, lane, first_position, last_position
    )
    -- ANY forces an index lookup. With a plain equality, a plan that was cached after a vacuum of the empty queue would scan
    -- the whole index for each batch.
    DELETE FROM countersign.outbox_waiting w USING written
     WHERE written.phase = 'SETTLED' AND w.lane = ANY (ARRAY[written.lane])
       -- A generic plan prunes partitions only for an array whose elements are spelled out.
       AND w.part = ANY (ARRAY[parts[1], parts[2], parts[3], parts[4], parts[5], parts[6], parts[7], parts[8]])
       AND w.position BETWEEN written.first_position AND written.last_position
       AND NOT w.position NOT IN (SELECT unnest(settled));
END $$;
-- Current definitions of the functions behind the audit log and the operator views.
SET LOCAL search_path = countersign, pg_temp;

-- Makes a table append-only.
CREATE OR REPLACE FUNCTION refuse_change() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% is not allowed on the append-only table %', TG_OP, TG_TABLE_NAME USING ERRCODE = 'restrict_violation';
END $$;

-- Numbers an audit row and chains its hash to the previous row (C7). Writers are serialized until they commit.
CREATE OR REPLACE FUNCTION seal_audit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    before record;
BEGIN
    LOCK TABLE outbox_audit_turn IN EXCLUSIVE MODE;
    SELECT number, seal INTO before FROM outbox_audit ORDER BY number DESC LIMIT 1;
    new.number := coalesce(before.number, 0) + 1;
    new.acted_at := clock_timestamp();

    new.seal := sha256('countersign.audit.v1\000'::bytea
        || int4send(coalesce(octet_length(before.seal), 0)) || coalesce(before.seal, '')
        || (SELECT string_agg(int4send(octet_length(bytes)) || bytes, '' ORDER BY place)
              FROM unnest(ARRAY[new.number::text, (extract(epoch FROM new.acted_at) * 1000000)::bigint::text,
                                new.operator, new.permission, new.reason_code, new.reason, new.reference, new.approval,
                                new.command_id, new.act, new.subject, new.details])
                   WITH ORDINALITY AS given (text, place)
             CROSS JOIN LATERAL (SELECT convert_to(coalesce(given.text, ''), 'UTF8')) AS part (bytes)));
    RETURN new;
END $$;

-- Lets a process audit its own settings and reloads, and nothing else: a relay must not be able to
-- forge an approval. Settings are audited only if their digest differs from the last one.
CREATE OR REPLACE FUNCTION audit_process(worker text, action text, settings text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    described text := '{"settings":' || to_json(settings) || '}';
BEGIN
    CASE action
        WHEN 'renew_secrets' THEN
            INSERT INTO outbox_audit (operator, act, subject, details) VALUES ('serve:' || worker, action, 'secrets', '{}');
        WHEN 'use_profile' THEN
            INSERT INTO outbox_audit (operator, act, subject, details)
            SELECT 'serve:' || worker, action, 'profile', described
             WHERE described IS DISTINCT FROM (SELECT details FROM outbox_audit WHERE subject = 'profile' ORDER BY number DESC LIMIT 1);
        ELSE
            RAISE EXCEPTION '% is not an action of a process', action USING ERRCODE = 'invalid_parameter_value';
    END CASE;
END $$;

-- Returns an envelope with an empty payload. A corrupt envelope yields a placeholder, so that its event can still be
-- held, listed and resolved.
CREATE OR REPLACE FUNCTION head(envelope bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    head text;
BEGIN
    BEGIN
        head := convert_from(substring(envelope FOR position(',"contentType":'::bytea IN envelope) - 1), 'UTF8')
             || ',"contentType":"application/json","payload":{}}';
    EXCEPTION WHEN data_exception THEN
        NULL;
    END;
    RETURN CASE WHEN head IS JSON OBJECT THEN head
                ELSE '{"envelopeVersion":1,"eventId":"unreadable","contractId":"unreadable.event","payloadVersion":1,'
                  || '"logicalDestination":"unreadable","aggregate":{"type":"unreadable","id":"unreadable","sequence":1,'
                  || '"eventIndex":0},"occurredAt":"1970-01-01T00:00:00.000Z","correlationId":"unreadable",'
                  || '"contentType":"application/json","payload":{}}' END;
END $$;

-- Decodes a batch's list of positions or offsets: deltas, zigzag-encoded, as LEB128.
CREATE OR REPLACE FUNCTION numbers(list bytea) RETURNS bigint[] LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    result bigint[] := '{}';
    number bigint := 0;
    value  bigint := 0;
    shift  integer := 0;
    byte   integer;
BEGIN
    FOR at IN 0..octet_length(list) - 1 LOOP
        byte := get_byte(list, at);
        value := value | ((byte & 127)::bigint << shift);
        shift := shift + 7;
        IF byte < 128 THEN
            number := number + ((value >> 1) # -(value & 1));
            result := result || number;
            value := 0;
            shift := 0;
        END IF;
    END LOOP;
    RETURN result;
END $$;

-- Returns an event's envelope with its payload, provided that this transaction has audited the access.
CREATE OR REPLACE FUNCTION document(event text) RETURNS bytea LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.envelope_bytes FROM outbox_event e
     WHERE e.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;
-- Current definitions of the functions that turn the rows of an adopted table into events. A `mapping` is the JSON form
-- of `application_core::adopt::Mapping`.
SET LOCAL search_path = countersign, pg_temp;

-- A row of any table or view as {column: text or null}, in the text form that logical decoding produces. `format` calls
-- only the type's output function, whereas a cast could run the table owner's code with our privileges.
CREATE OR REPLACE FUNCTION row_columns(source anyelement) RETURNS jsonb LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    names   text[];
    texts   text;
    columns jsonb;
BEGIN
    SELECT array_agg(attname), string_agg(format('CASE num_nulls(($1).%1$I) WHEN 0 THEN concat(($1).%1$I) END', attname), ',')
      INTO names, texts
      FROM pg_attribute
     WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = pg_typeof(source)) AND attnum > 0 AND NOT attisdropped;
    EXECUTE format('SELECT jsonb_object($2, ARRAY[%s])', texts) INTO columns USING source, names;
    RETURN columns;
END $$;

-- The expression for `row_columns` of the variable `source`, a row of this table. These functions see the current
-- columns, whereas a query on the catalog would see those of the transaction's snapshot.
CREATE OR REPLACE FUNCTION columns_expression(relation oid, source text) RETURNS text LANGUAGE plpgsql STABLE
AS $$
DECLARE
    name  text;
    names text[] := '{}';
    texts text[] := '{}';
BEGIN
    FOR number IN 1..1600 LOOP
        name := (pg_identify_object_as_address('pg_class'::regclass, relation, number)).object_names[3];
        EXIT WHEN name IS NULL;
        CONTINUE WHEN has_column_privilege(relation, number::smallint, 'SELECT') IS NULL; -- dropped
        names := names || name;
        texts := texts || format('CASE num_nulls(%1$s.%2$s) WHEN 0 THEN concat(%1$s.%2$s) END', source, '"' || replace(name, '"', '""') || '"');
    END LOOP;
    RETURN format('jsonb_object(%L::text[], ARRAY[%s]::text[])', names, array_to_string(texts, ', '));
END $$;

-- A JSON string as Kafka's JsonConverter writes it: with upper-case escapes, and surrogate pairs escaped.
CREATE OR REPLACE FUNCTION converter_string(value text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF value !~ '[\x01-\x1f\U00010000-\U0010ffff]' COLLATE "C" THEN
        RETURN to_json(value);
    END IF;
    RETURN '"' || string_agg(CASE
               WHEN code > 65535 THEN '\u' || upper(to_hex(55232 + (code >> 10))) || '\u' || upper(to_hex(56320 + (code & 1023)))
               WHEN code < 32 AND code NOT IN (8, 9, 10, 12, 13) THEN '\u' || upper(lpad(to_hex(code), 4, '0'))
               ELSE left(substr(to_json(letter)::text, 2), -1)
           END, '' ORDER BY place) || '"'
      FROM string_to_table(value, NULL) WITH ORDINALITY AS letters (letter, place), ascii(letter) AS code;
END $$;

-- One column as Debezium represents it and, if the field names one, as the JSON converter writes it.
CREATE OR REPLACE FUNCTION field_text(columns jsonb, field jsonb) RETURNS text LANGUAGE plpgsql STABLE
AS $$
DECLARE
    value text := columns ->> (field ->> 'column');
    kind  text := field ->> 'kind';
BEGIN
    IF value IS NULL THEN
        IF NOT columns ? (field ->> 'column') THEN
            RAISE EXCEPTION 'the row was rejected' USING ERRCODE = 'CS001',
                DETAIL = format('the row has no column %I', field ->> 'column');
        END IF;
        -- Kafka Connect replaces a null with the column's default.
        value := field ->> 'default';
    ELSIF kind NOT IN ('text', 'number') THEN
        value := CASE
            WHEN kind = 'boolean' THEN value::boolean::text
            -- Kafka's SimpleHeaderConverter chooses the form of a date or timestamp by its value.
            WHEN kind IN ('date', 'millis') AND field ? 'digits' THEN to_char(value::timestamp, CASE
                WHEN value::timestamp < '1970-01-02' THEN 'HH24:MI:SS.MS"Z"'
                WHEN value::timestamp::time < '00:00:00.001' THEN 'YYYY-MM-DD' ELSE 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"' END)
            WHEN kind = 'date'    THEN (value::date - date '1970-01-01')::text
            WHEN kind = 'millis'  THEN floor(extract(epoch FROM value::timestamp) * 1000)::bigint::text
            WHEN kind = 'micros'  THEN (extract(epoch FROM value::timestamp) * CASE WHEN field ? 'digits' THEN 1e9 ELSE 1e6 END)::bigint::text
            WHEN kind = 'zoned' AND NOT field ? 'digits' THEN replace(value, ' ', 'T') || 'Z'
            WHEN kind = 'zoned'   THEN coalesce(to_char(value::timestamptz AT TIME ZONE 'UTC',
                'YYYY-MM-DD"T"HH24:MI:SS' || coalesce('.FF' || nullif(field ->> 'digits', '0'), '') || '"Z"'), value)
        END;
    END IF;

    IF field ? 'json' THEN
        value := coalesce(CASE WHEN kind IN ('text', 'zoned') THEN countersign.converter_string(value) ELSE value END, 'null');
        value := coalesce('{"schema":{' || (field ->> 'schema') || '},"payload":' || value || '}', value);
    END IF;
    RETURN value;
END $$;

-- The topic for a value of the routing column. Kafka's RegexRouter leaves a value unchanged unless all of it matches.
CREATE OR REPLACE FUNCTION routed_topic(route jsonb, value text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$
    SELECT CASE WHEN value ~ ('^(?:' || (route ->> 'pattern') || ')$')
                THEN regexp_replace(value, route ->> 'pattern', route ->> 'replacement') ELSE value END
$$;

-- A row as the arguments of `append`, for an event of the `record` format. `id` is the row's id if that is valid and
-- unused. It runs with its caller's search path. Errors: CS001 or class 22 for a row that cannot be published.
CREATE OR REPLACE FUNCTION row_event(mapping jsonb, columns jsonb, OUT contract text, OUT aggregate text, OUT payload jsonb, OUT id text)
    LANGUAGE plpgsql
AS $$
DECLARE
    route   text := field_text(columns, mapping #> '{route,field}');
    topic   text := routed_topic(mapping -> 'route', route);
    headers jsonb := '[]';
    fields  jsonb := '[]';
    millis  text;
BEGIN
    contract := mapping -> 'topics' ->> topic;
    id := columns ->> (mapping #>> '{id,column}');
    aggregate := columns ->> (mapping #>> '{key,column}');

    IF contract IS NULL THEN
        RAISE EXCEPTION 'the row was rejected' USING ERRCODE = 'CS001', DETAIL = coalesce(
            'topic ' || to_json(left(topic, 249)) || ' is not in the plan',
            format('column %I, which selects the topic, is null', mapping #>> '{route,field,column}'));
    END IF;

    FOR i IN 0..jsonb_array_length(mapping -> 'headers') - 1 LOOP
        headers := headers || jsonb_build_array(jsonb_build_array(
            mapping -> 'headers' -> i -> 'name', field_text(columns, mapping -> 'headers' -> i -> 'field')));
    END LOOP;

    payload := jsonb_build_object('key', field_text(columns, mapping -> 'key'),
                                  'value', field_text(columns, mapping -> 'payload'), 'headers', headers);
    IF mapping ? 'timestamp' THEN
        millis := field_text(columns, mapping -> 'timestamp');
        payload := payload || jsonb_build_object('timestamp', CASE mapping #>> '{timestamp,kind}'
            WHEN 'zoned' THEN floor(extract(epoch FROM millis::timestamptz) * 1000)::bigint
            WHEN 'micros' THEN millis::bigint / 1000 ELSE millis::bigint END);
    END IF;

    IF mapping ? 'envelope' THEN
        FOR i IN 0..jsonb_array_length(mapping -> 'envelope') - 1 LOOP
            fields := fields || jsonb_build_array(field_text(columns, mapping -> 'envelope' -> i));
        END LOOP;
        payload := payload || jsonb_build_object('encoding', mapping -> 'encoding' || jsonb_build_object('route', route, 'values', fields));
    ELSIF mapping ? 'encoding' THEN
        payload := payload || jsonb_build_object('encoding', mapping -> 'encoding');
    END IF;

    IF aggregate IS NULL OR NOT is_visible(aggregate) THEN
        aggregate := coalesce('sha256:' || encode(sha256(convert_to(aggregate, 'UTF8')), 'hex'), gen_random_uuid()::text);
    END IF;
    IF NOT is_token(id, 96) OR EXISTS (SELECT FROM outbox_event WHERE event_id = id) OR is_scheduled(id) THEN
        id := NULL;
    END IF;
END $$;

-- The bytes of the key, value and headers that a `record` payload is sent as. An expanded value counts as its text.
CREATE OR REPLACE FUNCTION record_bytes(payload jsonb) RETURNS integer LANGUAGE sql STABLE
AS $$
    SELECT octet_length((payload - 'value')::text) + coalesce(CASE
        WHEN payload #>> '{encoding,converter}' = 'bytes' THEN octet_length(payload ->> 'value') / 2
        WHEN payload #>> '{encoding,converter}' = 'json' AND NOT payload -> 'encoding' ? 'expand' THEN octet_length((payload -> 'value')::text)
        ELSE octet_length(payload ->> 'value') END, 0)
$$;

-- Appends a row and returns the event id. Errors: those of `append` and `row_event`.
CREATE OR REPLACE FUNCTION append_row(mapping jsonb, columns jsonb) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    event   record := row_event(mapping, columns);
    payload text := event.payload;
    route   outbox_route;
    built   outbox_event;
BEGIN
    -- `append` limits the stored payload, in which the value is escaped. The limit is meant for the record that is sent.
    IF octet_length(payload) > 4096 AND current_setting('transaction_isolation') = 'read committed' THEN
        -- Takes the sequence lock before reading the route, as `build_event` does.
        PERFORM nextval('outbox_position');
        SELECT * INTO route FROM outbox_route WHERE contract_id = event.contract AND payload_version = 1
           AND octet_length(payload) > maximum_payload_bytes;
    END IF;

    IF route.open IS NOT TRUE OR record_bytes(event.payload) > route.maximum_payload_bytes THEN
        RETURN append(event.contract, event.aggregate, payload, event_id => event.id);
    END IF;

    route.maximum_payload_bytes := octet_length(payload);
    built := build_event_row(event.contract, event.aggregate, payload, event.id, route);
    PERFORM store_events(ARRAY[built]);
    RETURN built.event_id;
END $$;

-- Appends a row, or queues it for `release_adopted_rows`. A row never fails its transaction here.
CREATE OR REPLACE FUNCTION capture(adopted text, key text, columns jsonb) RETURNS void LANGUAGE plpgsql
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    hash   bytea := sha256(convert_to(key, 'UTF8'));
    active jsonb;
BEGIN
    -- An older snapshot could miss a queued row of this key, and under SERIALIZABLE the reads would add conflicts.
    IF current_setting('transaction_isolation') = 'read committed' THEN
        BEGIN
            SELECT mapping INTO active FROM outbox_adoption WHERE name = adopted AND state = 'ACTIVE'
               AND NOT EXISTS (SELECT FROM outbox_adopted_row WHERE adoption = adopted AND key_hash = hash);
            IF FOUND THEN
                PERFORM append_row(active, columns);
                RETURN;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            -- The release tries again, and records the reason if it persists.
            NULL;
        END;
    END IF;
    INSERT INTO outbox_adopted_row (adoption, key_hash, columns) VALUES (adopted, hash, capture.columns);
END $$;

-- The trigger of an adopted table in the mode `inline`. Its arguments are the adoption's name and the key column. It is
-- deferred, because only at commit does a writer hold all its row locks, which order the events of one key.
CREATE OR REPLACE FUNCTION capture_insert() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    columns jsonb;
BEGIN
    EXECUTE 'SELECT ' || columns_expression(TG_RELID, '($1)') INTO columns USING new;
    PERFORM capture(TG_ARGV[0], columns ->> TG_ARGV[1], columns);
    RETURN NULL;
END $$;

-- Creates or replaces the trigger function of a table in the mode `queue`, or drops it if `relation` is null. Its static
-- column list saves planning a statement for each row, which it falls back to once the table's columns have changed.
CREATE OR REPLACE FUNCTION define_queue_function(adopted text, relation regclass) RETURNS regproc
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET client_min_messages = warning
AS $$
DECLARE
    function text := 'countersign.queue_insert_' || left(encode(sha256(convert_to(adopted, 'UTF8')), 'hex'), 12);
BEGIN
    IF relation IS NULL THEN
        EXECUTE format('DROP FUNCTION IF EXISTS %s()', function);
        RETURN NULL;
    END IF;

    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp '
                   'SET DateStyle = ISO SET TimeZone = ''UTC'' SET bytea_output = hex AS %L', function, format($body$
DECLARE
    captured jsonb;
BEGIN
    BEGIN
        -- Null unless a column was added.
        IF has_column_privilege(coalesce(pg_partition_root(TG_RELID)::oid, TG_RELID), %s::smallint, 'SELECT') IS NULL THEN
            captured := %s;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        NULL;
    END;
    IF captured IS NULL THEN
        EXECUTE 'SELECT ' || countersign.columns_expression(TG_RELID, '($1)') INTO captured USING new;
    END IF;
    -- Outside the exception block, where it would use up a subtransaction id.
    INSERT INTO countersign.outbox_adopted_row (adoption, key_hash, columns)
    VALUES (TG_ARGV[0], sha256(convert_to(captured ->> TG_ARGV[1], 'UTF8')), captured);
    RETURN NULL;
END$body$, (SELECT relnatts + 1 FROM pg_class WHERE oid = relation), columns_expression(relation, 'new')));

    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', function);
    IF to_regrole('countersign_operator') IS NOT NULL THEN
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO countersign_operator', function);
    END IF;
    RETURN function;
END $$;

-- The triggers of an adoption, including their copies on partitions. They are found by their first argument, so the
-- table may have been renamed. If a table without a trigger has the adoption's name, it is listed as disabled and
-- inherited, with a null name. The catalogs are joined because `to_regclass` needs USAGE on the table's schema.
CREATE OR REPLACE FUNCTION adoption_triggers(adopted text)
    RETURNS TABLE (relation regclass, name name, enabled boolean, inherited boolean) LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH installed AS (
        SELECT t.tgrelid::regclass, t.tgname, t.tgenabled IN ('O', 'A'), t.tgparentid <> 0
          FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
         WHERE (p.pronamespace = 'countersign'::regnamespace OR t.tgname = 'countersign_adopt')
           AND position(convert_to(adopted, 'UTF8') || '\000'::bytea IN t.tgargs) = 1
    )
    TABLE installed
    UNION ALL
    SELECT c.oid, NULL, false, true FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = (parse_ident(adopted))[1]::name AND c.relname = (parse_ident(adopted))[2]::name AND c.relkind IN ('r', 'p')
       AND (SELECT bool_and(tgrelid <> c.oid) FROM installed)
$$;

-- The table that has an adoption's name, or else the renamed table that has its trigger.
CREATE OR REPLACE FUNCTION adopted_table(adopted text) RETURNS regclass LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce((SELECT oid::regclass FROM pg_class WHERE oid = to_regclass(adopted) AND relkind IN ('r', 'p')),
                    (SELECT relation FROM adoption_triggers(adopted) WHERE NOT inherited LIMIT 1))
$$;

-- Waits for the transactions that have written to the table, and creates or enables the trigger. One on a replaced
-- table, or for another key column or mode, is dropped. Inserts are blocked until the caller's transaction ends, so the
-- returned WAL position separates the rows that fire it from the others. `key_column` is null for a polled table.
CREATE OR REPLACE FUNCTION install_capture(adopted text, key_column text) RETURNS pg_lsn LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    target   regclass := coalesce(adopted_table(adopted), adopted::regclass);
    inline   boolean := EXISTS (SELECT FROM outbox_adoption WHERE name = adopted AND capture_mode = 'inline');
    existing name;
BEGIN
    SELECT name INTO existing FROM adoption_triggers(adopted) JOIN pg_trigger ON (tgrelid, tgname) = (relation, name)
     WHERE relation = target AND (key_column IS NULL OR (tgfoid = 'capture_insert'::regproc) = inline
           AND tgargs = convert_to(adopted, 'UTF8') || '\000'::bytea || convert_to(key_column, 'UTF8') || '\000'::bytea);
    IF FOUND THEN
        EXECUTE format('ALTER TABLE %s ENABLE TRIGGER %I', target, existing);
    ELSE
        PERFORM remove_capture(adopted);
        EXECUTE format('CREATE CONSTRAINT TRIGGER countersign_adopt AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L, %L)', target,
                       CASE WHEN inline THEN 'capture_insert'::regproc ELSE define_queue_function(adopted, target) END, adopted, key_column);
    END IF;
    RETURN pg_current_wal_insert_lsn();
END $$;

-- The reverse of `install_capture`. It takes no lock if there is no trigger.
CREATE OR REPLACE FUNCTION remove_capture(adopted text) RETURNS pg_lsn LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    existing record;
BEGIN
    FOR existing IN SELECT * FROM adoption_triggers(adopted) WHERE NOT inherited LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', existing.name, existing.relation);
    END LOOP;
    PERFORM define_queue_function(adopted, NULL);
    RETURN pg_current_wal_insert_lsn();
END $$;

-- Audits a change to an adoption. A command passes its operator and justification in the setting `countersign.action`.
CREATE OR REPLACE FUNCTION audit_adoption(adopted text, details json, reason text DEFAULT NULL) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, permission, reason_code, reason, reference, approval, act, subject, details)
    SELECT coalesce(action ->> 'operator', 'local:' || session_user), action ->> 'permission', action ->> 'reasonCode',
           coalesce(action ->> 'reason', $3), action ->> 'reference', action ->> 'approval', 'update_adoption', $1, $2
      FROM CAST(nullif(current_setting('countersign.action', true), '') AS json) AS action
$$;

-- Switches an adopted table between the modes `queue` and `inline`. The caller must own the table.
CREATE OR REPLACE FUNCTION set_capture_mode(adopted text, mode text) RETURNS void LANGUAGE plpgsql
    SET search_path FROM CURRENT SET lock_timeout = 1500
AS $$
DECLARE
    changed outbox_adoption;
BEGIN
    IF (mode IN ('queue', 'inline')) IS NOT TRUE THEN
        RAISE EXCEPTION 'the mode must be queue or inline' USING ERRCODE = 'CS001';
    END IF;
    UPDATE outbox_adoption SET capture_mode = mode WHERE name = adopted AND state = 'ACTIVE' RETURNING * INTO changed;
    -- Replacing a damaged trigger here would hide the rows that it missed.
    IF NOT FOUND OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'table % is not adopted, or its trigger needs repair; see `countersign adopt status`', adopted USING ERRCODE = 'CS001';
    ELSIF NOT changed.mapping ? 'view' THEN
        PERFORM install_capture(adopted, changed.mapping #>> '{key,column}');
    END IF;
    PERFORM audit_adoption(adopted, json_build_object('captureMode', mode));
END $$;

-- Copies a column to its new name in the queued rows that lack that name, and recomputes the key hashes, which the
-- trigger leaves null while the key column has another name. Returns the number of changed rows.
CREATE OR REPLACE FUNCTION rename_queued_column(adopted text, old_name text, new_name text) RETURNS bigint
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    is_key  boolean;
    changed bigint;
BEGIN
    PERFORM lock_adopted_rows();
    SELECT mapping #>> '{key,column}' = new_name INTO is_key FROM outbox_adoption WHERE name = adopted;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'table % is not adopted; use the name that `countersign adopt status` shows', adopted USING ERRCODE = 'CS001';
    END IF;

    UPDATE outbox_adopted_row
       SET columns = jsonb_build_object(new_name, columns -> old_name) || columns,
           key_hash = CASE WHEN is_key THEN sha256(convert_to(coalesce(columns -> new_name, columns -> old_name) #>> '{}', 'UTF8'))
                           ELSE key_hash END
     WHERE adoption = adopted AND CASE WHEN columns ? new_name THEN is_key ELSE columns ? old_name END;
    GET DIAGNOSTICS changed = ROW_COUNT;
    PERFORM audit_adoption(adopted, json_build_object('renamedColumn', old_name, 'to', new_name, 'rows', changed));
    RETURN changed;
END $$;

-- The ids of an adoption's queued rows, for callers that may not read their other columns.
CREATE OR REPLACE FUNCTION queued_row_ids(adopted text) RETURNS SETOF text LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT columns ->> (mapping #>> '{id,column}') FROM outbox_adopted_row JOIN outbox_adoption ON name = adoption WHERE name = adopted
$$;

-- The ids of the table's rows that are neither events nor queued. They include rows from before the adoption and those
-- whose events are past retention. With `reused_ids`, an event with the same id proves nothing and is disregarded.
CREATE OR REPLACE FUNCTION uncaptured_rows(adopted text, reused_ids boolean DEFAULT false) RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    mapping jsonb := (SELECT a.mapping FROM outbox_adoption a WHERE name = adopted);
BEGIN
    IF mapping IS NULL THEN
        RAISE EXCEPTION 'table % is not adopted; use the name that `countersign adopt status` shows', adopted USING ERRCODE = 'CS001';
    END IF;
    RETURN QUERY EXECUTE format($query$
        SELECT id FROM (SELECT %I::text COLLATE "default" FROM %s) AS source (id)
         WHERE NOT EXISTS (SELECT FROM outbox_event WHERE event_id = source.id AND NOT $2)
           AND NOT EXISTS (SELECT FROM queued_row_ids($1) AS queued WHERE queued = source.id)
    $query$, mapping #>> '{id,column}', coalesce((mapping #>> '{view,name}')::regclass, adopted_table(adopted))) USING adopted, reused_ids;
END $$;

-- Records that a table may have missed rows, if its trigger is missing or disabled now.
CREATE OR REPLACE FUNCTION note_missed_rows(adopted text) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE outbox_adoption SET missed_rows = true
     WHERE name = adopted AND state = 'ACTIVE' AND NOT missed_rows AND (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE
$$;

-- Ends the finding about a table's missed rows. Only an operator can, because the application may have deleted such rows, and
-- those that remain cannot be told from history.
CREATE OR REPLACE FUNCTION acknowledge_missed_rows(adopted text, reason text) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF (length(trim(reason)) BETWEEN 1 AND 500) IS NOT TRUE THEN
        RAISE EXCEPTION 'the reason must have 1 to 500 characters' USING ERRCODE = 'CS001';
    END IF;
    UPDATE outbox_adoption SET missed_rows = false WHERE name = adopted;
    IF NOT FOUND OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'table % is not adopted, or its trigger needs repair; see `countersign adopt status`', adopted USING ERRCODE = 'CS001';
    END IF;
    PERFORM audit_adoption(adopted, json_build_object('missedRowsAcknowledged', true), trim(reason));
END $$;

-- The outbox tables that a former connector would have read, and that have appeared since its plan. An outbox table has the plan's
-- key and payload columns. Tables named after a partitioned one are taken for its detached or future partitions.
CREATE OR REPLACE FUNCTION unadopted_tables() RETURNS SETOF text LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = on SET enable_hashjoin = on SET jit = off
AS $$
    WITH matched AS MATERIALIZED (
        SELECT c.oid, n.nspname, c.relname, a.mapping, a.source, s.lists
          FROM outbox_adoption a JOIN outbox_adoption_source s ON s.adoption = a.name,
               pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (VALUES (n.nspname || '.' || c.relname)) AS t (name)
         WHERE a.state = 'ACTIVE' AND a.source IS NOT NULL AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
           AND n.nspname <> 'countersign' AND NOT lists -> 'known' ? t.name
           AND coalesce(n.nspname ~* (lists #>> '{schemas,include}'), n.nspname !~* (lists #>> '{schemas,exclude}'), true)
           AND coalesce(t.name ~* (lists #>> '{tables,include}'), t.name !~* (lists #>> '{tables,exclude}'), true)
    ), uncaptured AS MATERIALIZED (
        SELECT * FROM matched m
         WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (m.oid, 'countersign_adopt'))
           AND ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = m.oid) @> ARRAY[mapping #>> '{key,column}', mapping #>> '{payload,column}']
    )
    SELECT (pg_identify_object('pg_class'::regclass, coalesce(pg_partition_root(m.oid)::oid, m.oid), 0)).identity FROM uncaptured m
     WHERE (lists #>> '{tables,include}' IS NOT NULL OR EXISTS (
                SELECT FROM pg_publication_tables WHERE (pubname, schemaname, tablename) = (source ->> 'publication', m.nspname, m.relname)))
       AND NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_class root ON root.oid = t.tgrelid JOIN pg_namespace n ON n.oid = root.relnamespace
                        WHERE t.tgname = 'countersign_adopt' AND root.relkind = 'p' AND n.nspname = m.nspname AND starts_with(m.relname, root.relname))
    EXCEPT SELECT name FROM outbox_adoption
$$;
-- The floor of an adopted table's queue, from which it is read. An old snapshot keeps the deleted rows below it from vacuum.
-- Invariant: no waiting row is or will be below the floor. It changes only under `lock_adopted_rows`.
SET LOCAL search_path = countersign, pg_temp;

-- The current floor, or the lowest possible one after a restart, a restore or a reset of the sequence.
CREATE OR REPLACE FUNCTION read_queue_floor(adopted text) RETURNS outbox_adopted_floor LANGUAGE plpgsql STABLE
AS $$
DECLARE
    numbering text := extract(epoch FROM pg_postmaster_start_time()) || ' ' || pg_relation_filepath('outbox_adopted_row_number_seq');
    stored    outbox_adopted_floor;
BEGIN
    SELECT * INTO stored FROM outbox_adopted_floor WHERE adoption = adopted ORDER BY revision DESC LIMIT 1;
    IF (stored.numbering = numbering AND stored.closing <= (SELECT last_value FROM outbox_adopted_row_number_seq)) IS NOT TRUE THEN
        SELECT adopted, coalesce(stored.revision, 0), numbering, -(1::bigint << 62), 0, 0, '{}'::text[] INTO stored;
    END IF;
    RETURN stored;
END $$;

CREATE OR REPLACE FUNCTION write_queue_floor(changed outbox_adopted_floor) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    DELETE FROM outbox_adopted_floor WHERE (adoption, revision) = (changed.adoption, changed.revision);
    changed.revision := changed.revision + 1;
    INSERT INTO outbox_adopted_floor SELECT changed.*;
END $$;

CREATE OR REPLACE FUNCTION queue_floor(adopted text) RETURNS bigint LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$ BEGIN RETURN (read_queue_floor(adopted)).floor; END $$;

-- Raises the floor once it is 256 numbers behind, and returns it. An insert locks the table before it draws its number, and keeps
-- that lock until its commit is visible, so the order of the reads below matters, and each needs a new snapshot.
CREATE OR REPLACE FUNCTION raise_queue_floor(adopted text) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    drawn   bigint := (SELECT last_value - (NOT is_called)::integer FROM outbox_adopted_row_number_seq);
    before  outbox_adopted_floor := read_queue_floor(adopted);
    after   outbox_adopted_floor;
    writers text[];
BEGIN
    IF before.floor > drawn - 256 OR current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN before.floor;
    END IF;

    PERFORM lock_adopted_rows();
    before := read_queue_floor(adopted);
    after := before;
    writers := lock_holders('outbox_adopted_row', 'RowExclusiveLock');

    -- A prepared transaction has a new name after a crash.
    IF NOT EXISTS (SELECT FROM unnest(writers) AS open WHERE open = ANY (before.writers) OR open LIKE '-1/%') THEN
        after.closing := greatest(drawn, before.closing);
        after.closed := CASE writers WHEN '{}' THEN after.closing ELSE before.closing END;
        after.writers := writers;
    END IF;

    after.floor := least(after.closed + 1, (SELECT number FROM outbox_adopted_row
                                             WHERE adoption = adopted AND state = 'WAITING' AND number >= before.floor ORDER BY number LIMIT 1));
    IF after IS DISTINCT FROM before THEN
        PERFORM write_queue_floor(after);
    END IF;
    RETURN after.floor;
END $$;

-- Makes room for a waiting row that has not just drawn its number.
CREATE OR REPLACE FUNCTION lower_queue_floor(adopted text, number bigint) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
DECLARE
    stored outbox_adopted_floor;
BEGIN
    PERFORM lock_adopted_rows();
    stored := read_queue_floor(adopted);
    IF number < stored.floor THEN
        stored.floor := number;
        PERFORM write_queue_floor(stored);
    END IF;
END $$;

-- A trigger, because earlier releases return rows to the queue with their own statements.
CREATE OR REPLACE FUNCTION note_requeued_row() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    PERFORM lower_queue_floor(new.adoption, new.number);
    RETURN NULL;
END $$;

-- Creating a trigger blocks the table's writers, so it happens only once.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox_adopted_row'::regclass AND tgname = 'note_requeued_row') THEN
        CREATE TRIGGER note_requeued_row AFTER UPDATE OF state ON outbox_adopted_row FOR EACH ROW
            WHEN (new.state = 'WAITING') EXECUTE FUNCTION note_requeued_row();
    END IF;
END $$;
-- Current definitions of the functions that turn the queued rows of adopted tables into events. A queue is always read
-- from its floor, because writers commit out of the order of `number`. Its statistics are rarely current, so probes
-- select their index with ORDER BY.
SET LOCAL search_path = countersign, pg_temp;

-- Serializes releases and operators' changes to the queue, until the transaction ends.
CREATE OR REPLACE FUNCTION lock_adopted_rows() RETURNS void LANGUAGE sql
AS $$
    SELECT pg_advisory_xact_lock('countersign.outbox_adopted_row'::regclass::oid::integer, 0)
$$;

-- A queued row's topic, or the empty string if it has none.
CREATE OR REPLACE FUNCTION queued_topic(mapping jsonb, columns jsonb) RETURNS text LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN coalesce(left(routed_topic(mapping -> 'route', field_text(columns, mapping #> '{route,field}')), 250), '');
EXCEPTION WHEN SQLSTATE 'CS001' OR data_exception OR feature_not_supported THEN
    RETURN '';
END $$;

-- Quarantines a waiting row with a reason. Without one, blocks it if an earlier row of its topic and key is set aside.
-- Returns whether it did either.
CREATE OR REPLACE FUNCTION set_row_aside(adopted outbox_adoption, place tid, hash bytea, columns jsonb, problem text)
    RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    routed text := queued_topic(adopted.mapping, columns);
BEGIN
    IF problem IS NULL AND NOT EXISTS (SELECT FROM outbox_adopted_row WHERE adoption = adopted.name AND key_hash = hash
                                          AND topic IN (routed, '') AND state <> 'WAITING') THEN
        RETURN false;
    END IF;
    UPDATE outbox_adopted_row q
       SET state = CASE WHEN problem IS NULL THEN 'BLOCKED' ELSE 'QUARANTINED' END, reason = problem, topic = routed,
           row_id = coalesce(left(q.columns ->> (adopted.mapping #>> '{id,column}'), 256), 'row' || number)
     WHERE ctid = place;
    RETURN true;
END $$;

-- Appends up to `batch` waiting rows with one statement, and counts them. `partial` means that it stopped at 4 MiB, or
-- did nothing because a row is rejected or repeats an id.
CREATE OR REPLACE FUNCTION admit_batch(adopted outbox_adoption, batch integer, OUT done integer, OUT partial boolean) LANGUAGE plpgsql
AS $$
DECLARE
    blocks boolean := (SELECT topic FROM outbox_adopted_row WHERE adoption = adopted.name AND state <> 'WAITING'
                        ORDER BY key_hash, topic LIMIT 1) IS NOT NULL;
    bytes  bigint := 0;
    events outbox_event[] := '{}';
    built  outbox_event;
    route  outbox_route;
    places tid[] := '{}';
    queued record;
    event  record;
BEGIN
    done := 0;
    -- Takes the sequence lock before a route is read, as `build_event` does.
    PERFORM nextval('outbox_position');

    FOR queued IN SELECT ctid AS place, key_hash, columns FROM outbox_adopted_row WHERE adoption = adopted.name AND state = 'WAITING'
                     AND number >= (SELECT queue_floor(adopted.name)) ORDER BY number LIMIT batch LOOP
        done := done + 1;
        CONTINUE WHEN blocks AND set_row_aside(adopted, queued.place, queued.key_hash, queued.columns, NULL);

        -- The concatenation decompresses a large row once, instead of for each field.
        event := row_event(adopted.mapping, queued.columns || '{}');
        IF route.contract_id IS DISTINCT FROM event.contract AND current_setting('transaction_isolation') = 'read committed' THEN
            SELECT * INTO route FROM outbox_route WHERE contract_id = event.contract AND payload_version = 1;
        END IF;

        built := build_event_row(event.contract, event.aggregate, event.payload::text, event.id, route);
        events := events || built;
        places := places || queued.place;
        bytes := bytes + octet_length(built.envelope_bytes);
        partial := bytes > 4 << 20;
        EXIT WHEN partial;
    END LOOP;

    PERFORM store_events(events);
    DELETE FROM outbox_adopted_row WHERE ctid = ANY (places);
EXCEPTION WHEN SQLSTATE 'CS001' OR SQLSTATE 'CS002' OR unique_violation OR data_exception OR feature_not_supported OR program_limit_exceeded THEN
    done := 0;
    partial := true;
END $$;

-- Appends or quarantines up to `batch` waiting rows, each in a subtransaction, and counts them.
CREATE OR REPLACE FUNCTION admit_singly(adopted outbox_adoption, batch integer) RETURNS integer LANGUAGE plpgsql
AS $$
DECLARE
    done    integer := 0;
    queued  record;
    failure text;
    code    text;
BEGIN
    FOR queued IN SELECT ctid AS place, key_hash, columns FROM outbox_adopted_row WHERE adoption = adopted.name AND state = 'WAITING'
                     AND number >= (SELECT queue_floor(adopted.name)) ORDER BY number LIMIT batch LOOP
        IF NOT set_row_aside(adopted, queued.place, queued.key_hash, queued.columns, NULL) THEN
            BEGIN
                PERFORM append_row(adopted.mapping, queued.columns || '{}');
                DELETE FROM outbox_adopted_row WHERE ctid = queued.place;
            EXCEPTION
                WHEN SQLSTATE 'CS002' THEN
                    RETURN done;
                WHEN SQLSTATE 'CS001' OR data_exception OR feature_not_supported OR program_limit_exceeded THEN
                    GET STACKED DIAGNOSTICS failure = PG_EXCEPTION_DETAIL, code = RETURNED_SQLSTATE;
                    -- The server's own messages may quote a value.
                    PERFORM set_row_aside(adopted, queued.place, queued.key_hash, queued.columns,
                        CASE code WHEN 'CS001' THEN failure ELSE format('a column cannot be converted (SQLSTATE %s)', code) END);
            END;
        END IF;
        done := done + 1;
    END LOOP;
    RETURN done;
END $$;

-- Appends or quarantines up to `batch` waiting rows of each table, oldest first. Returns their number, or null if no
-- table is adopted. Callers rely on it taking 60 rows (`RELEASE_BATCH`) if there are that many. It takes no more than
-- that singly, because over 64 subtransactions slow down every snapshot.
CREATE OR REPLACE FUNCTION release_adopted_rows(batch integer) RETURNS integer LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
    SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    adopted  outbox_adoption;
    admitted record;
    lowest   bigint;
    done     integer;
BEGIN
    FOR adopted IN SELECT * FROM outbox_adoption ORDER BY name LOOP
        done := coalesce(done, 0);
        CONTINUE WHEN adopted.state = 'HOLDING' OR EXISTS (SELECT FROM outbox_gate WHERE admission = 'FROZEN');
        lowest := raise_queue_floor(adopted.name);
        CONTINUE WHEN (SELECT number FROM outbox_adopted_row
                        WHERE adoption = adopted.name AND state = 'WAITING' AND number >= lowest ORDER BY number LIMIT 1) IS NULL;
        PERFORM lock_adopted_rows();

        -- An operator may have changed the mapping while this waited for the lock.
        SELECT * INTO adopted FROM outbox_adoption WHERE name = adopted.name AND state <> 'HOLDING';
        CONTINUE WHEN NOT FOUND;
        adopted.mapping := adopted.mapping || '{}';
        admitted := admit_batch(adopted, batch);
        done := done + admitted.done;
        IF admitted.partial THEN
            done := done + admit_singly(adopted, greatest(least(batch, 60) - admitted.done, 0));
        END IF;
    END LOOP;
    RETURN done;
END $$;

-- The first `most` waiting rows of each table, which count toward the backlog. Those behind a handover or a freeze do not, because
-- operators freeze appends to let the backlog drain.
CREATE OR REPLACE FUNCTION queued_backlog(most bigint) RETURNS TABLE (adoption text, waiting bigint, oldest timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT a.name, q.waiting, q.oldest FROM outbox_adoption a CROSS JOIN LATERAL (
        SELECT count(*) AS waiting, min(queued_at) AS oldest
          FROM (SELECT queued_at FROM outbox_adopted_row r WHERE r.adoption = a.name AND r.state = 'WAITING'
                   AND number >= (SELECT queue_floor(a.name)) ORDER BY number LIMIT most) AS r) AS q
     WHERE a.state <> 'HOLDING' AND q.waiting > 0 AND NOT EXISTS (SELECT FROM outbox_gate WHERE admission = 'FROZEN')
$$;

-- That backlog by table and destination. Routing a row reads all of it, so this also stops after 4 MiB of each table's rows.
-- `capped` means that it left some out.
CREATE OR REPLACE FUNCTION queued_depths(most bigint) RETURNS TABLE (destination text, oldest timestamptz, waiting bigint, capped boolean)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH routed AS MATERIALIZED (
        SELECT a.name, a.mapping -> 'topics' ->> r.topic AS contract, r.oldest, r.waiting,
               sum(r.waiting) OVER (PARTITION BY a.name) < b.waiting AS capped
          FROM queued_backlog(most + 1) AS b
         CROSS JOIN LATERAL (SELECT name, mapping || '{}' AS mapping FROM outbox_adoption WHERE name = b.adoption OFFSET 0) AS a
         CROSS JOIN LATERAL (
                SELECT queued_topic(a.mapping, columns) AS topic, min(queued_at) AS oldest, count(*) AS waiting
                  FROM (SELECT queued_at, columns,
                               sum(pg_column_size(columns)) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) - pg_column_size(columns) AS bytes_before
                          FROM outbox_adopted_row WHERE adoption = a.name AND state = 'WAITING'
                           AND number >= (SELECT queue_floor(a.name)) ORDER BY number LIMIT most) AS first
                 WHERE bytes_before < 4 << 20 GROUP BY 1) AS r
    )
    SELECT c.destination, r.oldest, r.waiting, r.capped
      FROM routed r JOIN outbox_contract c ON c.contract_id = r.contract COLLATE "C" AND c.payload_version = 1
$$;
-- Current definitions of the functions that read a connector's replication slot during an adoption.
SET LOCAL search_path = countersign, pg_temp;

-- The name of the handover's copy of a slot. A connector may drop its own slot when it stops.
CREATE OR REPLACE FUNCTION slot_copy_name(slot text) RETURNS name LANGUAGE sql STABLE
AS $$
    SELECT ('countersign_adopt_' || left(encode(sha256(convert_to(slot, 'UTF8')), 'hex'), 12))::name
$$;

-- Whether a relation that has no trigger now was part of the adopted table when the slot recorded its rows; null if
-- that cannot be told. It may have been dropped, detached or renamed since, so `schema`, `name` and `columns` are the
-- slot's. `since` is the slot's `catalog_xmin`.
CREATE OR REPLACE FUNCTION was_adopted_relation(held outbox_adoption, relation oid, schema text, name text, columns text[], since xid)
    RETURNS boolean LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    qualified text := format('%I.%I', schema, name);
    root      text[] := parse_ident(held.name);
    parts     oid[] := ARRAY(SELECT relid FROM pg_partition_tree(held.name::regclass));
    decided   boolean := (SELECT publish FROM outbox_former_partition f WHERE (f.adoption, f.relation) = (held.name, qualified));
BEGIN
    IF decided IS NOT NULL OR qualified = held.name THEN
        RETURN coalesce(decided, true);
    -- One of the three columns may have been renamed. Detaching or renaming a table rewrites its catalog row.
    ELSIF (SELECT count(*) FROM unnest(ARRAY[held.mapping #>> '{key,column}', held.mapping #>> '{payload,column}',
                                             held.mapping #>> '{route,field,column}']) AS mapped WHERE mapped = ANY (columns)) < 2
       OR parts = '{}' AND NOT starts_with(name, root[2]) OR schema = 'countersign'
       OR EXISTS (SELECT FROM pg_class WHERE oid = relation AND age(xmin) NOT BETWEEN 0 AND age(since)) THEN
        RETURN false;
    -- It is named like a current partition, but for its numbers.
    ELSIF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                   WHERE c.oid = ANY (parts) AND n.nspname = schema AND starts_with(name, root[2])
                     AND regexp_replace(c.relname, '[0-9]+', '0', 'g') = regexp_replace(name, '[0-9]+', '0', 'g')) THEN
        RETURN true;
    END IF;

    -- It is named after the table, and came through a publication of this table alone.
    RETURN nullif(schema = root[1] AND starts_with(name, root[2]) AND EXISTS (
        SELECT FROM pg_publication p WHERE pubname = held.source ->> 'publication' AND NOT puballtables
           AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)
           AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid <> ALL (parts))), false);
END $$;

-- Queues the inserts that precede the barrier and that the connector has not published, in commit order and ahead of
-- all other rows. Returns their number. The slot is read but not advanced, which needs the REPLICATION attribute.
-- The connector has published the transactions that ended by `published_commit`, and in `published_xid` the rows before
-- `published_lsn`, plus `published_at_lsn` rows at it (a COPY writes several rows at one position).
-- Message formats: https://www.postgresql.org/docs/current/protocol-logicalrep-message-formats.html
CREATE OR REPLACE FUNCTION queue_unpublished_rows(
    adopted text, published_commit pg_lsn, published_xid bigint, published_lsn pg_lsn, published_at_lsn integer
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    held      outbox_adoption := (SELECT a FROM outbox_adoption a WHERE name = adopted AND state = 'HOLDING');
    tables    oid[] := ARRAY(SELECT relation FROM adoption_triggers(adopted));
    layouts   jsonb := '{}';
    queued    bigint := 0;
    slot      record;
    change    record;
    layout    jsonb;
    qualified text[];
    published boolean;
    relation  oid;
    at        integer;
    length    integer;
    names     text[];
    texts     text[];
    columns   jsonb;
BEGIN
    IF held.barrier IS NULL OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the handover', adopted USING ERRCODE = 'CS001';
    ELSIF greatest(published_commit, published_lsn) > held.barrier THEN
        RAISE EXCEPTION 'the connector''s offset % is beyond the end of the WAL, %', greatest(published_commit, published_lsn), held.barrier
            USING ERRCODE = 'CS001', DETAIL = 'it belongs to another server or predates a restore. Delete the connector''s offsets and apply again';
    END IF;

    -- A handover that an earlier release began has no copy.
    SELECT slot_name, catalog_xmin INTO slot FROM pg_replication_slots
     WHERE slot_name IN (held.source ->> 'slot', slot_copy_name(held.source ->> 'slot')) AND database = current_database()
       AND wal_status <> 'lost' ORDER BY slot_name = held.source ->> 'slot';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'replication slot % was dropped or has lost its WAL, so the unpublished rows are unknown', held.source ->> 'slot'
            USING ERRCODE = 'CS001';
    END IF;

    -- Without an offset, the original shows what the connector has confirmed since the copy was made.
    IF published_commit IS NULL THEN
        SELECT confirmed_flush_lsn INTO published_commit FROM pg_replication_slots WHERE slot_name = held.source ->> 'slot';
    END IF;

    FOR change IN SELECT lsn, xid, data, chr(get_byte(data, 0)) AS kind
                    FROM pg_logical_slot_peek_binary_changes(slot.slot_name, held.barrier, NULL,
                             'proto_version', '1', 'publication_names', quote_ident(held.source ->> 'publication')) LOOP
        IF change.kind = 'B' THEN
            published := '0/0'::pg_lsn + ('x' || encode(substr(change.data, 2, 8), 'hex'))::bit(64)::bigint < published_commit;
        END IF;

        CONTINUE WHEN change.kind NOT IN ('R', 'I');
        relation := ('x' || encode(substr(change.data, 2, 4), 'hex'))::bit(32)::bigint;
        IF change.kind = 'R' THEN
            -- After the schema and table names: replica identity, column count, and flags, name, type and modifier of each.
            at := 6;
            FOR part IN 1..2 LOOP
                length := position('\000'::bytea IN substr(change.data, at)) - 1;
                qualified[part] := convert_from(substr(change.data, at, length), 'UTF8');
                at := at + length + 1;
            END LOOP;

            at := at + 3;
            names := '{}';
            WHILE at < octet_length(change.data) LOOP
                length := position('\000'::bytea IN substr(change.data, at + 1)) - 1;
                names := names || convert_from(substr(change.data, at + 1, length), 'UTF8');
                at := at + length + 10;
            END LOOP;

            layouts := layouts || jsonb_build_object(relation::text, jsonb_build_object(
                'name', format('%I.%I', VARIADIC qualified), 'columns', names,
                'adopted', relation = ANY (tables) OR was_adopted_relation(held, relation, qualified[1], qualified[2], names, slot.catalog_xmin)));
            CONTINUE;
        END IF;

        layout := layouts -> relation::text;
        CONTINUE WHEN published OR change.lsn >= held.barrier OR layout ->> 'adopted' = 'false';
        IF change.xid::text::bigint = published_xid % 4294967296 THEN
            CONTINUE WHEN change.lsn < published_lsn;
            IF change.lsn = published_lsn AND published_at_lsn > 0 THEN
                published_at_lsn := published_at_lsn - 1;
                CONTINUE;
            END IF;
        END IF;

        IF layout ->> 'adopted' IS NULL THEN
            RAISE EXCEPTION 'the slot has unpublished rows of %, which may be a former partition of %', layout ->> 'name', adopted
                USING ERRCODE = 'CS001', DETAIL = format(
                    'to publish them, run `INSERT INTO countersign.outbox_former_partition VALUES (%L, %L, true)` and apply again; '
                    'to skip them, insert false', adopted, layout ->> 'name');
        END IF;

        -- Each column is 'n' for null, or 't', a length and the text.
        at := 9;
        texts := '{}';

        WHILE at <= octet_length(change.data) LOOP
            IF get_byte(change.data, at - 1) = ascii('t') THEN
                length := ('x' || encode(substr(change.data, at + 1, 4), 'hex'))::bit(32)::integer;
                texts := texts || convert_from(substr(change.data, at + 5, length), 'UTF8');
                at := at + 5 + length;
            ELSE
                texts := texts || NULL::text;
                at := at + 1;
            END IF;
        END LOOP;

        columns := jsonb_object(ARRAY(SELECT jsonb_array_elements_text(layout -> 'columns')), texts);
        queued := queued + 1;
        INSERT INTO outbox_adopted_row (adoption, number, key_hash, columns)
        VALUES (adopted, queued - (1::bigint << 62), sha256(convert_to(columns ->> (held.mapping #>> '{key,column}'), 'UTF8')), columns);
    END LOOP;

    PERFORM lower_queue_floor(adopted, -(1::bigint << 62));
    DELETE FROM outbox_former_partition WHERE adoption = adopted;
    RETURN queued;
END $$;
-- Current definitions of the functions for managed Debezium connectors.
SET LOCAL search_path = countersign, pg_temp;

-- Identifies the cluster and its timeline. A promotion, a point-in-time recovery and a restore all change it.
CREATE OR REPLACE FUNCTION cdc_server() RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_system() $$;

-- Whether a managed connector publishes the events that are appended now.
CREATE OR REPLACE FUNCTION cdc_is_active() RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT EXISTS (SELECT FROM outbox_cdc_connector JOIN outbox_gate USING (epoch)) $$;

CREATE OR REPLACE FUNCTION cdc_audit(act text, subject text, details json) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$ INSERT INTO outbox_audit (operator, act, subject, details) VALUES ('local:' || session_user, act, subject, details) $$;

CREATE OR REPLACE FUNCTION refuse_unvalidated() RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL =
        'schema_sha256: required under CDC, where no relay validates payloads; validate the payload and pass its '
        'schema''s hash, or set cdc.unvalidated-payloads = "allow" and run `countersign cdc update`';
END $$;

-- Marks an event for the connector whose id is the trigger's argument. A shadow takes every event, and its row is not
-- read, because the writer's snapshot may be older than the row.
CREATE OR REPLACE FUNCTION cdc_stamp() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active record;
BEGIN
    IF TG_NAME = 'cdc_production' THEN
        SELECT epoch, c.allow_unvalidated INTO active FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch)
         WHERE c.id = TG_ARGV[0]::integer;
        IF NOT FOUND THEN
            RETURN new;
        ELSIF NOT (new.vouched OR active.allow_unvalidated) THEN
            PERFORM refuse_unvalidated();
        END IF;
        new.dispatch_authority := 'CDC';
        new.publication_epoch := active.epoch;
    END IF;

    new.cdc_destination := (SELECT destination FROM outbox_route
                             WHERE contract_id = new.contract_id AND payload_version = new.payload_version);
    new.cdc_timestamp := new.created_at AT TIME ZONE 'UTC';
    INSERT INTO outbox_cdc_pending (position, connector) VALUES (new.position, TG_ARGV[0]::integer);
    RETURN new;
END $$;

-- Why a production connector cannot publish this catalog. `connector` is null before one is registered.
CREATE OR REPLACE FUNCTION cdc_catalog_blockers(connector integer, allow_ordered boolean) RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN QUERY
    SELECT DISTINCT format('contract %s: CDC publishes only the envelope format with the hashed key, and no tombstones or declared headers; '
                           'keep this outbox on polling', r.contract_id)
      FROM outbox_route r WHERE r.wire_format IS NOT NULL AND r.retired_reason IS NULL
    UNION ALL
    SELECT format('ordered contracts (%s): CDC publishes in commit order, which can differ from the aggregate sequence; '
                  'if all writers lock the aggregate before they append, set cdc.ordered-contracts = "allow"',
                  string_agg(DISTINCT c.contract_id, ', '))
      FROM outbox_contract c WHERE c.ordered AND NOT allow_ordered HAVING count(*) > 0
    UNION ALL
    SELECT format('destination %s: the connector has no route to topic %s, and its routes are fixed when it is created; '
                  'change destinations under polling, after `countersign cdc remove`', d.destination, d.topic)
      FROM outbox_destination d
     WHERE cdc_catalog_blockers.connector IS NOT NULL AND NOT is_retired(d.destination) AND NOT EXISTS (
            SELECT FROM outbox_cdc_topic t
             WHERE t.connector = cdc_catalog_blockers.connector AND t.destination = d.destination AND t.topic = d.topic);
END $$;

-- Rejects a catalog change that the active connector could not publish.
CREATE OR REPLACE FUNCTION cdc_guard_catalog() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    blockers text;
BEGIN
    SELECT string_agg(blocker, E'\n') INTO blockers
      FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch), cdc_catalog_blockers(c.id, c.allow_ordered) AS blocker;
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot change the catalog under CDC' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;
    RETURN NULL;
END $$;

-- Why this database cannot switch to CDC with these policies.
CREATE OR REPLACE FUNCTION cdc_blockers(allow_ordered boolean, allow_unvalidated boolean) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT cdc_catalog_blockers((SELECT id FROM outbox_cdc_connector WHERE role = 'production' AND retired_at IS NULL), allow_ordered)
    UNION ALL
    SELECT format('recent events of %s were appended without schema_sha256, which CDC rejects because no relay validates '
                  'them; use a client library, or set cdc.unvalidated-payloads = "allow"', string_agg(DISTINCT contract_id, ', '))
      FROM (SELECT contract_id, vouched FROM outbox_event ORDER BY position DESC LIMIT 10000) AS recent
     WHERE NOT (vouched OR allow_unvalidated) HAVING count(*) > 0
    UNION ALL
    SELECT format('scheduled events of %s have no schema_sha256, so CDC would reject them when they are due; schedule them again '
                  'with a client library, or set cdc.unvalidated-payloads = "allow"', string_agg(DISTINCT contract_id, ', '))
      FROM outbox_scheduled WHERE NOT allow_unvalidated AND schema_sha256 IS NULL AND attempt_at IS NOT NULL HAVING count(*) > 0
    UNION ALL
    SELECT CASE WHEN c.epoch IS NOT NULL AND c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL
                THEN format('connector %s has a suspected data gap; under polling, run `countersign cdc backfill`', c.name)
                ELSE format('connector %s cannot be used again; run `countersign cdc remove`', c.name) END
      FROM outbox_cdc_connector c CROSS JOIN outbox_gate g
     WHERE c.role = 'production' AND (c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL
           OR c.retired_at IS NULL AND (c.epoch <> g.epoch OR c.retiring))
$$;

-- How a connector's publication and triggers differ from what was created.
CREATE OR REPLACE FUNCTION cdc_drift(connector integer) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT problem FROM outbox_cdc_connector c
      LEFT JOIN pg_publication p ON p.pubname = c.name
     CROSS JOIN LATERAL (VALUES
        (p.oid IS NULL, format('publication %s does not exist', c.name)),
        (NOT p.pubinsert OR p.pubupdate OR p.pubdelete OR p.pubtruncate OR NOT p.pubviaroot,
            format('publication %s must have publish = ''insert'' and publish_via_partition_root = true', c.name)),
        (p.oid IS NOT NULL AND (p.puballtables OR EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid) OR (
            SELECT bool_and(r.prrelid = 'outbox_event'::regclass AND r.prattrs IS NULL AND coalesce(
                       pg_get_expr(r.prqual, r.prrelid) = CASE c.role WHEN 'shadow' THEN '(cdc_destination IS NOT NULL)'
                                                          ELSE '((dispatch_authority)::text = ''CDC''::text)' END, false))
              FROM pg_publication_rel r WHERE r.prpubid = p.oid) IS NOT TRUE),
            format('publication %s must contain only countersign.outbox_event, with all columns and its row filter', c.name)),
        ((c.epoch IS NOT NULL OR c.role = 'shadow' AND c.start_lsn IS NOT NULL) AND NOT EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_' || c.role AND tgenabled IN ('O', 'A')),
            format('trigger cdc_%s on countersign.outbox_event is missing or disabled', c.role))
     ) AS checked (wrong, problem)
     WHERE c.id = connector AND NOT c.retiring AND wrong
$$;

-- Registers a connector and creates its publication, unless the role has a connector already. `topics` is an array of
-- objects with topic, destination and offsets.
CREATE OR REPLACE FUNCTION cdc_register(
    name text, role text, config jsonb, allow_ordered boolean, allow_unvalidated boolean, topics jsonb
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    registered integer;
BEGIN
    INSERT INTO outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated)
    VALUES (name, role, config, allow_ordered, allow_unvalidated) ON CONFLICT DO NOTHING RETURNING id INTO registered;
    IF registered IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO outbox_cdc_topic (connector, topic, destination, start_offsets, offsets)
    SELECT registered, t.topic, t.destination, t.offsets, t.offsets
      FROM jsonb_to_recordset(topics) AS t (topic text, destination text, offsets jsonb);
    EXECUTE cdc_publication(name, role);
    PERFORM cdc_audit('cdc_create', name, json_build_object('role', role, 'allowOrdered', allow_ordered,
                                                            'allowUnvalidated', allow_unvalidated));
END $$;

-- The statement that creates a connector's publication.
CREATE OR REPLACE FUNCTION cdc_publication(name text, role text) RETURNS text LANGUAGE sql IMMUTABLE
    RETURN format('CREATE PUBLICATION %I FOR TABLE ONLY countersign.outbox_event WHERE (%s) '
                  'WITH (publish = ''insert'', publish_via_partition_root = true)', name,
                  CASE role WHEN 'shadow' THEN 'cdc_destination IS NOT NULL' ELSE 'dispatch_authority = ''CDC''' END);

-- Records a new slot's consistent point. A shadow starts to take events here, so that all of them follow that point.
CREATE OR REPLACE FUNCTION cdc_record_slot(connector integer) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    kind text;
BEGIN
    UPDATE outbox_cdc_connector c SET start_lsn = s.confirmed_flush_lsn, server = cdc_server(), covered_at = clock_timestamp()
      FROM pg_replication_slots s
     WHERE c.id = connector AND c.start_lsn IS NULL AND NOT c.retiring AND s.slot_name = c.name AND s.confirmed_flush_lsn IS NOT NULL
    RETURNING c.role INTO kind;
    IF kind = 'shadow' THEN
        PERFORM hold_appends();
        EXECUTE format('CREATE OR REPLACE TRIGGER cdc_shadow BEFORE INSERT ON outbox_event FOR EACH ROW '
                       'EXECUTE FUNCTION cdc_stamp(%s)', connector);
    END IF;
END $$;

-- Replaces a connector's expected properties and policies.
CREATE OR REPLACE FUNCTION cdc_reconfigure(connector integer, new_config jsonb, ordered boolean, unvalidated boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    changed  outbox_cdc_connector;
    blockers text;
BEGIN
    UPDATE outbox_cdc_connector SET config = new_config, allow_ordered = ordered, allow_unvalidated = unvalidated
     WHERE id = connector RETURNING * INTO STRICT changed;
    SELECT string_agg(blocker, E'\n') INTO blockers FROM cdc_catalog_blockers(connector, ordered) AS blocker
     WHERE changed.epoch = (SELECT epoch FROM outbox_gate);
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot update the connector' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;
    PERFORM cdc_audit('cdc_update', changed.name, json_build_object('allowOrdered', ordered, 'allowUnvalidated', unvalidated));
END $$;

-- Makes the prepared production connector the publisher of the current epoch. Call it in the transaction that switched
-- the authority to CDC, while appends are blocked.
CREATE OR REPLACE FUNCTION cdc_activate() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    gate     outbox_gate;
    prepared outbox_cdc_connector;
    blockers text;
BEGIN
    SELECT * INTO STRICT gate FROM outbox_gate;
    SELECT * INTO prepared FROM outbox_cdc_connector WHERE role = 'production' AND retired_at IS NULL FOR NO KEY UPDATE;
    IF prepared.epoch = gate.epoch THEN
        RETURN;
    END IF;

    SELECT string_agg(blocker, E'\n') INTO blockers FROM (
        SELECT 'the publication authority is not CDC' WHERE gate.authority <> 'CDC'
        UNION ALL
        SELECT 'no production connector with a usable replication slot is prepared' WHERE NOT EXISTS (
            SELECT FROM pg_replication_slots
             WHERE slot_name = prepared.name AND wal_status <> 'lost' AND prepared.server = cdc_server())
        UNION ALL
        SELECT cdc_drift(prepared.id)
        UNION ALL
        SELECT cdc_blockers(prepared.allow_ordered, prepared.allow_unvalidated) WHERE prepared.id IS NOT NULL
    ) AS found (blocker);
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot activate CDC' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;

    UPDATE outbox_cdc_connector SET epoch = gate.epoch WHERE id = prepared.id;
    EXECUTE format('CREATE OR REPLACE TRIGGER cdc_production BEFORE INSERT ON outbox_event FOR EACH ROW '
                   'WHEN (new.lane IS NULL) EXECUTE FUNCTION cdc_stamp(%s)', prepared.id);

    -- Logical decoding would report neither statement.
    CREATE OR REPLACE TRIGGER cdc_production_guard BEFORE UPDATE OR TRUNCATE ON outbox_event
        FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

    -- Named so that they fire after the trigger `route`.
    CREATE OR REPLACE TRIGGER verify_cdc AFTER INSERT OR UPDATE ON outbox_destination
        FOR EACH STATEMENT EXECUTE FUNCTION cdc_guard_catalog();
    CREATE OR REPLACE TRIGGER verify_cdc AFTER INSERT ON outbox_contract
        FOR EACH STATEMENT EXECUTE FUNCTION cdc_guard_catalog();
    PERFORM cdc_audit('cdc_activate', prepared.name, json_build_object('epoch', gate.epoch, 'startLsn', prepared.start_lsn));
END $$;

-- Records the first sign that a connector may have skipped events. Only `cdc_backfill` clears it.
CREATE OR REPLACE FUNCTION cdc_report_gap(connector integer, cause text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    affected outbox_cdc_connector;
BEGIN
    UPDATE outbox_cdc_connector SET gap_cause = cause, gap_detected_at = clock_timestamp()
     WHERE id = connector AND gap_cause IS NULL AND NOT retiring RETURNING * INTO affected;
    IF FOUND THEN
        PERFORM cdc_audit('cdc_gap', affected.name, json_build_object('cause', cause, 'coveredLsn', affected.covered_lsn));
    END IF;
END $$;

-- Records the positions of a connector whose continuity was just verified, completes the proofs that they cover, and
-- picks a new probe if the last one was found.
CREATE OR REPLACE FUNCTION cdc_checkpoint(connector integer, connect_lsn pg_lsn, slot_lsn pg_lsn) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    covered pg_lsn := least(connect_lsn, slot_lsn);
    oldest  bigint;
BEGIN
    PERFORM FROM outbox_cdc_connector c WHERE c.id = connector AND c.gap_cause IS NULL AND NOT c.retiring FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    UPDATE outbox_cdc_connector c SET covered_lsn = covered, covered_at = clock_timestamp()
     WHERE c.id = connector AND covered > coalesce(c.covered_lsn, '0/0');
    UPDATE outbox_cdc_proof p SET connect_lsn = connect_lsn, slot_lsn = slot_lsn, proved_at = clock_timestamp()
     WHERE p.connector = connector AND p.proved_at IS NULL AND p.seen_lsn <= covered;
    SELECT min(u.position) INTO oldest FROM outbox_cdc_pending u WHERE u.connector = connector;
    UPDATE outbox_cdc_connector c SET probe_position = oldest, probe_lsn = pg_current_wal_insert_lsn()
     WHERE c.id = connector AND oldest IS NOT NULL
       AND NOT EXISTS (SELECT FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = c.probe_position);
END $$;

-- Confirms the pending events whose id, key and envelope hash match these records of a topic, and saves the offsets
-- from which the comparison continues.
CREATE OR REPLACE FUNCTION cdc_confirm(connector integer, topic text, ids text[], keys bytea[], hashes bytea[], offsets jsonb)
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    route     outbox_cdc_topic;
    equal     bigint[];
    different bigint[];
    confirmed bigint;
BEGIN
    SELECT * INTO STRICT route FROM outbox_cdc_topic t WHERE t.connector = connector AND t.topic = topic FOR NO KEY UPDATE;
    SELECT array_agg(position) FILTER (WHERE same), array_agg(position) FILTER (WHERE same IS NOT TRUE) INTO equal, different
      FROM (SELECT e.position, r.key = convert_to(e.partition_key_text, 'UTF8') AND r.hash = e.envelope_sha256
                               AND coalesce(e.cdc_destination = route.destination, true) AS same
              FROM unnest(ids, keys, hashes) AS r (id, key, hash) JOIN outbox_event e ON e.event_id = r.id COLLATE "C") AS compared;

    WITH gone AS (
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = ANY (equal) RETURNING u.position
    )
    INSERT INTO outbox_cdc_proof AS p (connector, topic, offsets, events, first_position, last_position, manifest_sha256, seen_lsn)
    SELECT connector, topic, offsets, count(*), min(position), max(position),
           sha256(string_agg(e.envelope_sha256, '' ORDER BY position)), pg_current_wal_insert_lsn()
      FROM gone JOIN outbox_event e USING (position) HAVING count(*) > 0
    RETURNING p.events INTO confirmed;

    UPDATE outbox_cdc_pending u SET mismatched = true WHERE u.connector = connector AND u.position = ANY (different);
    UPDATE outbox_cdc_topic t SET offsets = offsets, matched = t.matched + coalesce(confirmed, 0)
     WHERE t.connector = connector AND t.topic = topic;
END $$;

-- The position below which retention may delete events of managed connectors: each was found in its topic, the proof of
-- that is complete, and no gap is unresolved.
CREATE OR REPLACE FUNCTION cdc_proved_below() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(min(least(
               CASE WHEN c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL THEN 0 END,
               (SELECT min(u.position) FROM outbox_cdc_pending u WHERE u.connector = c.id),
               (SELECT min(p.first_position) FROM outbox_cdc_proof p WHERE p.connector = c.id AND p.proved_at IS NULL))),
           9223372036854775807)
      FROM outbox_cdc_connector c WHERE c.epoch IS NOT NULL
$$;

-- Hands up to `most` unconfirmed events to the relay, oldest first, and returns how many it took and how many of those
-- were still stored. When none is left, the gap is resolved, and a republish sends the later events of their keys again.
-- The caller writes the audit row.
CREATE OR REPLACE FUNCTION cdc_backfill(connector integer, most integer, approved boolean, OUT taken bigint, OUT resent bigint)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    positions bigint[];
BEGIN
    PERFORM FROM outbox_cdc_connector c WHERE c.id = connector AND c.epoch IS NOT NULL FOR NO KEY UPDATE;
    IF NOT FOUND OR EXISTS (SELECT FROM outbox_cdc_connector c JOIN pg_replication_slots s ON s.slot_name = c.name
                             WHERE c.id = connector AND s.active) THEN
        RAISE EXCEPTION 'cannot backfill' USING ERRCODE = 'CS001', DETAIL = 'the connector is still streaming; stop it first';
    END IF;

    WITH gone AS (
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = ANY (ARRAY(
            SELECT o.position FROM outbox_cdc_pending o WHERE o.connector = connector ORDER BY o.position LIMIT most))
        RETURNING u.position
    )
    SELECT count(*), coalesce(array_agg(position), '{}') INTO taken, positions FROM gone;

    IF NOT approved AND EXISTS (
        SELECT FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
         WHERE e.position = ANY (positions) AND e.created_at + c.requeue_horizon <= clock_timestamp()
    ) THEN
        RAISE EXCEPTION 'cannot backfill' USING ERRCODE = 'CS001', DETAIL =
            'some events are older than their requeue horizon, so inboxes may not recognize a duplicate; pass --approval';
    END IF;

    resent := resend(positions);
    PERFORM republish_successors('cdc-backfill-' || connector, positions, taken < most);
    IF taken < most THEN
        UPDATE outbox_cdc_connector c SET gap_resolved_at = clock_timestamp()
         WHERE c.id = connector AND c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL;
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp() WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
END $$;

-- Ends monitoring of a connector and removes its triggers, before its slot is dropped.
CREATE OR REPLACE FUNCTION cdc_begin_retirement(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    leaving outbox_cdc_connector;
    allowed text := current_setting('lock_timeout');
    name    text;
BEGIN
    SELECT * INTO STRICT leaving FROM outbox_cdc_connector c WHERE c.id = connector FOR NO KEY UPDATE;
    IF leaving.epoch = (SELECT epoch FROM outbox_gate) THEN
        RAISE EXCEPTION 'cannot remove the connector' USING ERRCODE = 'CS001',
            DETAIL = 'it is the publication authority; cut over to polling first';
    END IF;

    FOR name IN SELECT tgname FROM pg_trigger
                 WHERE tgrelid = 'outbox_event'::regclass AND starts_with(tgname, 'cdc_' || leaving.role) LOOP
        PERFORM hold_appends();
        -- DROP also waits for readers, with appends queued behind it. A disabled trigger is replaced later.
        BEGIN
            PERFORM set_config('lock_timeout', '200ms', true);
            EXECUTE format('DROP TRIGGER %I ON outbox_event', name);
            PERFORM set_config('lock_timeout', allowed, true);
        EXCEPTION WHEN lock_not_available THEN
            EXECUTE format('ALTER TABLE outbox_event DISABLE TRIGGER %I', name);
        END;
    END LOOP;

    IF leaving.epoch IS NOT NULL AND EXISTS (SELECT FROM outbox_cdc_pending u WHERE u.connector = connector) THEN
        PERFORM cdc_report_gap(connector, 'RETIRED_EARLY');
    END IF;
    UPDATE outbox_cdc_connector c SET retiring = true WHERE c.id = connector;
END $$;

-- Drops the publication after the slot is gone. An unresolved gap of a connector that had an epoch outlives it.
CREATE OR REPLACE FUNCTION cdc_finish_retirement(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    retired outbox_cdc_connector;
BEGIN
    UPDATE outbox_cdc_connector c
       SET retired_at = clock_timestamp(),
           gap_resolved_at = CASE WHEN c.epoch IS NULL AND c.gap_cause IS NOT NULL THEN clock_timestamp() ELSE c.gap_resolved_at END
     WHERE c.id = connector AND c.retiring AND c.retired_at IS NULL RETURNING * INTO retired;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    EXECUTE format('DROP PUBLICATION IF EXISTS %I', retired.name);
    IF retired.epoch IS NULL THEN
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector;
        DELETE FROM outbox_cdc_proof p WHERE p.connector = connector;
    ELSIF retired.gap_cause IS NULL THEN
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp() WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
    PERFORM cdc_audit('cdc_remove', retired.name, json_build_object('epoch', retired.epoch, 'coveredLsn', retired.covered_lsn));
END $$;
-- Current definitions of the functions behind consumers' checkpoints and topic moves.
SET LOCAL search_path = countersign, pg_temp;

-- Changes whenever this database may have lost commits: with a restart, a failover or a restore. It consists of the
-- server's start time and the file of the checkpoint table.
CREATE OR REPLACE FUNCTION inbox_epoch() RETURNS text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN extract(epoch FROM pg_postmaster_start_time()) || '/' || pg_relation_filepath('inbox_partition');
END $$;

-- The rule "the database is the truth": whether the database may lack work of a consumer that has passed offset `passed`
-- and was assigned its partitions in `epoch`. A null `passed` or `epoch` is not compared.
CREATE OR REPLACE FUNCTION inbox_lost_progress(checkpoint bigint, passed bigint, epoch text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN coalesce(passed > coalesce(checkpoint, 0) OR epoch <> inbox_epoch(), false);
END $$;

-- Rejects an inbox write from before a restore or failover. It would overtake the lost records of its key.
CREATE OR REPLACE FUNCTION require_inbox_epoch(epoch text) RETURNS boolean LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    IF inbox_lost_progress(NULL, NULL, epoch) THEN
        RAISE EXCEPTION 'the database was restarted or restored; the consumer resumes from its checkpoints'
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    RETURN true;
END $$;

-- Maintains `inbox_skipped_range` when a partition resumes at `resumed`. `skips` says that the records from `checkpoint`
-- up to there were never read.
CREATE OR REPLACE FUNCTION track_skipped_range(
    consumer text, topic_name text, part integer, checkpoint bigint, resumed bigint, skips boolean
) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    incarnation text := (SELECT topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
BEGIN
    -- Skipped records at or after `resumed` are read after all.
    DELETE FROM inbox_skipped_range
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND topic_id IS NOT DISTINCT FROM incarnation
       AND coalesce(begin_offset, 0) >= resumed;
    UPDATE inbox_skipped_range SET end_offset = resumed
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND topic_id IS NOT DISTINCT FROM incarnation
       AND end_offset > resumed;
    IF skips THEN
        INSERT INTO inbox_skipped_range (consumer_id, topic, topic_id, partition, begin_offset, end_offset)
        VALUES (consumer, topic_name, incarnation, part, checkpoint, resumed);
    END IF;
END $$;

-- Remembers how far a partition had been read when its checkpoint moves back or is discarded.
CREATE OR REPLACE FUNCTION track_rewind() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    new.rewound_from := greatest(old.rewound_from, old.next_offset);
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER track_rewind BEFORE UPDATE ON inbox_partition
   FOR EACH ROW WHEN (coalesce(new.next_offset, -1) < old.next_offset) EXECUTE FUNCTION track_rewind();

-- Returns the offset at which a newly assigned partition resumes, or null for the start of its log, and makes it the
-- checkpoint. `commit_offset` is the group's offset, if it has a valid one. `origin` says who committed it: CHECKPOINT,
-- EARLIER_RELEASE or OTHER_CLIENT. The caller holds the subscription's row lock.
CREATE OR REPLACE FUNCTION resume_partition(
    consumer text, topic_name text, group_name text, part integer, commit_offset bigint, origin text
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    incarnation text := (SELECT topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
    has_start   boolean := (SELECT start_topic_id = topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
    is_added    boolean := (SELECT part >= initial_partitions FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
    saved       inbox_partition;
    checkpoint  bigint;
    resumed     bigint := commit_offset;
    action      text;
BEGIN
    SELECT * INTO saved FROM inbox_partition WHERE (consumer_id, topic, partition) = (consumer, topic_name, part);
    IF saved.truncated THEN
        RETURN saved.next_offset;
    END IF;

    checkpoint := saved.next_offset;
    -- A consumer that was renamed and kept its group continues from the checkpoint of its former name.
    IF saved.checkpointed IS NOT TRUE THEN
        SELECT greatest(checkpoint, max(p.next_offset)) INTO checkpoint
          FROM inbox_partition p JOIN inbox_subscription s USING (consumer_id, topic)
         WHERE (p.topic, p.partition, p.group_id) = (topic_name, part, group_name) AND s.topic_id IS NOT DISTINCT FROM incarnation;
    END IF;

    -- Every record of an added partition is owed, so the deletion of its first ones is a truncation.
    is_added := is_added AND saved.partition IS NULL AND checkpoint IS NULL;
    IF is_added THEN
        checkpoint := 0;
    END IF;

    IF commit_offset IS NULL AND is_added THEN
        resumed := 0;
    ELSIF commit_offset IS NULL THEN
        -- Without a topic id, a missing commit may mean a recreated topic. A renamed group reads the log again, unless
        -- that would deliver the records before the subscription's start.
        resumed := CASE WHEN (saved.group_id = group_name OR has_start) AND incarnation IS NOT NULL THEN saved.next_offset END;
    ELSIF origin = 'OTHER_CLIENT' THEN
        action := CASE WHEN commit_offset > coalesce(checkpoint, 0) THEN 'offset_skipped' END;
    -- An earlier release commits first and reports later, so its last commit is trusted once, at the upgrade.
    ELSIF (origin = 'CHECKPOINT' OR saved.checkpointed) AND inbox_lost_progress(checkpoint, commit_offset, NULL) THEN
        resumed := checkpoint;
        action := 'offset_rewound';
    END IF;

    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    VALUES (consumer, topic_name, part, group_name, resumed, false, true)
        ON CONFLICT (consumer_id, topic, partition) DO UPDATE SET group_id = group_name, next_offset = resumed, checkpointed = true;
    PERFORM track_skipped_range(consumer, topic_name, part, checkpoint, resumed, action = 'offset_skipped');

    -- A rewind with Kafka's tools asks for the finished records again, however recent they are.
    PERFORM forget_decisions(consumer, topic_name, part,
                             CASE WHEN origin = 'OTHER_CLIENT' THEN greatest(resumed, checkpoint) ELSE resumed END);

    IF action IS NOT NULL THEN
        PERFORM audit_offset_change(action, consumer, json_build_object(
            'topic', topic_name, 'partition', part, 'checkpoint', checkpoint, 'committed', commit_offset));
    END IF;
    RETURN resumed;
END $$;

-- `resume_partition` for a replay's group. Null stands for the start of the replay's range.
CREATE OR REPLACE FUNCTION resume_replay_partition(replay text, part integer, commit_offset bigint, origin text)
    RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    request    inbox_replay;
    checkpoint bigint;
BEGIN
    SELECT * INTO request FROM inbox_replay WHERE replay_id = replay FOR NO KEY UPDATE;
    checkpoint := request.checkpoints ->> part::text;
    IF commit_offset IS NULL OR request.replay_id IS NULL THEN
        RETURN checkpoint;
    ELSIF origin = 'CHECKPOINT' AND inbox_lost_progress(checkpoint, commit_offset, NULL) THEN
        PERFORM audit_offset_change('offset_rewound', request.consumer_id, json_build_object(
            'topic', request.topic, 'partition', part, 'checkpoint', checkpoint, 'committed', commit_offset, 'replay', replay));
        RETURN checkpoint;
    END IF;
    UPDATE inbox_replay SET checkpoints = checkpoints || jsonb_build_object(part::text, commit_offset) WHERE replay_id = replay;
    RETURN commit_offset;
END $$;

-- Advances the checkpoints of a subscription, or of `replay`, from `previous` to `finished`. Returns false, and changes
-- nothing, if the database may have lost any of the member's work or the subscription has been reset. A checkpoint beyond
-- `previous` is no conflict: it comes from a save whose outcome the member never learned.
CREATE OR REPLACE FUNCTION save_checkpoints(
    consumer text, topic_name text, known_revision bigint, replay text, epoch text,
    partitions integer[], previous bigint[], finished bigint[]
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    saved jsonb;
BEGIN
    IF replay IS NULL THEN
        PERFORM FROM inbox_subscription WHERE (consumer_id, topic, revision) = (consumer, topic_name, known_revision) FOR NO KEY UPDATE;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
        SELECT coalesce(jsonb_object_agg(partition, next_offset), '{}') INTO saved
          FROM inbox_partition WHERE (consumer_id, topic) = (consumer, topic_name);
    ELSE
        SELECT checkpoints INTO saved FROM inbox_replay WHERE replay_id = replay FOR NO KEY UPDATE;
    END IF;

    IF saved IS NULL OR EXISTS (SELECT FROM unnest(partitions, previous) AS given (part, passed)
                                 WHERE inbox_lost_progress((saved ->> part::text)::bigint, passed, epoch)) THEN
        RETURN false;
    END IF;

    IF replay IS NULL THEN
        UPDATE inbox_partition p SET next_offset = given.next_offset
          FROM unnest(partitions, finished) AS given (part, next_offset)
         WHERE (p.consumer_id, p.topic, p.partition) = (consumer, topic_name, part) AND given.next_offset > coalesce(p.next_offset, -1);
    ELSE
        UPDATE inbox_replay SET checkpoints = checkpoints || advanced.offsets
          FROM (SELECT jsonb_object_agg(part, next_offset) AS offsets FROM unnest(partitions, finished) AS given (part, next_offset)
                 WHERE next_offset > coalesce((saved ->> part::text)::bigint, -1)) AS advanced
         WHERE replay_id = replay AND advanced.offsets IS NOT NULL;
    END IF;
    RETURN true;
END $$;

-- The rule "a subscription follows its destination": the topics that a consumer must finish before it reads `topic_name`,
-- oldest first. With `is_read`, only the topic's stored records are left to transfer.
--
-- They are the `declared` topics and the earlier topics of the destinations that now publish to `topic_name`. A Rust
-- consumer's name may read several topics with different handlers, so unless `single_topic` it follows only between
-- topics that no other destination uses.
CREATE OR REPLACE FUNCTION previous_topics(consumer text, topic_name text, declared text[], single_topic boolean)
    RETURNS TABLE (topic text, is_read boolean) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH used AS (
        SELECT t.topic, t.first_seen_tick AS since, NULL::bigint AS place,
               -- A topic that the consumer has never seen counts if the destination moved there after it subscribed.
               EXISTS (SELECT FROM outbox_topic earlier JOIN inbox_subscription s ON s.topic = earlier.topic
                        WHERE earlier.destination = t.destination AND earlier.incarnation < t.incarnation
                          AND earlier.topic <> t.topic AND s.consumer_id = consumer AND s.subscribed_tick < t.first_seen_tick) AS missed
          FROM outbox_destination d JOIN outbox_topic t USING (destination)
         WHERE d.topic = topic_name
           -- A topic that was last used before `outbox detach` belongs to the original database.
           AND NOT EXISTS (SELECT FROM outbox_former_store f WHERE f.detached_tick > t.last_seen_tick)
           AND (single_topic OR NOT EXISTS (SELECT FROM outbox_destination other
                                             WHERE other.destination <> d.destination AND other.topic IN (t.topic, topic_name)))
         UNION ALL
        SELECT name, NULL, place, false FROM unnest(declared) WITH ORDINALITY AS given (name, place)
    ), previous AS (
        SELECT u.topic, max(u.since) AS since, min(u.place) AS place,
               s.moved_tick IS NOT NULL AND s.moved_tick >= coalesce(max(u.since), 0) AS is_read
          FROM used u LEFT JOIN inbox_subscription s ON s.consumer_id = consumer AND s.topic = u.topic
         WHERE u.topic <> topic_name AND (s.topic IS NOT NULL OR u.missed)
         GROUP BY u.topic, s.moved_tick
    )
    SELECT p.topic, p.is_read FROM previous p
     WHERE NOT p.is_read
        OR EXISTS (SELECT FROM inbox_hold h WHERE (h.consumer_id, h.effect_generation, h.topic) = (consumer, 0, p.topic))
     ORDER BY p.place, p.since
$$;

-- Records that a consumer has finished `old_topic`, and transfers its stored records to `new_topic`. They get negative
-- offsets, as after a recreation, and `came` keeps them ahead of the later records of their keys.
CREATE OR REPLACE FUNCTION complete_topic_move(consumer text, old_topic text, new_topic text, group_name text)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    source      inbox_subscription;
    transferred bigint;
    cancelled   text[];
BEGIN
    SELECT * INTO source FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, old_topic) FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES (consumer, new_topic, group_name)
        ON CONFLICT (consumer_id, topic) DO NOTHING;

    -- The destination has returned to a topic that it used before.
    UPDATE inbox_subscription SET moved_to = NULL, moved_at = NULL, moved_tick = NULL
     WHERE (consumer_id, topic) = (consumer, new_topic) AND moved_at IS NOT NULL AND source.moved_to IS DISTINCT FROM new_topic;

    UPDATE inbox_hold
       SET topic = new_topic, record_offset = -came,
           scope = CASE WHEN record_key IS NULL THEN convert_to(partition || '/' || -came, 'UTF8') ELSE scope END,
           original_topic = coalesce(original_topic, old_topic),
           original_cluster_id = CASE WHEN original_offset IS NULL THEN source.cluster_id ELSE original_cluster_id END,
           original_topic_id = CASE WHEN original_offset IS NULL THEN source.topic_id ELSE original_topic_id END,
           original_partition = coalesce(original_partition, partition),
           original_offset = coalesce(original_offset, record_offset)
     WHERE (consumer_id, effect_generation, topic) = (consumer, 0, old_topic);
    GET DIAGNOSTICS transferred = ROW_COUNT;

    WITH ended AS (
        UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the subscription moved to topic ' || new_topic
         WHERE (consumer_id, topic) = (consumer, old_topic) AND state NOT IN ('DONE', 'CANCELLED') RETURNING replay_id
    )
    SELECT coalesce(array_agg(replay_id), '{}') INTO cancelled FROM ended;

    UPDATE inbox_subscription SET moved_to = new_topic, moved_at = clock_timestamp(), moved_tick = nextval('logical_clock')
     WHERE (consumer_id, topic) = (consumer, old_topic);

    -- Several members can finish at once.
    IF source.moved_to IS DISTINCT FROM new_topic OR transferred > 0 THEN
        PERFORM audit_offset_change('topic_moved', consumer, json_build_object(
            'oldTopic', old_topic, 'topic', new_topic, 'storedRecords', transferred, 'cancelledReplays', cancelled,
            'partitions', (SELECT json_agg(json_build_object('partition', partition, 'nextOffset', next_offset) ORDER BY partition)
                             FROM inbox_partition WHERE (consumer_id, topic) = (consumer, old_topic))));
    END IF;
END $$;
-- Current definitions of the functions that detect a failing contract and replace invalid or expired events (T9).
SET LOCAL search_path = countersign, pg_temp;

-- The contracts of which a large share of events has failed. The sample is a contract's last 100 events up to its latest
-- failed one, so the result stands until operators resolve them. A row has the longest tail of the sample in which at
-- least ten events, and a quarter, have failed. Events that an operator held do not count.
CREATE OR REPLACE FUNCTION failing_contracts()
    RETURNS TABLE (destination text, contract_id text, failure_class text, failed bigint, events bigint)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH suspect AS MATERIALIZED (
        SELECT d.contract_id, min(d.destination) AS destination, max(d.position) AS latest
          FROM unnest(ARRAY['EXHAUSTED', 'HOLD']) AS wanted (state)
         -- With an equality, the primary key would give this order too, and be read whole.
         CROSS JOIN LATERAL (SELECT * FROM outbox_delivery d WHERE d.state BETWEEN wanted.state AND wanted.state
                              ORDER BY d.state DESC, d.position DESC LIMIT 10000) AS d
         WHERE d.failure_class IS NOT NULL
         GROUP BY d.contract_id HAVING count(*) >= 10 ORDER BY count(*) DESC LIMIT 10
    )
    SELECT s.destination COLLATE "default", s.contract_id COLLATE "default", tail.failure_class, tail.failed, tail.events
      FROM suspect s
     CROSS JOIN LATERAL search_events(jsonb_build_object('contract', s.contract_id), s.latest + 1, true, 100, '300 ms') AS sample
     CROSS JOIN LATERAL (
            SELECT * FROM (
                SELECT d.failure_class, row_number() OVER (ORDER BY e.number) AS failed, e.number AS events
                  FROM unnest(sample.positions) WITH ORDINALITY AS e (position, number) JOIN outbox_delivery d USING (position)
                 WHERE d.state IN ('EXHAUSTED', 'HOLD') AND d.failure_class IS NOT NULL) AS counted
             WHERE counted.failed >= 10 AND 4 * counted.failed >= counted.events ORDER BY counted.events DESC LIMIT 1) AS tail
     ORDER BY 1, 2;
END $$;

-- A contract's events below `version` that have failed validation, up to `most`, and then those that may fail it once the
-- relay checks them. `maybe_sent` marks an event that consumers may already have.
CREATE OR REPLACE FUNCTION compensation_candidates(contract text, version integer, most integer) RETURNS TABLE (
    event_position bigint, failed boolean, maybe_sent boolean, bytes integer, delivery_generation bigint, row_version bigint
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.position, c.failed, e.lane IS NULL OR d.resent_at IS NOT NULL, octet_length(e.envelope_bytes),
           coalesce(d.delivery_generation, 1), coalesce(d.row_version, 0)
      FROM ((SELECT position, true FROM outbox_delivery
              WHERE state = 'HOLD' AND failure_class = 'INVALID_PAYLOAD' AND contract_id = contract ORDER BY position LIMIT most)
             UNION ALL
            (SELECT position, false FROM outbox_parked LIMIT most)
             UNION ALL
            (SELECT position, false FROM outbox_waiting LIMIT most)) AS c (position, failed)
      JOIN outbox_event e USING (position) LEFT JOIN outbox_delivery d USING (position)
     WHERE e.contract_id = contract AND e.payload_version < version
       AND (c.failed OR NOT e.vouched AND coalesce(d.state, 'READY') = 'READY')
     ORDER BY c.failed DESC, e.position
$$;

-- Whether batch history proves that no relay began to send an event. A batch is recorded before it is sent, and kept as long as its
-- events. An event that has moved may have been in any lane of its destination.
CREATE OR REPLACE FUNCTION was_never_sent(place bigint) RETURNS boolean LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT lane FROM outbox_event WHERE position = place AND lane IS NOT NULL);
BEGIN
    IF EXISTS (SELECT FROM outbox_placement WHERE position = place) THEN
        lanes := ARRAY(SELECT l.lane FROM outbox_lane own JOIN outbox_lane l USING (destination) WHERE own.lane = lanes[1]);
    END IF;
    RETURN lanes <> '{}' AND NOT EXISTS (SELECT FROM outbox_reconciliation WHERE start_position > place)
       AND NOT EXISTS (SELECT FROM outbox_delivery WHERE position = place AND resent_at IS NOT NULL)
       AND NOT EXISTS (SELECT FROM unnest(lanes) AS one, batches_between(one, place, place) AS b
                        WHERE b.phase = 'OPENED' AND place = ANY (numbers(b.positions)));
END $$;

-- An ordering key's parked events after a position that have failed as too old, or are pending at the age at which a relay fails
-- them. It has no settings, so that it is inlined.
CREATE OR REPLACE FUNCTION expired_successors(key text, after bigint) RETURNS TABLE ("position" bigint) LANGUAGE sql STABLE
AS $$
    SELECT p.position FROM countersign.outbox_parked p
     WHERE p.partition_key_text = key AND p.position > after
       AND (SELECT CASE WHEN d.state <> 'READY' THEN (d.state, d.failure_class) = ('EXHAUSTED', 'TOO_OLD')
                        ELSE greatest(e.created_at, d.appended_at, d.resent_at) + c.requeue_horizon * 0.75 <= now() END
              FROM countersign.outbox_event e JOIN countersign.outbox_contract c USING (contract_id, payload_version)
              LEFT JOIN countersign.outbox_delivery d ON d.position = e.position
             WHERE e.position = p.position)
$$;

-- Gives a new bulk compensation its items: up to `most` events of a contract that failed as too old, and as many expired successors
-- of any contract. Leaves out and counts those that may have been sent. `more` means that a limit was reached.
CREATE OR REPLACE FUNCTION select_expired(bulk text, contract text, most integer, OUT left_out bigint, OUT examples text[], OUT more boolean)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH failed AS MATERIALIZED (
        SELECT position FROM outbox_delivery
         WHERE state = 'EXHAUSTED' AND failure_class = 'TOO_OLD' AND contract_id = contract ORDER BY position LIMIT most
    ), successors AS MATERIALIZED (
        SELECT s.position
          FROM (SELECT partition_key_text AS key, min(position) AS first FROM failed JOIN outbox_event USING (position) GROUP BY 1) AS k
         CROSS JOIN LATERAL (SELECT * FROM expired_successors(k.key, k.first) ORDER BY 1) AS s LIMIT most
    ), judged AS MATERIALIZED (
        SELECT position, was_never_sent(position) AS unsent FROM (TABLE failed UNION TABLE successors) AS candidates
    ), items AS (
        INSERT INTO outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
        SELECT bulk, position, coalesce(d.delivery_generation, 1), coalesce(d.row_version, 0)
          FROM judged LEFT JOIN outbox_delivery d USING (position) WHERE unsent
    )
    SELECT (SELECT count(*) FROM judged WHERE NOT unsent),
           ARRAY(SELECT event_id FROM judged JOIN outbox_event USING (position) WHERE NOT unsent ORDER BY position LIMIT 20),
           most IN ((SELECT count(*) FROM failed), (SELECT count(*) FROM successors))
$$;

-- Returns envelopes for validation, provided that this transaction has just audited a compensation. `envelope` is null
-- if it does not match its hash.
CREATE OR REPLACE FUNCTION envelopes_to_validate(positions bigint[])
    RETURNS TABLE (event_position bigint, payload_version integer, prevalidated boolean, envelope bytea)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.position, e.payload_version, e.vouched,
           CASE WHEN e.envelope_sha256 = sha256('ca-skeleton.messaging.envelope.v1\000'::bytea
                                                || int4send(octet_length(e.envelope_bytes)) || e.envelope_bytes)
                THEN e.envelope_bytes END
      FROM outbox_event e
     WHERE e.position = ANY (positions)
       AND (SELECT a.act IN ('compensate', 'select_compensation') AND a.xmin = pg_current_xact_id()::xid
              FROM outbox_audit a ORDER BY a.number DESC LIMIT 1)
$$;

-- Takes the lock of an append, which comes before the lanes' locks. See `hold_appends`.
CREATE OR REPLACE FUNCTION join_writers() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT nextval('outbox_position') $$;

-- Whether a production connector forbids updates of events. After a cutover to polling it does until it is removed.
CREATE OR REPLACE FUNCTION has_cdc_guard() RETURNS boolean LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$ SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_production_guard' AND tgenabled <> 'D') $$;

-- Replaces the unsent event at `place`, an item of a running bulk compensation, with its payload under the new version, or
-- under the same version if the event has expired.
-- Returns the replacement's id, or why nothing was changed. The caller has locked the lanes and writes the audit row.
--
-- Relays of every release, republishing and reconciliation order an aggregate's events by position. The replacement
-- therefore takes over the position, and the failed event moves to a new one. `created_at` stays with the position,
-- because `position_at` needs it to ascend; `outbox_delivery.appended_at` has the real times.
CREATE OR REPLACE FUNCTION replace_event(bulk text, place bigint, OUT replacement text, OUT refusal text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    hashed   CONSTANT bytea := 'ca-skeleton.messaging.envelope.v1\000';
    failed   outbox_event;
    delivery outbox_delivery;
    target   outbox_contract;
    header   json;
    index    bigint;
    envelope bytea;
    expired  boolean;
    appended timestamptz;
    its_lane integer := (SELECT lane FROM outbox_event_lane WHERE position = place);
BEGIN
    -- No erasure can start from here on, because that writes an audit row.
    LOCK TABLE outbox_audit_turn IN EXCLUSIVE MODE;
    SELECT * INTO STRICT failed FROM outbox_event WHERE position = place;
    SELECT * INTO delivery FROM outbox_delivery WHERE position = place;
    SELECT c.* INTO STRICT target
      FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id), outbox_contract c
     WHERE b.bulk_id = bulk AND b.state = 'RUNNING' AND i.position = place
       AND c.contract_id = failed.contract_id AND c.payload_version = coalesce((b.filter::jsonb ->> 'toVersion')::integer, failed.payload_version);

    expired := target.payload_version = failed.payload_version;
    appended := coalesce(delivery.appended_at, failed.created_at);
    header := head(failed.envelope_bytes);

    -- A UUID of version 8 that depends only on the failed event. After a restore, a repeated compensation therefore
    -- produces the same event, and inboxes ignore it.
    replacement := overlay(overlay(left(encode(sha256('countersign.replacement.v1\000'::bytea || failed.envelope_sha256), 'hex'), 32)
                                   PLACING '8' FROM 13) PLACING '8' FROM 17)::uuid;

    SELECT e.aggregate_event_index + 1::bigint INTO index FROM outbox_event e
     WHERE (e.aggregate_sequence, e.partition_key_text) = (failed.aggregate_sequence, failed.partition_key_text)
       AND e.aggregate_event_index >= failed.aggregate_event_index
       AND NOT EXISTS (SELECT FROM outbox_event n WHERE (n.aggregate_sequence, n.partition_key_text, n.aggregate_event_index)
                                                      = (e.aggregate_sequence, e.partition_key_text, e.aggregate_event_index + 1::bigint))
     ORDER BY e.aggregate_event_index LIMIT 1;

    refusal := CASE
        WHEN failed.lane IS NULL OR delivery.resent_at IS NOT NULL OR expired AND NOT was_never_sent(place)
          OR NOT EXISTS (SELECT FROM outbox_parked WHERE position = place
                          UNION ALL SELECT FROM outbox_waiting WHERE lane = its_lane AND position = place)
            THEN 'consumers may already have the event; skip it, or compensate it with an event of your own'
        WHEN failed.envelope_sha256 <> sha256(hashed || int4send(octet_length(failed.envelope_bytes)) || failed.envelope_bytes)
            THEN 'the stored envelope does not match its hash; find out what modified it'
        -- The erasure would not look at the new position.
        WHEN EXISTS (SELECT FROM outbox_erasure job WHERE job.state = 'RUNNING' AND erasure_covers(job, header))
            THEN 'an erasure of the event''s aggregate or tenant is running; if the event remains, preview the compensation again'
        WHEN (SELECT retired_reason IS NOT NULL FROM outbox_route r WHERE (r.contract_id, r.payload_version) = (target.contract_id, target.payload_version))
            THEN 'the replacement''s contract version is retired; preview the compensation again with another version'
        WHEN has_cdc_guard() THEN 'a CDC connector guards the outbox; run `countersign cdc remove`, then preview the compensation again'
        WHEN index > 2147483647 OR EXISTS (SELECT FROM outbox_event WHERE event_id = replacement)
            THEN 'the replacement''s id or event index is not available; compensate the event with an event of your own' END;

    IF refusal IS NOT NULL THEN
        replacement := NULL;
        RETURN;
    END IF;

    -- The layout of `append`. Members of `header` are inserted as their original JSON text.
    envelope := convert_to(format('{"envelopeVersion":1,"eventId":"%s","contractId":%s,"payloadVersion":%s,'
        '"logicalDestination":%s,"aggregate":{"type":%s,"id":%s,"sequence":%s,"eventIndex":%s},'
        '"occurredAt":%s,"correlationId":%s,"causationId":%s%s',
        replacement, header -> 'contractId', target.payload_version, header -> 'logicalDestination',
        header #> '{aggregate,type}', header #> '{aggregate,id}', header #> '{aggregate,sequence}', index,
        header -> 'occurredAt', header -> 'correlationId', header -> 'eventId', ',"tenantId":' || (header -> 'tenantId')::text), 'UTF8')
        || substring(failed.envelope_bytes FROM position(',"contentType":'::bytea IN failed.envelope_bytes));

    UPDATE outbox_event
       SET event_id = replacement, payload_version = target.payload_version, aggregate_event_index = index, vouched = vouched AND expired,
           envelope_bytes = envelope, envelope_sha256 = sha256(hashed || int4send(octet_length(envelope)) || envelope),
           created_by = session_user
     WHERE position = place;

    DELETE FROM outbox_delivery WHERE position = place;
    UPDATE outbox_parked SET blocks = target.ordered WHERE position = place;
    UPDATE outbox_waiting SET bytes = octet_length(envelope), since = clock_timestamp() WHERE lane = its_lane AND position = place;

    failed.position := nextval('outbox_position');
    failed.created_at := clock_timestamp();
    INSERT INTO outbox_event VALUES (failed.*);

    INSERT INTO outbox_delivery (position, delivery_generation, row_version, state, certainty, failure_class, reason,
                                 contract_id, destination, tenant_scope, aggregate_id, appended_at, failures)
    VALUES (failed.position, coalesce(delivery.delivery_generation, 1), coalesce(delivery.row_version, 0) + 1, 'COMPENSATED',
            delivery.certainty, delivery.failure_class, delivery.reason, failed.contract_id, target.destination,
            coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', appended, event_failures(delivery)),
           (place, 1, 0, 'READY', NULL, NULL, NULL, failed.contract_id, target.destination,
            coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', failed.created_at, NULL);

    IF expired THEN
        -- Fails the next expired event, which would otherwise be released and sent under its old id before its turn comes.
        INSERT INTO outbox_delivery AS d (position, state, certainty, failure_class, reason, contract_id, destination, tenant_scope, aggregate_id)
        SELECT e.position, 'EXHAUSTED', 'INDETERMINATE', 'TOO_OLD', 'the event expired while it was parked behind an older event',
               e.contract_id, target.destination, coalesce(own ->> 'tenantId', 'system'), own #>> '{aggregate,id}'
          FROM outbox_event e, CAST(head(e.envelope_bytes) AS json) AS own
         WHERE e.position = (SELECT * FROM expired_successors(failed.partition_key_text, place) ORDER BY 1 LIMIT 1)
            ON CONFLICT (position) DO UPDATE
           SET state = excluded.state, certainty = excluded.certainty, failure_class = excluded.failure_class, reason = excluded.reason,
               row_version = d.row_version + 1, written_at = excluded.written_at
         WHERE d.state = 'READY';
    END IF;

    INSERT INTO outbox_legal_hold (position, held_at) SELECT failed.position, held_at FROM outbox_legal_hold WHERE position = place;
    -- Another bulk action selected the failed event, and must not act on its replacement.
    UPDATE outbox_bulk_item SET position = failed.position
     WHERE position = place AND bulk_id = ANY (ARRAY(
            SELECT b.bulk_id FROM outbox_bulk b
             WHERE b.bulk_id <> bulk AND b.state IN ('PREVIEWED', 'RUNNING', 'PAUSED') AND b.done_to < place));

    -- A shadow connector captures only inserts, so it cannot prove a replacement.
    DELETE FROM outbox_cdc_pending
     WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector)) AND position IN (place, failed.position);

    -- Stops a worker from failing the replacement on the basis of an earlier fetch (L6).
    UPDATE outbox_lane SET revision = revision + 1 WHERE lane = its_lane;
    PERFORM release_scope(failed.partition_key_text);
END $$;
-- Current definitions of the functions that tell a database from its copies.
--
-- A copy has its original's rows, store id and system identifier, so the consumer group is the witness. A database takes
-- a rank when it first joins a group: the time in microseconds, or its negative after `outbox claim`. A database that
-- sees a member with a lower rank than its own, or that has no rank, is refused. A rank does not survive a change of
-- `database_instance()`, unless a running member brings it along, as it does after a restart or failover of the server.
SET LOCAL search_path = countersign, pg_temp;

-- Differs between a database and every copy of it: a physical copy has another server process, a copy of a template has
-- another database OID, and a restored dump has other table OIDs.
CREATE OR REPLACE FUNCTION database_instance() RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), oid, 'inbox_group'::regclass::oid)
      FROM pg_database WHERE datname = current_database()
$$;

-- The rule: whether a member of a group belongs to another database that has precedence. A member without a rank does not.
CREATE OR REPLACE FUNCTION is_rival(member_rank bigint, own_rank bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN member_rank IS NOT NULL AND (own_rank IS NULL OR member_rank < own_rank);

-- How long a group must be without its rival before a refused database takes it, so that a copy does not slip in while
-- the original restarts. A member that left within its 10 s session may have been a crashed one of this database, so
-- the wait is shorter. It still outlasts a live member's leaving and rejoining.
CREATE OR REPLACE FUNCTION takeover_delay(observed_for interval) RETURNS interval LANGUAGE sql IMMUTABLE
    RETURN least(interval '30 s', greatest(interval '10 s', (observed_for - interval '11 s') * 10));

-- The group that a consumer of this database joins. After a detach it ends with the store id, in place of a former one.
CREATE OR REPLACE FUNCTION own_group(configured text) RETURNS text LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN former IS NULL THEN configured ELSE regexp_replace(configured, format('\.(%s|%s)$', former, id), '') || '.' || id END
      FROM (SELECT left(store_id::text, 8) FROM outbox_gate) AS gate (id),
           (SELECT string_agg(left(store_id::text, 8), '|') FROM outbox_former_store) AS earlier (former)
$$;

-- The groups that an earlier instance or a rival has used, and that this instance has inspected but not joined. A renamed
-- copy has other groups than its original, so only these show the original's return.
CREATE OR REPLACE FUNCTION unjoined_groups() RETURNS SETOF text LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT group_id FROM inbox_group WHERE rank IS NULL AND highest_rank IS NOT NULL $$;

-- The groups to inspect before anything is published or a rank is taken: those with a rival, the unjoined ones, and the
-- configured and recorded ones that this instance has not inspected yet.
CREATE OR REPLACE FUNCTION unchecked_groups(configured text[]) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT name FROM unnest(configured || ARRAY(SELECT group_id FROM inbox_subscription)) AS known, own_group(known) AS name
     WHERE NOT EXISTS (SELECT FROM inbox_group WHERE group_id = name COLLATE "C" AND instance = database_instance())
     UNION
    SELECT group_id FROM inbox_group WHERE refused_since IS NOT NULL
     UNION
    SELECT unjoined_groups()
$$;

-- Records a group's members and returns this database's rank in it, or null if it has none. `ranks` is null if the group
-- was not inspected. `held` is the rank of a caller that is a member already. With `joining`, a rank is taken if no
-- group has a rival.
CREATE OR REPLACE FUNCTION check_group(name text, cluster text, ranks bigint[], hosts text[], held bigint, joining boolean)
    RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    here   text := database_instance();
    stored inbox_group;
    g      inbox_group;
    rival  record;
BEGIN
    -- Waits for a detach, after which the caller has to ask for its group's name again.
    LOCK TABLE inbox_group IN ROW EXCLUSIVE MODE;
    IF name <> own_group(name) THEN
        RETURN NULL;
    END IF;

    INSERT INTO inbox_group (group_id, cluster_id, instance) VALUES (name, cluster, '') ON CONFLICT DO NOTHING;
    SELECT * INTO STRICT stored FROM inbox_group WHERE group_id = name AND cluster_id = cluster FOR NO KEY UPDATE;
    g := stored;
    g.rank := least(CASE WHEN g.instance = here THEN g.rank END, held);
    SELECT * INTO rival FROM unnest(ranks, hosts) AS member (rank, host) WHERE is_rival(member.rank, g.rank) ORDER BY 1, 2 LIMIT 1;
    IF FOUND THEN
        g.rival_rank := rival.rank;
        g.rival_host := rival.host;
        g.rival_seen_at := clock_timestamp();
        g.refused_since := coalesce(g.refused_since, g.rival_seen_at);
    ELSIF NOT is_rival(g.rival_rank, g.rank)
       -- `greatest` ends the delay if the clock was set back.
       OR ranks IS NOT NULL AND greatest(clock_timestamp() - g.rival_seen_at, g.rival_seen_at - clock_timestamp())
                                >= takeover_delay(g.rival_seen_at - g.refused_since) THEN
        SELECT NULL, NULL, NULL, NULL INTO g.rival_rank, g.rival_host, g.rival_seen_at, g.refused_since;
    END IF;

    IF g.refused_since IS NOT NULL THEN
        g.rank := NULL;
    ELSIF g.rank IS NULL AND joining
      AND NOT EXISTS (SELECT FROM inbox_group WHERE refused_since IS NOT NULL AND (group_id, cluster_id) <> (name, cluster)) THEN
        g.rank := greatest((extract(epoch FROM clock_timestamp()) * 1000000)::bigint, g.highest_rank + 1);
    END IF;

    IF ranks IS NOT NULL OR g.rank IS NOT NULL THEN
        g.instance := here;
    END IF;

    g.highest_rank := greatest(g.highest_rank, g.rank, g.rival_rank);
    IF g IS DISTINCT FROM stored THEN
        UPDATE inbox_group
           SET (instance, rank, highest_rank, rival_rank, rival_host, rival_seen_at, refused_since)
             = (g.instance, g.rank, g.highest_rank, g.rival_rank, g.rival_host, g.rival_seen_at, g.refused_since)
         WHERE group_id = name AND cluster_id = cluster;
    END IF;
    RETURN g.rank;
END $$;

-- A group that another database owns, with the host of one of its members. No row if this database is not refused.
CREATE OR REPLACE FUNCTION refusing_group() RETURNS TABLE (group_id text, host text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT group_id, ltrim(rival_host, '/') FROM inbox_group WHERE refused_since IS NOT NULL ORDER BY 1 LIMIT 1
$$;

-- Notes that `serve` runs on this instance without being refused.
CREATE OR REPLACE FUNCTION mark_served() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_served_instance (instance)
    SELECT database_instance() WHERE NOT EXISTS (SELECT FROM outbox_served_instance WHERE instance = database_instance())
        ON CONFLICT (only_row) DO UPDATE SET instance = excluded.instance
$$;

-- Whether this database behaves like an original: this instance has published or consumed, and is not refused.
CREATE OR REPLACE FUNCTION is_in_service() RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT NOT EXISTS (SELECT FROM refusing_group())
       AND (EXISTS (SELECT FROM outbox_served_instance WHERE instance = database_instance())
            OR EXISTS (SELECT FROM inbox_group WHERE instance = database_instance() AND rank IS NOT NULL))
$$;

-- Gives this database precedence in all its groups. Returns the audit details, or null if it has no group.
CREATE OR REPLACE FUNCTION claim_groups() RETURNS json LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    details json;
BEGIN
    LOCK TABLE inbox_group IN EXCLUSIVE MODE;
    SELECT json_build_object('groups', array_agg(DISTINCT group_id),
                             'refusedBy', coalesce(array_agg(DISTINCT ltrim(rival_host, '/')) FILTER (WHERE rival_host IS NOT NULL), '{}'))
      INTO details FROM inbox_group HAVING count(*) > 0;
    UPDATE inbox_group
       SET instance = database_instance(), rank = least(-(extract(epoch FROM clock_timestamp()) * 1000000)::bigint, rank - 1, rival_rank - 1),
           rival_rank = NULL, rival_host = NULL, rival_seen_at = NULL, refused_since = NULL;
    RETURN details;
END $$;

-- Makes this database an independent outbox, and returns the audit details. Its pending events are the original's to
-- send, so they are put on HOLD. No inherited event blocks later events of its aggregate.
CREATE OR REPLACE FUNCTION detach_outbox() RETURNS json LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former uuid;
    held   bigint;
    bulks  text[];
    future bigint;
BEGIN
    -- First, so that an event which is being moved is pending by the time those are held.
    UPDATE outbox_scheduled SET attempt_at = NULL WHERE attempt_at IS NOT NULL;
    GET DIAGNOSTICS future = ROW_COUNT;
    UPDATE outbox_gate g SET store_id = DEFAULT FROM (SELECT store_id FROM outbox_gate FOR UPDATE) AS before
    RETURNING before.store_id INTO STRICT former;
    INSERT INTO outbox_former_store (store_id) VALUES (former);

    -- A running republish or requeue would queue more of the original's events.
    WITH paused AS (UPDATE outbox_bulk SET state = 'PAUSED' WHERE state = 'RUNNING' RETURNING bulk_id)
    SELECT coalesce(array_agg(bulk_id ORDER BY bulk_id), '{}') INTO bulks FROM paused;

    -- The copy chooses its own Kafka cluster, and the original answers for the events that were missing.
    DELETE FROM outbox_cluster;
    DELETE FROM outbox_discrepancy;

    -- These would go on reading the original's topics.
    UPDATE outbox_verification SET state = 'FAILED', run = NULL, error = 'the outbox was detached' WHERE state IN ('PENDING', 'RUNNING');
    UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the outbox was detached' WHERE state NOT IN ('DONE', 'CANCELLED');

    -- Stops a worker from sending an event that it has already fetched (L6).
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1;
    WITH dequeued AS (DELETE FROM outbox_waiting RETURNING position)
    INSERT INTO outbox_parked (partition_key_text, position, blocks)
    SELECT e.partition_key_text, e.position, false FROM dequeued JOIN outbox_event e USING (position);
    UPDATE outbox_parked SET blocks = false WHERE blocks AND position > 0;
    DELETE FROM outbox_release;

    INSERT INTO outbox_delivery AS d (position, state, reason, contract_id, destination, tenant_scope, aggregate_id)
    SELECT e.position, 'HOLD', 'inherited from the original database and set aside by `outbox detach`', e.contract_id,
           header ->> 'logicalDestination', coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}'
      FROM outbox_parked p JOIN outbox_event e USING (position), LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
        ON CONFLICT (position) DO UPDATE
       SET state = excluded.state, reason = excluded.reason, row_version = d.row_version + 1, written_at = excluded.written_at
     WHERE d.state = 'READY';
    GET DIAGNOSTICS held = ROW_COUNT;

    -- The new groups have no commits, so they start at the inherited checkpoints.
    LOCK TABLE inbox_group IN EXCLUSIVE MODE;
    DELETE FROM inbox_group;
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT CASE WHEN name IN (SELECT group_id FROM inbox_subscription) THEN own_group(name) ELSE name END
                            FROM unnest(groups) AS name);
    UPDATE inbox_subscription SET group_id = own_group(group_id);
    UPDATE inbox_partition SET group_id = own_group(group_id);

    RETURN json_build_object('formerStoreId', left(former::text, 8), 'storeId', (SELECT left(store_id::text, 8) FROM outbox_gate),
                             'heldEvents', held, 'suspendedSchedules', future, 'pausedBulkActions', bulks);
END $$;
-- Current definitions of the functions that fence cutover runners and protect a cutover from manual changes.
SET LOCAL search_path = countersign, pg_temp;

-- Whether a process holds the runner lock.
CREATE OR REPLACE FUNCTION cutover_runner_alive() RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
                    WHERE l.locktype = 'advisory' AND l.classid = 'cutover'::regclass AND l.objid = 0 AND l.granted)
$$;

-- Lets the caller's transaction change the gate, if the ticket is the current runner's. It takes no lock, so the runner
-- can record progress while that transaction is open.
CREATE OR REPLACE FUNCTION enter_cutover(id bigint, run bigint) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM countersign.cutover c WHERE (c.id, c.run) = (enter_cutover.id, enter_cutover.run)) THEN
        RAISE EXCEPTION 'another process has taken over cutover %', id USING ERRCODE = 'CS001';
    END IF;
    PERFORM set_config('countersign.cutover', id::text, true);
END $$;

-- Passes the point of no return in the caller's transaction. The row lock decides a race with an abort.
CREATE OR REPLACE FUNCTION commit_cutover(id bigint, run bigint) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE cutover c SET committed = true WHERE (c.id, c.run) = (commit_cutover.id, commit_cutover.run) AND c.state = 'RUNNING';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'another process has taken over or aborted cutover %', id USING ERRCODE = 'CS001';
    END IF;
END $$;

-- Rejects changes to the gate that would corrupt a cutover (CS010). It is a trigger, so it also binds earlier releases.
-- Unfreezing is allowed once the runner has died, because a resumed run freezes again.
CREATE OR REPLACE FUNCTION guard_gate() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active    bigint := (SELECT id FROM cutover WHERE state IN ('RUNNING', 'ABORTING'));
    by_runner boolean := coalesce(current_setting('countersign.cutover', true) = active::text, false);
    switches  boolean := (new.epoch, new.authority) <> (old.epoch, old.authority);
    unfreezes boolean := old.admission = 'FROZEN' AND new.admission = 'OPEN';
BEGIN
    IF active IS NOT NULL AND NOT by_runner THEN
        IF switches THEN
            RAISE EXCEPTION 'cutover % is in progress; finish or abort it before switching the publication authority', active
                USING ERRCODE = 'CS010';
        ELSIF unfreezes AND cutover_runner_alive() THEN
            RAISE EXCEPTION 'cutover % is running and needs appends frozen; wait for it or stop its process', active
                USING ERRCODE = 'CS010';
        END IF;
    END IF;

    -- Only this cutover stops the connector first, and proves or backfills its events.
    IF switches AND cdc_is_active() AND NOT (by_runner AND (SELECT kind = 'to-polling' FROM cutover WHERE id = active)) THEN
        RAISE EXCEPTION 'a managed CDC connector is the publisher; switch with `countersign cutover plan --to polling`'
            USING ERRCODE = 'CS010';
    END IF;

    IF unfreezes THEN
        UPDATE cutover SET frozen_at = NULL, freeze_millis = extract(epoch FROM clock_timestamp() - frozen_at) * 1000
         WHERE frozen_at IS NOT NULL;
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER guard_gate BEFORE UPDATE ON outbox_gate FOR EACH ROW EXECUTE FUNCTION guard_gate();

-- Appends a cutover's sentinel unless it exists, even while appends are frozen. Only this transaction sees the open route.
CREATE OR REPLACE FUNCTION append_sentinel(cutover bigint, id text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    contract CONSTANT text := 'countersign.cutover.sentinel';
    frozen   boolean;
BEGIN
    IF EXISTS (SELECT FROM outbox_event WHERE event_id = id) THEN
        RETURN;
    END IF;
    UPDATE outbox_route SET open = true WHERE contract_id = contract AND NOT open;
    frozen := FOUND;
    PERFORM append(contract, cutover::text, format('{"cutover":%s}', cutover), event_id => id,
                   tenant_id => (SELECT 'countersign' FROM outbox_route WHERE contract_id = contract AND tenants = 'required'),
                   schema_sha256 => (SELECT schema_sha256 FROM outbox_route WHERE contract_id = contract));
    UPDATE outbox_route SET open = false WHERE contract_id = contract AND frozen;
END $$;

-- A sentinel's state and hash, and whether an event that was appended before it is still pending.
CREATE OR REPLACE FUNCTION sentinel_status(id text) RETURNS TABLE (state text, envelope_sha256 text, earlier_pending boolean)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.state, encode(e.envelope_sha256, 'hex'), EXISTS (SELECT FROM outbox_waiting w WHERE w.position < e.position)
      FROM outbox_event e JOIN outbox_status s USING (position)
     WHERE e.event_id = id AND e.contract_id = 'countersign.cutover.sentinel'
$$;
-- Current definitions of the functions that remember dead letters and skips.
--
-- A busy key holds a partition's committed offset back, so its next owner fetches finished records
-- again. `inbox_consumption` recognizes applied events. `inbox_decision` recognizes the records
-- that were given up. Deleting one of its rows is always safe: the record is delivered again.
SET LOCAL search_path = countersign, pg_temp;

-- Remembers a record, if the subscription itself can fetch it again. That excludes a reprocessing
-- replay (`generation` above 0), a dead-letter topic, and a replaced topic's negative offsets.
CREATE OR REPLACE FUNCTION remember_decision(
    consumer text, generation bigint, topic_name text, part integer, at bigint,
    value_hash bytea, key_hash bytea, event text
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO inbox_decision
    SELECT consumer, topic_name, part, at, value_hash, key_hash, event FROM inbox_partition
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND generation = 0 AND at >= 0
        ON CONFLICT (consumer_id, topic, partition, record_offset) DO UPDATE
       SET envelope_sha256 = value_hash, key_sha256 = key_hash, event_id = event
$$;

-- Deletes a stored record and its stored duplicates, and returns the hash of its key for the audit
-- log. Its event counts as applied, so later duplicates and plain replays skip it too.
CREATE OR REPLACE FUNCTION skip_record(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS bytea LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    held    inbox_hold;
    deleted bigint;
BEGIN
    SELECT * INTO STRICT held FROM inbox_hold
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) = (consumer, generation, topic_name, part, at);

    FOR deleted IN
        DELETE FROM inbox_hold
         WHERE (consumer_id, effect_generation, topic, partition, scope) = (consumer, generation, topic_name, part, held.scope)
           AND envelope_sha256 = held.envelope_sha256 AND event_id IS NOT DISTINCT FROM held.event_id
           AND NOT are_twins(twin_hash, held.twin_hash)
        RETURNING record_offset
    LOOP
        PERFORM remember_decision(consumer, generation, topic_name, part, deleted,
                                  held.envelope_sha256, sha256(held.record_key), held.event_id);
    END LOOP;

    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash, skipped)
    SELECT consumer, generation, held.tenant_scope, held.event_id, held.envelope_sha256, held.twin_hash, true
     WHERE held.event_id IS NOT NULL
        ON CONFLICT DO NOTHING;
    RETURN sha256(held.record_key);
END $$;

-- Forgets a partition's decisions before an offset.
CREATE OR REPLACE FUNCTION forget_decisions(consumer text, topic_name text, part integer, before bigint)
    RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_decision WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND record_offset < before
$$;

-- Offsets lose their meaning when a topic is replaced or a subscription is retired, which deletes
-- the checkpoints, and when a log is truncated. Triggers also cover earlier releases.
CREATE OR REPLACE FUNCTION forget_partition_decisions() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    DELETE FROM inbox_decision WHERE (consumer_id, topic, partition) = (old.consumer_id, old.topic, old.partition);
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER forget_deleted_partition AFTER DELETE ON inbox_partition
   FOR EACH ROW EXECUTE FUNCTION forget_partition_decisions();
CREATE OR REPLACE TRIGGER forget_truncated_partition AFTER UPDATE ON inbox_partition
   FOR EACH ROW WHEN (old.truncated <> new.truncated) EXECUTE FUNCTION forget_partition_decisions();
-- Current definitions of the functions that change `inbox_delivery_count`.
SET LOCAL search_path = countersign, pg_temp;

-- Relays call it for idle subscriptions, and members for databases without a relay. No caller waits for another.
CREATE OR REPLACE FUNCTION prune_delivery_counts() RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_delivery_count
     WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_delivery_count WHERE started_at < now() - interval '1 hour' FOR UPDATE SKIP LOCKED))
$$;

-- Saves a member's totals. `ages` has the seconds since each minute started. The timeout keeps a lock on the table from
-- delaying the member's status reports.
CREATE OR REPLACE FUNCTION save_delivery_counts(consumer text, member bigint, minutes bigint[], ages float8[], applied bigint[], failed bigint[])
    RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '1s'
AS $$
    INSERT INTO inbox_delivery_count AS c (consumer_id, member, minute, started_at, applied, failed)
    SELECT consumer, member, m.minute, now() - m.age * interval '1 second', m.applied, m.failed
      FROM unnest(minutes, ages, applied, failed) AS m (minute, age, applied, failed)
        ON CONFLICT (consumer_id, member, minute) DO UPDATE
       SET applied = greatest(c.applied, excluded.applied), failed = greatest(c.failed, excluded.failed);
    SELECT prune_delivery_counts();
$$;
-- Current definitions of the functions that erase an aggregate or a tenant. A `job` is a row of
-- `outbox_erasure`. It advances in bounded steps, one per transaction, through the phases START,
-- EVENTS, OFFSETS, RECORDS and SOURCES.
--
-- `position >> 16 & 7` is the partition of `outbox_waiting` that holds a position; see
-- `truncate_drained` in R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Adds two objects of counts, member by member.
CREATE OR REPLACE FUNCTION add_counts(counts jsonb, more jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE
AS $$
    SELECT counts || coalesce(jsonb_object_agg(key, coalesce((counts ->> key)::bigint, 0) + value::bigint), '{}') FROM jsonb_each(more)
$$;

-- Whether an envelope's header belongs to a job's aggregate or tenant.
CREATE OR REPLACE FUNCTION erasure_covers(job outbox_erasure, header json) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT (job.aggregate_sha256 IS NULL OR header #>> '{aggregate,id}' = job.aggregate_id)
       AND (job.aggregate_type IS NULL OR header #>> '{aggregate,type}' = job.aggregate_type)
       AND (job.tenant_scope IS NULL OR coalesce(header ->> 'tenantId', 'system') = job.tenant_scope)
$$;

-- A job's next events below its cursor, newest first. `next` continues the search, and is null at the end.
CREATE OR REPLACE FUNCTION erasure_page(job outbox_erasure, OUT positions bigint[], OUT next bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    tenant bytea := convert_to(format('"tenantId":"%s"', job.tenant_scope), 'UTF8');
BEGIN
    IF job.aggregate_sha256 IS NOT NULL THEN
        positions := ARRAY(SELECT p FROM unnest(aggregate_positions(job.aggregate_id)) AS p
                            WHERE p < job.next_position ORDER BY p DESC LIMIT 1000);
    ELSE
        -- There is no index by tenant. An envelope's header is shorter than 2,000 bytes.
        positions := ARRAY(SELECT position FROM (SELECT position, envelope_bytes FROM outbox_event WHERE position < job.next_position
                                                  ORDER BY position DESC LIMIT 50000) AS page
                            WHERE position(tenant IN substring(envelope_bytes FOR 2000)) > 0 ORDER BY position DESC LIMIT 1000);
        IF cardinality(positions) < 1000 THEN
            SELECT position INTO next FROM outbox_event WHERE position < job.next_position ORDER BY position DESC OFFSET 49999 LIMIT 1;
        END IF;
    END IF;

    next := coalesce(positions[1000], next);
    positions := ARRAY(SELECT e.position FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
                        WHERE e.position = ANY (positions) AND erasure_covers(job, header));
END $$;

-- The header of the envelope in a consumer's stored record; null if it has none. See `wire::Captured` for the layout.
CREATE OR REPLACE FUNCTION record_header(value bytea) RETURNS json LANGUAGE sql IMMUTABLE SET search_path FROM CURRENT
AS $$
    SELECT nullif(head(CASE WHEN substring(value FOR 26) = '\000countersign.captured.v1\000E'::bytea THEN substring(value FROM 79)
                            WHEN substring(value FOR 18) = '{"envelopeVersion"'::bytea THEN value END), head(''))::json
$$;

-- The rule: whether a consumer's record is a copy of an erased event, by its id or else by its offset. Another producer may
-- use the same id, and an application may append it again. A dead letter counts as a record of the subscription's topic.
CREATE OR REPLACE FUNCTION is_erased_record(h inbox_hold) RETURNS boolean LANGUAGE plpgsql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM outbox_erased_event m JOIN outbox_destination d USING (destination)
         WHERE m.event_id = h.event_id COLLATE "C" AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.event_id = m.event_id)
           AND coalesce(sha256(convert_to(record_header(h.record_value) #>> '{aggregate,id}', 'UTF8')) = m.aggregate_sha256,
                        d.topic = h.topic OR EXISTS (SELECT FROM inbox_subscription s WHERE (s.consumer_id, s.topic) = (h.consumer_id, d.topic)))
    ) OR EXISTS (
        SELECT FROM outbox_erased_offset o JOIN inbox_subscription s USING (topic, topic_id)
         WHERE (o.record_offset, o.partition, o.topic) = (h.record_offset, h.partition, h.topic)
           AND s.consumer_id = h.consumer_id AND (o.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL))
    -- A record that was transferred, as by a topic move, is listed under the offset at which it was read.
    OR h.record_offset < 0 AND EXISTS (
        SELECT FROM outbox_erased_offset o
         WHERE o.record_offset = h.original_offset AND o.partition = h.original_partition
           AND o.topic = coalesce(h.original_topic, h.topic) COLLATE "C" AND o.topic_id = h.original_topic_id
           AND (o.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL));
END $$;

-- `is_erased_record` for a record that is about to be dead-lettered or replayed. `value` needs only the envelope's header.
CREATE OR REPLACE FUNCTION is_erased(consumer text, topic_name text, part integer, at bigint, event text, value bytea) RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    h inbox_hold;
BEGIN
    SELECT consumer, topic_name, part, at, event, value INTO h.consumer_id, h.topic, h.partition, h.record_offset, h.event_id, h.record_value;
    RETURN is_erased_record(h);
END $$;

-- A record key without the quotes and schema that Kafka Connect's `JsonConverter` adds. It must agree with `key_text` in
-- the consumer, which derives the aggregate id of another producer's record from the result.
CREATE OR REPLACE FUNCTION record_key_text(key bytea) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
DECLARE
    document json;
BEGIN
    document := btrim(convert_from(key, 'UTF8'), E' \t\r\n');
    IF json_typeof(document) = 'object' THEN
        IF ARRAY(SELECT json_object_keys(document) ORDER BY 1) = '{payload,schema}'
           AND (json_typeof(document -> 'schema') = 'null' OR json_typeof(document #> '{schema,type}') = 'string'
                                                              AND json_typeof(document #> '{schema,optional}') = 'boolean') THEN
            document := document -> 'payload';
        END IF;
    END IF;
    RETURN convert_to(CASE WHEN json_typeof(document) = 'string' THEN document #>> '{}' ELSE document::text END, 'UTF8');
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN key;
END $$;

-- Whether a stored record's decoded key gave this aggregate id. It is then the record's last header; see `wire::Captured`.
CREATE OR REPLACE FUNCTION has_decoded_key(value bytea, aggregate text) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT substring(value FROM length(value) - length(ending) + 1) = ending
      FROM convert_to('countersign-decoded-key', 'UTF8') AS name, convert_to(aggregate, 'UTF8') AS id,
           LATERAL (SELECT int4send(length(name)) || name || int4send(length(id)) || id) AS header (ending)
$$;

-- The stored records that a job erases. One without an envelope is identified by its event in this outbox or, if it
-- comes from another producer, by the aggregate that a receiver sees. Copies of an event under a legal hold are kept.
CREATE OR REPLACE FUNCTION erasure_records(job outbox_erasure) RETURNS SETOF inbox_hold LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT h.* FROM inbox_hold h
      LEFT JOIN outbox_event e ON e.event_id = h.event_id COLLATE "C"
     CROSS JOIN LATERAL (SELECT coalesce(record_header(h.record_value), head(e.envelope_bytes)::json) OFFSET 0) AS parsed (header)
     WHERE NOT EXISTS (SELECT FROM outbox_legal_hold kept WHERE kept.position = e.position)
       AND CASE WHEN header IS NOT NULL THEN erasure_covers(job, header)
                ELSE job.state = 'RUNNING' AND is_erased_record(h)
                  OR coalesce(h.tenant_scope = job.tenant_scope, true)
                     AND coalesce(job.aggregate_type = coalesce((SELECT min(aggregate_type) FROM outbox_contract
                                                                  WHERE contract_id = h.contract_id COLLATE "C"), 'external'), true)
                     AND (job.aggregate_sha256 IS NULL OR has_decoded_key(h.record_value, job.aggregate_id) OR EXISTS (
                          SELECT FROM coalesce(record_key_text(h.record_key), convert_to(h.event_id, 'UTF8')) AS key
                           WHERE convert_to(job.aggregate_id, 'UTF8') IN (h.record_key, key) OR job.aggregate_id = encode(sha256(key), 'hex'))) END
$$;

-- Deletes a stored record as an operator's skip does: its event counts as applied, so that no replay applies it.
CREATE OR REPLACE FUNCTION discard_record(h inbox_hold) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_hold
     WHERE (consumer_id, effect_generation, topic, partition, record_offset)
         = (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset);
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT h.consumer_id, h.effect_generation, h.tenant_scope, h.event_id, h.envelope_sha256, h.twin_hash WHERE h.event_id IS NOT NULL
        ON CONFLICT DO NOTHING;
$$;

-- The topic still has erased events, so a lagging or replaying consumer could store one again. The record is inserted
-- and then deleted, because a consumer takes a rejected insert for a full inbox.
CREATE OR REPLACE FUNCTION discard_erased_record() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF is_erased_record(new) THEN
        PERFORM discard_record(new);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER discard_erased_record AFTER INSERT ON inbox_hold FOR EACH ROW EXECUTE FUNCTION discard_erased_record();

-- The hash of the key that a job's rows have in adopted tables; null if it has none there. Such rows have no tenant, and
-- `append_row` names an aggregate by this hash if the key is not a valid id.
CREATE OR REPLACE FUNCTION erasure_row_key(job outbox_erasure) RETURNS bytea LANGUAGE sql IMMUTABLE
AS $$
    SELECT CASE WHEN job.tenant_scope <> 'system' THEN NULL
                WHEN job.aggregate_id ~ '^sha256:[0-9a-f]{64}$' THEN decode(substr(job.aggregate_id, 8), 'hex')
                ELSE job.aggregate_sha256 END
$$;

-- Whether a row of an adopted table may be erased: it has the aggregate type, if one is given, and no legal hold.
CREATE OR REPLACE FUNCTION is_erasable_row(of_type text, mapping jsonb, columns jsonb) RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    route   text := columns ->> (mapping #>> '{route,field,column}');
    pattern text := mapping #>> '{route,pattern}';
    topic   text := CASE WHEN route ~ ('^(?:' || pattern || ')$')
                         THEN regexp_replace(route, pattern, mapping #>> '{route,replacement}') ELSE route END;
BEGIN
    RETURN (of_type IS NULL OR EXISTS (SELECT FROM outbox_contract
                                        WHERE contract_id = mapping -> 'topics' ->> topic AND aggregate_type = of_type))
       AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position)
                        WHERE e.event_id = columns ->> (mapping #>> '{id,column}'));
END $$;

-- Counts one page of a job's events, and its stored records after the last.
CREATE OR REPLACE FUNCTION count_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page record;
BEGIN
    job.next_position := coalesce(job.next_position, 9223372036854775807);
    page := erasure_page(job);
    WITH event AS MATERIALIZED (
        SELECT concat_ws(' ', coalesce(s.head::json ->> 'tenantId', 'system'), s.head::json #>> '{aggregate,type}') AS name, s.state,
               EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS kept
          FROM outbox_status s WHERE s.position = ANY (page.positions)
         UNION ALL
        SELECT tenant_scope || ' ' || aggregate_type, 'READY', false FROM erasure_schedules(job) WHERE page.next IS NULL
    )
    SELECT add_counts(job.preview, jsonb_build_object(
               'events', count(*) FILTER (WHERE NOT kept), 'legalHolds', count(*) FILTER (WHERE kept),
               'undelivered', count(*) FILTER (WHERE NOT kept AND state IN ('READY', 'EXHAUSTED', 'HOLD')))),
           add_counts(job.matches, (SELECT jsonb_object_agg(name, count) FROM (SELECT name, count(*) FROM event GROUP BY name) AS groups))
      INTO job.preview, job.matches FROM event;

    job.next_position := page.next;
    IF page.next IS NULL THEN
        job.preview := job.preview || jsonb_build_object('heldRecords', (SELECT count(*) FROM erasure_records(job)));
        job.state := 'PREVIEWED';
    END IF;
END $$;

-- Replaces one page of a job's events with markers. The newest go first, so that no pending event is sent because an
-- earlier one of its aggregate has gone. It stops at an event in flight, whose offset is not known yet.
CREATE OR REPLACE FUNCTION erase_events(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page      record := erasure_page(job);
    in_flight bigint;
    gone      bigint[];
    keys      text[];
    pending   bigint;
BEGIN
    IF page.positions <> '{}' THEN
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        SELECT max(position) INTO in_flight FROM outbox_status s
         WHERE position = ANY (page.positions) AND in_flight_until IS NOT NULL
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position);

        WITH event AS MATERIALIZED (
            SELECT s.*, s.head::json AS header, EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS kept
              FROM outbox_status s WHERE s.position = ANY (page.positions) AND s.position > coalesce(in_flight, 0)
        ), marked AS (
            INSERT INTO outbox_erased_event (position, erasure_id, event_id, aggregate_sha256, aggregate_type, tenant_scope,
                                             destination, contract_id, payload_version, state, created_at)
            SELECT position, job.erasure_id, event_id, sha256(convert_to(header #>> '{aggregate,id}', 'UTF8')),
                   header #>> '{aggregate,type}', coalesce(header ->> 'tenantId', 'system'), header ->> 'logicalDestination',
                   contract_id, payload_version, state, created_at
              FROM event WHERE NOT kept
        ), published AS (
            -- Another system published these, or may still do so, at offsets that the outbox does not know.
            INSERT INTO outbox_erased_offset (erasure_id, number, topic, event_id)
            SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY event.position), d.topic, event.event_id
              FROM event JOIN outbox_event e USING (position) JOIN outbox_destination d ON d.destination = header ->> 'logicalDestination'
             WHERE NOT kept AND (e.lane IS NULL OR event.state LIKE 'LEGACY%')
            RETURNING 1
        )
        SELECT array_agg(position) FILTER (WHERE NOT kept), job.offsets + (SELECT count(*) FROM published),
               add_counts(job.erased, jsonb_build_object(
                   'events', count(*) FILTER (WHERE NOT kept), 'legalHolds', count(*) FILTER (WHERE kept),
                   'undelivered', count(*) FILTER (WHERE NOT kept AND state IN ('READY', 'EXHAUSTED', 'HOLD'))))
          INTO gone, job.offsets, job.erased FROM event;

        DELETE FROM outbox_waiting w USING outbox_event_lane e
         WHERE e.position = ANY (gone) AND (w.part, w.lane, w.position) = (e.position >> 16 & 7, e.lane, e.position);
        GET DIAGNOSTICS pending = ROW_COUNT;
        WITH unparked AS (DELETE FROM outbox_parked WHERE position = ANY (gone) RETURNING partition_key_text)
        SELECT array_agg(DISTINCT partition_key_text) INTO keys FROM unparked;
        DELETE FROM outbox_cdc_pending WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector)) AND position = ANY (gone);
        DELETE FROM outbox_delivery WHERE position = ANY (gone);
        DELETE FROM outbox_placement WHERE position = ANY (gone);

        -- A legal hold that is placed meanwhile fails this statement, and the step is repeated.
        DELETE FROM outbox_event WHERE position = ANY (gone);

        -- Stops a worker from sending an event that it has already fetched (L6).
        UPDATE outbox_lane SET revision = revision + 1 WHERE pending > 0 OR keys IS NOT NULL;
        PERFORM release_scope(key) FROM unnest(keys) AS key WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
    END IF;

    job.next_position := coalesce(in_flight + 1, page.next);
    IF in_flight IS NOT NULL THEN
        job.waiting_for := 'the relay to finish sending one of its events';
    ELSIF page.next IS NULL THEN
        job.phase := 'OFFSETS';
        job.batches_to := (SELECT min(created_at) - interval '1 minute' FROM outbox_erased_event WHERE erasure_id = job.erasure_id);
    END IF;
END $$;

-- Copies the offsets of a job's next events from their batch records, which retention will delete. An event that was
-- handed to Kafka with no definite result is listed without an offset.
CREATE OR REPLACE FUNCTION list_erased_offsets(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '1 second';
    page     bigint[];
    listed   bigint;
BEGIN
    WHILE clock_timestamp() < deadline LOOP
        page := ARRAY(SELECT m.position FROM outbox_erased_event m
                       WHERE m.erasure_id = job.erasure_id AND m.position >= coalesce(job.next_position, 0) ORDER BY m.position LIMIT 1000);
        IF page = '{}' THEN
            job.phase := 'RECORDS';
            RETURN;
        END IF;

        WITH batch AS MATERIALIZED (
            SELECT o.*
              FROM (SELECT destination, array_agg(position) AS positions FROM outbox_erased_event WHERE position = ANY (page) GROUP BY 1) AS m
              JOIN outbox_lane l USING (destination) CROSS JOIN batches_around(l.lane, 'OPENED', m.positions) AS id
             CROSS JOIN LATERAL (SELECT * FROM outbox_window o WHERE (o.window_id, o.phase) = (id, 'OPENED') OFFSET 0) AS o
             WHERE o.written_at > job.batches_to
        ), copy AS MATERIALIZED (
            SELECT o.lane, o.written_at, coalesce(o.tick, (extract(epoch FROM o.written_at) * 1000000)::bigint) AS tick, sent.*
              FROM batch o CROSS JOIN LATERAL (
                SELECT position, nullif(max(record_offset), -1) AS record_offset FROM (
                    SELECT acknowledged.* FROM outbox_window s,
                           unnest(numbers(s.positions), numbers(s.offsets)) AS acknowledged (position, record_offset)
                     WHERE s.window_id = o.window_id AND s.phase <> 'OPENED'
                     UNION ALL
                    SELECT unnest(numbers(o.positions)), -1
                     WHERE NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase = 'SETTLED'
                                          AND s.certainty IS DISTINCT FROM 'INDETERMINATE')) AS sends
                 WHERE position BETWEEN page[1] AND page[cardinality(page)] GROUP BY position) AS sent
        )
        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY c.written_at, c.position),
               coalesce(t.topic, d.topic), t.topic_id, l.partition, c.record_offset, m.event_id
          FROM copy c
         CROSS JOIN LATERAL (SELECT * FROM outbox_erased_event WHERE position = c.position OFFSET 0) AS m
          JOIN outbox_lane l ON l.lane = c.lane JOIN outbox_destination d ON d.destination = l.destination
          LEFT JOIN LATERAL (SELECT * FROM outbox_topic WHERE destination = l.destination AND (incarnation = 1 OR first_seen_tick <= c.tick)
                              ORDER BY incarnation DESC LIMIT 1) AS t ON true
         WHERE m.erasure_id = job.erasure_id;
        GET DIAGNOSTICS listed = ROW_COUNT;

        job.offsets := job.offsets + listed;
        job.next_position := page[cardinality(page)] + 1;
    END LOOP;
END $$;

-- Deletes some of a job's stored records, and lists the offsets of those that the outbox did not send.
CREATE OR REPLACE FUNCTION erase_records(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    h      inbox_hold;
    erased bigint := 0;
    listed bigint;
BEGIN
    FOR h IN SELECT * FROM erasure_records(job) ORDER BY came DESC LIMIT 5000 LOOP
        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + 1, coalesce(h.original_topic, h.topic),
               CASE WHEN h.record_offset < 0 THEN h.original_topic_id
                    ELSE (SELECT topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (h.consumer_id, h.topic)) END,
               place.partition, place.record_offset, h.event_id
          FROM (SELECT coalesce(h.original_partition, h.partition), coalesce(h.original_offset, h.record_offset)) AS place (partition, record_offset)
         WHERE NOT EXISTS (SELECT FROM (SELECT erasure_id FROM outbox_erased_offset o
                                         WHERE (o.record_offset, o.partition, o.topic)
                                             = (place.record_offset, place.partition, coalesce(h.original_topic, h.topic))
                                        OFFSET 0) AS known WHERE erasure_id = job.erasure_id);
        GET DIAGNOSTICS listed = ROW_COUNT;

        job.offsets := job.offsets + listed;
        PERFORM discard_record(h);
        erased := erased + 1;
    END LOOP;

    job.erased := add_counts(job.erased, jsonb_build_object('heldRecords', erased));
    IF erased < 5000 THEN
        job.phase := 'SOURCES';
    END IF;
END $$;

-- Takes one step of a job, up to its last phase. Nothing is deleted unless the audit log shows both operators.
CREATE OR REPLACE FUNCTION step_erasure(id text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    job    outbox_erasure;
    queued bigint;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure WHERE erasure_id = id AND state IN ('COUNTING', 'RUNNING') FOR NO KEY UPDATE;
    job.waiting_for := NULL;
    IF job.state = 'COUNTING' THEN
        job := count_erasure(job);
    ELSIF (SELECT count(DISTINCT act) FROM outbox_audit
            WHERE subject = id AND (act, operator) IN (('approve_erasure', job.approved_by), ('apply_erasure', job.applied_by))) < 2 THEN
        job.waiting_for := 'an approval: the audit log does not show that two operators approved and applied it';
    -- These procedures compare or copy events, and would report an erased one as lost or bring it back.
    ELSIF EXISTS (SELECT FROM cutover WHERE state IN ('RUNNING', 'ABORTING')) OR EXISTS (SELECT FROM outbox_adoption WHERE state = 'HOLDING')
       OR EXISTS (SELECT FROM layout1_import WHERE phase NOT IN ('SKIPPED', 'DONE')) THEN
        job.waiting_for := 'a cutover, an adoption or an import to finish';
    -- Before the last position is read, so that an event which is moved meanwhile is erased in the outbox.
    ELSIF job.phase = 'START' AND EXISTS (SELECT FROM erasure_schedules(job)) THEN
        DELETE FROM outbox_scheduled WHERE event_id = ANY (ARRAY(SELECT event_id FROM erasure_schedules(job) LIMIT 5000));
        GET DIAGNOSTICS queued = ROW_COUNT;
        job.erased := add_counts(job.erased, jsonb_build_object('events', queued, 'undelivered', queued));
    ELSIF job.phase = 'START' THEN
        PERFORM lock_adopted_rows();
        DELETE FROM outbox_adopted_row q USING outbox_adoption a
         WHERE q.adoption = a.name AND q.key_hash = erasure_row_key(job) AND is_erasable_row(job.aggregate_type, a.mapping, q.columns);
        GET DIAGNOSTICS queued = ROW_COUNT;
        -- Rows of another aggregate type may have been blocked by one that is gone.
        UPDATE outbox_adopted_row q SET state = 'WAITING' FROM outbox_adoption a
         WHERE queued > 0 AND q.adoption = a.name AND q.key_hash = erasure_row_key(job) AND q.state = 'BLOCKED'
           AND NOT EXISTS (SELECT FROM outbox_adopted_row o WHERE (o.adoption, o.key_hash, o.state) = (q.adoption, q.key_hash, 'QUARANTINED'));
        job.erased := job.erased || jsonb_build_object('sourceRows', queued);
        job.next_position := last_issued('outbox_position') + 1;
        job.phase := 'EVENTS';
    ELSIF job.phase = 'EVENTS' THEN
        job := erase_events(job);
    ELSIF job.phase = 'OFFSETS' THEN
        job := list_erased_offsets(job);
    ELSIF job.phase = 'RECORDS' THEN
        job := erase_records(job);
    END IF;

    UPDATE outbox_erasure
       SET (state, phase, next_position, batches_to, waiting_for, advanced_at, matches, preview, erased, offsets)
         = (job.state, job.phase, job.next_position, job.batches_to, job.waiting_for, clock_timestamp(), job.matches, job.preview,
            job.erased, job.offsets)
     WHERE erasure_id = id;
END $$;

-- Removes the payloads of a job's events from the tables of layout 1, and completes the job with an audit row. The caller
-- has deleted `source_rows` rows from adopted tables, and names the tables that it could not clear in `notes`.
CREATE OR REPLACE FUNCTION finish_erasure(id text, source_rows bigint, notes text[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '2s'
AS $$
DECLARE
    job       outbox_erasure;
    old       regclass;
    event_ids text[];
    consumers text;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure WHERE erasure_id = id AND (state, phase) = ('RUNNING', 'SOURCES') FOR NO KEY UPDATE;
    FOR old IN SELECT to_regclass(format('%I.outbox_event', source)) FROM layout1_import WHERE phase = 'DONE' LOOP
        CONTINUE WHEN old IS NULL;
        BEGIN
            EXECUTE format($query$
                SELECT array_agg(o.event_id) FROM %s o
                 WHERE coalesce(o.aggregate_id = $1, true) AND coalesce(o.aggregate_type = $2, true) AND coalesce(o.tenant_scope = $3, true)
                   AND o.envelope_bytes <> 'erased'
                   AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position) WHERE e.event_id = o.event_id COLLATE "C")
            $query$, old) INTO event_ids USING job.aggregate_id, job.aggregate_type, job.tenant_scope;

            CONTINUE WHEN event_ids IS NULL;
            -- Other tables of layout 1 refer to these rows, so they stay without their envelopes.
            EXECUTE format('ALTER TABLE %s DISABLE TRIGGER outbox_event_insert_only', old);
            EXECUTE format('UPDATE %s SET envelope_bytes = ''erased'' WHERE event_id = ANY ($1)', old) USING event_ids;
            EXECUTE format('ALTER TABLE %s ENABLE TRIGGER outbox_event_insert_only', old);
            source_rows := source_rows + cardinality(event_ids);
        EXCEPTION WHEN syntax_error_or_access_rule_violation OR integrity_constraint_violation OR query_canceled THEN
            notes := notes || format('The imported table %s could not be changed (SQLSTATE %s). Drop it once no program writes to it.',
                                     old, SQLSTATE);
        END;
    END LOOP;

    IF (job.erased ->> 'legalHolds')::bigint > 0 THEN
        notes := notes || format('Events under a legal hold were kept: %s. Remove their holds and request another erasure.',
                                 job.erased ->> 'legalHolds');
    END IF;

    IF job.offsets > 0 THEN
        notes := notes || format('Kafka keeps the records that were sent, until their topics'' retention deletes them: %s.', job.offsets);
    END IF;

    SELECT string_agg(DISTINCT d.consumer_id, ', ') INTO consumers
      FROM inbox_dead_letter d JOIN outbox_erased_event m USING (position) WHERE m.erasure_id = id;
    IF consumers IS NOT NULL THEN
        notes := notes || format('The dead-letter topics of these subscriptions have copies at unrecorded offsets: %s.', consumers);
    END IF;
    IF EXISTS (SELECT FROM command_session WHERE session <> 'operators') OR EXISTS (SELECT FROM interaction_operation) THEN
        notes := notes || 'Command sessions and NATS operations keep their own inputs and results. They name no aggregate or tenant, so they were not changed.'::text;
    END IF;

    IF EXISTS (SELECT FROM outbox_bulk WHERE filter::json ->> 'aggregate' = job.aggregate_id) THEN
        notes := notes || 'A bulk action selected this aggregate by its id. That action and its audit rows keep the id, but no payload.'::text;
    END IF;

    UPDATE outbox_erasure
       SET state = 'DONE', aggregate_id = NULL, finished_at = clock_timestamp(), remaining = notes,
           erased = add_counts(erased, jsonb_build_object('sourceRows', source_rows))
     WHERE erasure_id = id RETURNING * INTO job;

    PERFORM set_config('lock_timeout', '0', true);
    INSERT INTO outbox_audit (operator, permission, reference, command_id, act, subject, details)
    VALUES (job.applied_by, 'outbox:disposition:destructive', job.reference, id, 'finish_erasure', id, jsonb_strip_nulls(job.erased || jsonb_build_object(
        'aggregateSha256', encode(job.aggregate_sha256, 'hex'), 'aggregateType', job.aggregate_type, 'tenant', job.tenant_scope,
        'requestedBy', job.requested_by, 'approvedBy', job.approved_by, 'offsets', job.offsets, 'remaining', job.remaining)));
END $$;

-- Takes one step of a job, or of the one that has waited longest. Returns whether another step is due at once. Adopted
-- tables belong to applications and can run any code, so their rows are deleted with the caller's privileges.
CREATE OR REPLACE FUNCTION advance_erasure(id text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job     outbox_erasure;
    adopted outbox_adoption;
    view    jsonb;
    matches text;
    deleted bigint;
    total   bigint := 0;
    notes   text[] := '{}';
BEGIN
    SELECT * INTO job FROM outbox_erasure WHERE state IN ('COUNTING', 'RUNNING') AND coalesce(erasure_id = id, true)
     ORDER BY advanced_at LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF job.phase <> 'SOURCES' THEN
        PERFORM step_erasure(job.erasure_id);
        RETURN EXISTS (SELECT FROM outbox_erasure
                        WHERE state IN ('COUNTING', 'RUNNING') AND waiting_for IS NULL AND coalesce(erasure_id = id, true));
    END IF;

    FOR adopted IN SELECT * FROM outbox_adoption WHERE erasure_row_key(job) IS NOT NULL ORDER BY name LOOP
        BEGIN
            view := adopted.mapping -> 'view';
            matches := format('%s AND is_erasable_row($3, $4, row_columns(r.*))', format(
                CASE WHEN erasure_row_key(job) = job.aggregate_sha256 THEN 'r.%I::text = $1'
                     ELSE 'sha256(convert_to(r.%I::text, ''UTF8'')) = $2' END, adopted.mapping #>> '{key,column}'));
            EXECUTE CASE WHEN view IS NULL THEN format('DELETE FROM %s r WHERE %s', adopted.name::regclass, matches)
                         ELSE format('DELETE FROM %s WHERE %I = ANY (ARRAY(SELECT r.%I FROM %s r WHERE %s))', adopted.name::regclass,
                                     view ->> 'tableColumn', view ->> 'rowColumn', (view ->> 'name')::regclass, matches) END
              USING job.aggregate_id, erasure_row_key(job), job.aggregate_type, adopted.mapping;
            GET DIAGNOSTICS deleted = ROW_COUNT;
            total := total + deleted;
        EXCEPTION
            WHEN transaction_rollback OR lock_not_available THEN
                RAISE;
            -- The server's own message may quote a value.
            WHEN OTHERS OR query_canceled THEN
                notes := notes || format('Rows of the adopted table %s could not be deleted (SQLSTATE %s). Delete those with this aggregate''s id in %I.',
                                         adopted.name, SQLSTATE, adopted.mapping #>> '{key,column}');
        END;
    END LOOP;

    PERFORM finish_erasure(job.erasure_id, total, notes);
    RETURN true;
END $$;
-- The contracts that the replicas of a subscription accept.
--
-- Invariant: a replica does not pass a record that an open filter accepts. Closing a filter therefore ends both the wait
-- for its records and reconciliation's claim to them, at the same offsets.
SET LOCAL search_path = countersign, pg_temp;

-- The contract `*` stands for all.
CREATE OR REPLACE FUNCTION filter_accepts(contracts text[], contract text) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN contract = ANY (contracts) OR '*' = ANY (contracts);

CREATE OR REPLACE FUNCTION filter_covers(from_offsets bigint[], until_offsets bigint[], part integer, record_offset bigint)
    RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN record_offset >= coalesce(from_offsets[part + 1], 0)
       AND (until_offsets IS NULL OR record_offset < coalesce(until_offsets[part + 1], 0));

-- The distance of a time from now, in either direction, because the clock can be set back.
CREATE OR REPLACE FUNCTION seconds_from_now(moment timestamptz) RETURNS numeric LANGUAGE sql
    RETURN abs(extract(epoch FROM clock_timestamp() - moment));

-- Records that a replica accepts these contracts. `next_offsets` is its group's position. A filter that no replica has
-- renewed for a minute is closed there, but only by a replica that was able to renew its own during that minute.
CREATE OR REPLACE FUNCTION record_filter(consumer text, topic_name text, cluster text, id text, accepted text[], next_offsets bigint[])
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    own inbox_filter;
BEGIN
    PERFORM FROM inbox_subscription s WHERE (s.consumer_id, s.topic) = (consumer, topic_name) FOR NO KEY UPDATE;
    UPDATE inbox_filter f
       SET last_seen_at = clock_timestamp(), last_seen_tick = DEFAULT,
           resumed_at = CASE WHEN seconds_from_now(f.last_seen_at) > 30 THEN clock_timestamp() ELSE f.resumed_at END
     WHERE (f.consumer_id, f.topic, f.contracts) = (consumer, topic_name, accepted) AND f.until_offsets IS NULL
       AND (f.cluster_id, f.topic_id) IS NOT DISTINCT FROM (cluster, id)
    RETURNING * INTO own;
    IF NOT FOUND THEN
        INSERT INTO inbox_filter (consumer_id, topic, number, cluster_id, topic_id, contracts, from_offsets)
        SELECT consumer, topic_name, coalesce(max(f.number), 0) + 1, cluster, id, accepted, next_offsets
          FROM inbox_filter f WHERE (f.consumer_id, f.topic) = (consumer, topic_name)
            ON CONFLICT DO NOTHING;
    ELSIF seconds_from_now(coalesce(own.resumed_at, own.first_seen_at)) > 60 THEN
        UPDATE inbox_filter f SET until_offsets = next_offsets
         WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
           AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE AND seconds_from_now(f.last_seen_at) > 60;

        -- A replica of 0.1.2 or earlier does not wait. What it filtered out is no longer owed once no replica accepts it.
        IF FOUND THEN
            DELETE FROM outbox_discrepancy d USING outbox_event e
             WHERE (d.consumer_id, d.kind, d.topic, d.position) = (consumer, 'NOT_CONSUMED', topic_name, e.position)
               AND (SELECT bool_or(NOT filter_accepts(f.contracts, e.contract_id) AND filter_covers(f.from_offsets, f.until_offsets, d.partition, d.record_offset))
                           AND NOT bool_or(filter_accepts(f.contracts, e.contract_id) AND f.until_offsets IS NULL)
                      FROM inbox_filter f
                     WHERE (f.consumer_id, f.topic) = (consumer, topic_name)
                       AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE);
        END IF;
    END IF;
END $$;

-- The contracts beyond `accepted` that open filters have, and whether the filters have differed for longer than it takes to
-- close one.
CREATE OR REPLACE FUNCTION peer_contracts(consumer text, topic_name text, cluster text, id text, accepted text[],
                                          OUT contracts text[], OUT is_overdue boolean)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(DISTINCT contract) FILTER (WHERE NOT filter_accepts(accepted, contract)), '{}'),
           -- A peer that keeps restarting must not postpone the report.
           coalesce(min(seconds_from_now(coalesce(CASE WHEN f.contracts = accepted THEN f.resumed_at END, f.first_seen_at))) > 90, false)
      INTO contracts, is_overdue
      FROM inbox_filter f, unnest(f.contracts) AS contract
     WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
       AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE;
END $$;
-- Current definitions of `append` and `receive` for frameworks that do not notice when COMMIT answers ROLLBACK, as it
-- does in an aborted transaction. These functions return an error instead of raising it, and make COMMIT itself fail.
-- Both happen in one statement, so no COMMIT can come between them. Each call is a subtransaction.
--
-- The result is `{"value": …}` or `{"error": {"code", "message", "detail", "hint", "constraint"}}`. Arguments are text,
-- so that a failed cast is caught too.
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

CREATE OR REPLACE FUNCTION try_cancel_scheduled(event_id text, tenant_id text) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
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

CREATE OR REPLACE FUNCTION try_cancel_by_key(key text, tenant_id text) RETURNS json LANGUAGE plpgsql SET search_path FROM CURRENT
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
-- Current definitions of the counts of stored records, and of the one query that idle consumers share.
SET LOCAL search_path = countersign, pg_temp;

-- Notes a change to a partition's stored records. It runs in handlers' transactions, so it must neither wait nor cause a
-- serialization failure: it adds a row if it cannot update one.
CREATE OR REPLACE FUNCTION add_hold_count(consumer text, generation bigint, topic_name text, part integer, added bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        UPDATE inbox_hold_count SET records = records + added, changes = changes + 1
         WHERE (consumer_id, effect_generation, topic, partition) = (consumer, generation, topic_name, part)
           AND shard = (SELECT shard FROM inbox_hold_count
                         WHERE (consumer_id, effect_generation, topic, partition) = (consumer, generation, topic_name, part)
                         LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED);
    END IF;
    IF NOT FOUND THEN
        INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records)
        VALUES (consumer, generation, topic_name, part, added);
    END IF;
END $$;

-- Triggers keep the counts, because earlier releases write `inbox_hold` too.
CREATE OR REPLACE FUNCTION count_holds() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
BEGIN
    IF TG_OP <> 'INSERT' THEN
        PERFORM add_hold_count(consumer_id, effect_generation, topic, partition, -count(*))
           FROM old_rows GROUP BY consumer_id, effect_generation, topic, partition;
    END IF;
    IF TG_OP <> 'DELETE' THEN
        PERFORM add_hold_count(consumer_id, effect_generation, topic, partition, count(*))
           FROM new_rows GROUP BY consumer_id, effect_generation, topic, partition;
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER count_inserted_holds AFTER INSERT ON inbox_hold REFERENCING NEW TABLE AS new_rows
    EXECUTE FUNCTION count_holds();
CREATE OR REPLACE TRIGGER count_updated_holds AFTER UPDATE ON inbox_hold REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows
    EXECUTE FUNCTION count_holds();
CREATE OR REPLACE TRIGGER count_deleted_holds AFTER DELETE ON inbox_hold REFERENCING OLD TABLE AS old_rows
    EXECUTE FUNCTION count_holds();

-- Corrects the counts after an upgrade or a partial restore. The caller has locked the subscription's row.
CREATE OR REPLACE FUNCTION recount_holds(consumer text, topic_name text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records)
    SELECT consumer, effect_generation, topic_name, partition, sum(records)
      FROM (SELECT effect_generation, partition, 1 AS records FROM inbox_hold WHERE (consumer_id, topic) = (consumer, topic_name)
             UNION ALL
            SELECT effect_generation, partition, -records FROM inbox_hold_count WHERE (consumer_id, topic) = (consumer, topic_name)) AS both_sides
     GROUP BY effect_generation, partition HAVING sum(records) <> 0
$$;

-- Tells each consumer whether any of its polls could find something new. It waits for no row lock, and reads no blocked record.
--
-- `digest` covers everything that a member polls for. A partition is named `GENERATION/PARTITION/TOPIC`. Its version changes
-- whenever one of its records may have been unblocked, which another partition can cause. `due` has those with a retry that is
-- due before the next call.
CREATE OR REPLACE FUNCTION inbox_heartbeat(consumers text[])
    RETURNS TABLE (consumer text, epoch text, digest text, has_replays boolean, partitions text[], versions text[], due text[])
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    soon   timestamptz := clock_timestamp() + interval '2 seconds';
    common text := concat(
        inbox_epoch(), database_instance(), (SELECT count(*) FROM outbox_former_store),
        ARRAY(SELECT (group_id, cluster_id, instance, rank, rival_rank, refused_since) FROM inbox_group ORDER BY group_id, cluster_id),
        ARRAY(SELECT (destination, topic) FROM outbox_destination ORDER BY destination),
        ARRAY(SELECT (destination, incarnation, topic) FROM outbox_topic ORDER BY destination, incarnation));
BEGIN
    IF EXISTS (SELECT FROM inbox_hold_count WHERE consumer_id = ANY (consumers)
                GROUP BY consumer_id, effect_generation, topic, partition HAVING count(*) > 8) THEN
        WITH merged AS (
            DELETE FROM inbox_hold_count
             WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_hold_count WHERE consumer_id = ANY (consumers) FOR UPDATE SKIP LOCKED))
            RETURNING *
        )
        INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records, changes)
        SELECT consumer_id, effect_generation, topic, partition, sum(records), sum(changes) FROM merged GROUP BY 1, 2, 3, 4;
    END IF;

    RETURN QUERY
    WITH retrying AS MATERIALIZED (
        SELECT DISTINCT consumer_id, concat_ws('/', effect_generation, partition, topic) AS name
          FROM (SELECT consumer_id, effect_generation, partition, topic FROM inbox_hold WHERE retry_at <= soon ORDER BY retry_at) AS h
    )
    SELECT c, inbox_epoch(), encode(sha256(convert_to(concat(
               common, stored.names, stored.numbers,
               ARRAY(SELECT s FROM inbox_subscription s WHERE consumer_id = c ORDER BY topic),
               ARRAY(SELECT (topic, partition, group_id, next_offset, end_offset, truncated, reset_revision, reason)
                       FROM inbox_partition WHERE consumer_id = c ORDER BY topic, partition),
               ARRAY(SELECT (topic, number) FROM inbox_filter WHERE consumer_id = c AND until_offsets IS NULL ORDER BY topic, number),
               ARRAY(SELECT p FROM inbox_pause p WHERE consumer_id = c)), 'UTF8')), 'hex'),
           stored.has_reprocessed IS TRUE
           OR EXISTS (SELECT FROM inbox_replay WHERE consumer_id = c AND (state = 'RUNNING' OR state = 'PREVIEWED' AND parts IS NULL)),
           coalesce(stored.names, '{}'), coalesce(stored.numbers, '{}'), ARRAY(SELECT name FROM retrying WHERE consumer_id = c)
      FROM unnest(consumers) AS c
     CROSS JOIN LATERAL (
            SELECT array_agg(name ORDER BY name) AS names, array_agg(version ORDER BY name) AS numbers,
                   bool_or(is_reprocessed) AS has_reprocessed
              FROM (SELECT concat_ws('/', effect_generation, partition, topic) AS name,
                           effect_generation > 0 AND sum(records) > 0 AS is_reprocessed,
                           concat_ws('/', sum(changes), CASE WHEN sum(records) <> 0
                                                             THEN sum(sum(changes)) OVER (PARTITION BY effect_generation, topic) END) AS version
                      FROM inbox_hold_count WHERE consumer_id = c GROUP BY effect_generation, topic, partition) AS counts) AS stored;
END $$;
-- Current definitions of the functions that index and search events, and follow them to their consumers.
SET LOCAL search_path = countersign, pg_temp;

-- An envelope's aggregate id in a form for comparison, which `aggregate_term` makes from an id. It parses no JSON,
-- decompresses only the start of a large envelope, and accepts a corrupt one.
CREATE OR REPLACE FUNCTION envelope_term(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(encode(substring(envelope FOR position('","sequence":'::bytea IN substring(envelope FOR 1500))),
                             'escape') COLLATE "C", ',"id":"', 2);

CREATE OR REPLACE FUNCTION aggregate_term(id text) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
    RETURN encode(convert_to(replace(replace(id, '\', '\\'), '"', '\"') || '"', 'UTF8'), 'escape');

-- The upper 22 bits of an index entry. PostgreSQL keeps `hashtext` stable, because hash indexes depend on it.
CREATE OR REPLACE FUNCTION term_hash(term text) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN hashtext(term COLLATE "C") >> 1 << 10;

CREATE OR REPLACE FUNCTION contract_bit(contract text) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN 1::bigint << (hashtext(contract COLLATE "C") & 63);

-- The index entries with this hash. `width_bucket` is a binary search.
CREATE OR REPLACE FUNCTION entries_with(entries integer[], hash integer) RETURNS integer[] LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN entries[width_bucket(hash, entries) + 1 : width_bucket(hash + 1023, entries)];

-- The open transactions that have drawn a position, and so may still commit an event below the latest one.
CREATE OR REPLACE FUNCTION open_writers() RETURNS text[] LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT coalesce(array_agg(DISTINCT virtualtransaction), '{}') FROM pg_locks
     WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
       AND relation = 'outbox_position'::regclass AND mode = 'RowExclusiveLock' AND pid IS DISTINCT FROM pg_backend_pid()
$$;

-- Whether these results of `open_writers` have ended. A prepared transaction has a new name after a restart.
CREATE OR REPLACE FUNCTION writers_ended(writers text[]) RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT writers = '{}' OR NOT EXISTS (SELECT FROM unnest(open_writers()) AS open WHERE open = ANY (writers) OR open LIKE '-1/%')
$$;

-- Indexes up to `most` ranges of positions that no writer can add to any more, and returns whether another call is due. Every
-- ten minutes it deletes the rows whose events are gone. Needs READ COMMITTED.
CREATE OR REPLACE FUNCTION index_history(most integer) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    progress outbox_history_progress;
    before   outbox_history_progress;
    start    bigint;
    complete bigint := (SELECT max(position) / 960 * 960 FROM outbox_event);
BEGIN
    -- An idle call writes nothing.
    IF EXISTS (SELECT FROM outbox_history_progress
                WHERE indexed_below >= coalesce(complete, 0) AND swept_at > clock_timestamp() - interval '10 minutes') THEN
        RETURN false;
    END IF;

    INSERT INTO outbox_history_progress DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT * INTO progress FROM outbox_history_progress FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    before := progress;
    IF progress.indexed_below >= progress.closed_below AND complete > progress.closed_below THEN
        progress.closed_below := complete;
        progress.writers := open_writers();
    END IF;

    IF writers_ended(progress.writers) THEN
        progress.writers := '{}';
    END IF;

    -- An import of layout 1 draws its positions in one transaction and fills them in later ones.
    IF progress.writers <> '{}' OR EXISTS (SELECT FROM layout1_plan) THEN
        most := 0;
    END IF;

    FOR step IN 1..most LOOP
        SELECT min(position) / 960 * 960 INTO start FROM outbox_event WHERE position >= progress.indexed_below;
        IF start < progress.closed_below IS NOT TRUE THEN
            progress.indexed_below := progress.closed_below;
            EXIT;
        END IF;

        -- Offsets count from 1, so that no entry equals a hash.
        INSERT INTO outbox_history_index
        SELECT start, bit_or(contract_bit(contract_id)),
               least(min(created_at), (SELECT min(d.appended_at) FROM outbox_delivery d WHERE d.position BETWEEN start AND start + 959)),
               max(created_at), array_agg(entry ORDER BY entry)
          FROM (SELECT contract_id, created_at, term_hash(envelope_term(envelope_bytes)) + (position - start + 1)::integer AS entry
                  FROM outbox_event WHERE position >= start AND position < start + 960) AS events
        HAVING count(*) > 0
            ON CONFLICT (first_position) DO UPDATE
           SET contracts = excluded.contracts, earliest = excluded.earliest, latest = excluded.latest, entries = excluded.entries;
        progress.indexed_below := start + 960;
    END LOOP;

    IF progress.swept_at <= clock_timestamp() - interval '10 minutes' THEN
        DELETE FROM outbox_history_index i
         WHERE (SELECT min(position) FROM outbox_event WHERE position >= i.first_position) < i.first_position + 960 IS NOT TRUE;
        DELETE FROM inbox_dead_letter d WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = d.position);
        progress.swept_at := clock_timestamp();
    END IF;

    IF progress <> before THEN
        UPDATE outbox_history_progress
           SET indexed_below = progress.indexed_below, closed_below = progress.closed_below, writers = progress.writers,
               swept_at = progress.swept_at;
    END IF;

    -- Delivery comes first: beside a backlog, the caller pauses between steps.
    RETURN most > 0 AND progress.indexed_below < greatest(progress.closed_below, complete)
       AND NOT EXISTS (SELECT FROM outbox_waiting OFFSET 10000);
END $$;

-- The positions of all events with this aggregate id, in ascending order.
CREATE OR REPLACE FUNCTION aggregate_positions(id text) RETURNS bigint[] LANGUAGE sql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH wanted AS MATERIALIZED (
        SELECT aggregate_term(id) AS term, term_hash(aggregate_term(id)) AS hash,
               coalesce((SELECT indexed_below FROM outbox_history_progress), 0) AS indexed_below
    )
    SELECT ARRAY(
        SELECT position FROM outbox_event
         WHERE position = ANY (ARRAY(SELECT first_position + (unnest(entries_with(entries, hash)) & 1023) - 1
                                       FROM outbox_history_index, wanted WHERE first_position < indexed_below))
           AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         UNION ALL
        SELECT position FROM outbox_event
         WHERE position >= (SELECT indexed_below FROM wanted) AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         ORDER BY 1)
$$;

-- The candidates that match a filter, in ascending order. `filter` has the optional members `aggregate`, `event` (an
-- alternative to `aggregate`), `contract`, `destinations`, `tenants`, `state`, and `since` and `until` in microseconds.
CREATE OR REPLACE FUNCTION matching_events(candidates bigint[], filter jsonb) RETURNS bigint[] LANGUAGE plpgsql STABLE
    SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    term     text := aggregate_term(filter ->> 'aggregate');
    event    text := filter ->> 'event';
    contract text := filter ->> 'contract';
    since    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'since' || ' us')::interval, '-infinity');
    until    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'until' || ' us')::interval, 'infinity');
    matches  bigint[];
BEGIN
    matches := ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (candidates) AND e.created_at >= since
           AND (NOT isfinite(since) AND e.created_at < until OR coalesce(
                    (SELECT d.appended_at >= since AND d.appended_at < until FROM outbox_delivery d
                      WHERE d.position = e.position AND d.appended_at < e.created_at), e.created_at < until))
           AND (contract IS NULL OR e.contract_id = contract)
           AND (term IS NULL OR e.event_id = event OR envelope_term(e.envelope_bytes) = term)
         ORDER BY e.position);

    IF filter ->> 'destinations' IS NOT NULL OR filter ->> 'tenants' IS NOT NULL THEN
        matches := ARRAY(
            SELECT e.position FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
             WHERE e.position = ANY (matches)
               AND (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? (header ->> 'logicalDestination'))
               AND (filter ->> 'tenants' IS NULL OR filter -> 'tenants' ? coalesce(header ->> 'tenantId', 'system'))
             ORDER BY e.position);
    END IF;

    IF filter ->> 'state' IS NOT NULL THEN
        matches := ARRAY(SELECT s.position FROM outbox_status s
                          WHERE s.position = ANY (matches) AND s.state = filter ->> 'state' ORDER BY s.position);
    END IF;
    RETURN matches;
END $$;

-- Up to `most` positions that match a filter of `matching_events`, from the one after `cursor` in the given direction.
-- It stops early once `patience` has passed. `next` continues the search, and is null at the end.
CREATE OR REPLACE FUNCTION search_events(
    filter jsonb, cursor bigint, newest_first boolean, most integer, patience interval,
    OUT positions bigint[], OUT next bigint
) LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + patience;
    hash     integer := term_hash(aggregate_term(filter ->> 'aggregate'));
    by_id    bigint := (SELECT position FROM outbox_event WHERE event_id = filter ->> 'event');
    contract bigint := coalesce(contract_bit(filter ->> 'contract'), -1);
    since    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'since' || ' us')::interval, '-infinity');
    until    timestamptz := coalesce(timestamptz 'epoch' + (filter ->> 'until' || ' us')::interval, 'infinity');
    wanted   text := filter ->> 'state';
    -- Events in these states have a delivery row.
    tracked  boolean := wanted NOT IN ('READY', 'CLAIMED', 'DELIVERY_RECORDED') AND hash IS NULL;
    indexed  bigint := coalesce((SELECT indexed_below FROM outbox_history_progress), 0);
    -- The positions that are left to search, inclusive.
    low      bigint := CASE WHEN newest_first THEN 0 ELSE coalesce(cursor + 1, 0) END;
    high     bigint := least((SELECT max(position) FROM outbox_event), CASE WHEN newest_first THEN cursor - 1 END);
    start    bigint;
    hits     integer[];
    batch    bigint[];
BEGIN
    positions := '{}';
    IF wanted = 'READY' OR wanted = 'CLAIMED' AND (SELECT authority FROM outbox_gate) = 'POLLING_V2' THEN
        low := greatest(low, least(
            high + 1, (SELECT min(position) FROM outbox_parked WHERE position > 0),
            (SELECT min((SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)) FROM outbox_lane l)));
    END IF;

    -- Each round reads one range of 960 positions, and skips those that cannot match.
    WHILE low <= high LOOP
        IF tracked AND newest_first THEN
            SELECT max(position) INTO start FROM outbox_delivery WHERE state = wanted AND position BETWEEN low AND high;
        ELSIF tracked THEN
            SELECT min(position) INTO start FROM outbox_delivery WHERE state = wanted AND position BETWEEN low AND high;
        ELSIF newest_first THEN
            SELECT max(position) INTO start FROM outbox_event WHERE position BETWEEN low AND high;
        ELSE
            SELECT min(position) INTO start FROM outbox_event WHERE position BETWEEN low AND high;
        END IF;
        EXIT WHEN start IS NULL;

        start := start / 960 * 960;
        hits := NULL;
        IF start < indexed AND newest_first THEN
            SELECT first_position, entries_with(entries, hash) INTO start, hits FROM outbox_history_index
             WHERE first_position <= start AND first_position > low - 960
               AND contracts & contract <> 0 AND latest >= since AND earliest < until
               AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = by_id / 960 * 960)
             ORDER BY first_position DESC LIMIT 1;
            EXIT WHEN NOT FOUND;
        ELSIF start < indexed THEN
            SELECT first_position, entries_with(entries, hash) INTO start, hits FROM outbox_history_index
             WHERE first_position >= start AND first_position < indexed
               AND contracts & contract <> 0 AND latest >= since AND earliest < until
               AND (hash IS NULL OR entries_with(entries, hash) <> '{}' OR first_position = by_id / 960 * 960)
             ORDER BY first_position LIMIT 1;
            start := coalesce(start, indexed);
        END IF;

        IF tracked THEN
            batch := ARRAY(SELECT position FROM outbox_delivery WHERE state = wanted AND position BETWEEN start AND start + 959);
        ELSIF hits IS NOT NULL THEN
            batch := ARRAY(SELECT start + (unnest(hits) & 1023) - 1) || by_id;
        ELSE
            batch := ARRAY(SELECT generate_series(start, start + 959));
        END IF;

        batch := matching_events(ARRAY(SELECT one FROM unnest(batch) AS one
                                        WHERE one BETWEEN greatest(low, start) AND least(high, start + 959)), filter);
        IF newest_first THEN
            positions := positions || ARRAY(SELECT unnest(batch) ORDER BY 1 DESC);
            high := start - 1;
        ELSE
            positions := positions || batch;
            low := start + 960;
        END IF;

        -- One match beyond the page shows that another page exists.
        IF cardinality(positions) > most THEN
            positions := positions[:most];
            next := positions[most];
            RETURN;
        ELSIF low <= high AND clock_timestamp() >= deadline THEN
            next := CASE WHEN newest_first THEN high + 1 ELSE low - 1 END;
            RETURN;
        END IF;
    END LOOP;
END $$;

-- An event's latest 50 failures, oldest first, including the current one. An event fails at most once per delivery generation,
-- so an operator's hold of a failed event, which keeps the failure and changes the time, is not another one.
CREATE OR REPLACE FUNCTION event_failures(d outbox_delivery) RETURNS jsonb LANGUAGE sql STABLE
AS $$
    SELECT CASE WHEN d.state IN ('EXHAUSTED', 'HOLD') AND d.failure_class IS NOT NULL
                     AND (d.failures -> -1 ->> 'generation')::bigint IS DISTINCT FROM d.delivery_generation
                THEN coalesce(CASE WHEN jsonb_array_length(d.failures) < 50 THEN d.failures ELSE d.failures - 0 END, '[]')
                     || jsonb_build_object('generation', d.delivery_generation, 'failed_at', (extract(epoch FROM d.written_at) * 1000000)::bigint,
                                           'state', d.state, 'certainty', d.certainty, 'failure_class', d.failure_class, 'reason', d.reason)
                ELSE d.failures END
$$;

-- Keeps a failure that an operator action is about to overwrite. A trigger also covers the actions of earlier releases.
CREATE OR REPLACE FUNCTION remember_failure() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    new.failures := event_failures(old);
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER remember_failure BEFORE UPDATE ON outbox_delivery FOR EACH ROW
    WHEN (old.failure_class IS NOT NULL AND new.row_version <> old.row_version) EXECUTE FUNCTION remember_failure();

-- Notes that a consumer moved a record to its dead-letter topic. Only an event of this outbox gets a row of its own.
CREATE OR REPLACE FUNCTION record_dead_letter(consumer text, generation bigint, event text, class text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_dead_letter (position, consumer_id, effect_generation, failure_class)
    SELECT position, consumer, generation, class FROM outbox_event WHERE event_id = event
        ON CONFLICT (position, consumer_id, effect_generation)
        DO UPDATE SET failure_class = excluded.failure_class, sent_at = excluded.sent_at;
    PERFORM note_incident(consumer, 'DEAD_LETTER', class);
END $$;

-- Everything that consumers have recorded in this database about these events: any number of rows per event and
-- consumer, of which the one with the lowest `rank` is current.
CREATE OR REPLACE FUNCTION consumer_outcomes(positions bigint[]) RETURNS TABLE (
    event_position bigint, consumer_id text, effect_generation bigint, rank integer, state text, at timestamptz,
    reason text, topic text, record_partition integer, record_offset bigint, attempts integer, retry_at timestamptz
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    -- Stored records have no index by event id, and their number is limited, so one scan serves all events.
    SET enable_seqscan = on SET enable_hashjoin = on SET jit = off
AS $$
    WITH RECURSIVE event AS MATERIALIZED (
        SELECT e.position, e.event_id, coalesce(header ->> 'tenantId', 'system') AS tenant,
               header ->> 'logicalDestination' AS destination
          FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
         WHERE e.position = ANY (positions)
    -- Both inboxes are keyed by consumer first, so the consumers are found by skipping through their indexes.
    ), inbox (consumer_id, effect_generation) AS (
        (SELECT consumer_id, effect_generation FROM inbox_consumption ORDER BY 1, 2 LIMIT 1)
         UNION ALL
        SELECT following.* FROM inbox, LATERAL (
            SELECT c.consumer_id, c.effect_generation FROM inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation) >= (inbox.consumer_id, inbox.effect_generation + 1)
             ORDER BY 1, 2 LIMIT 1) AS following
    ), receiver (consumer_id) AS (
        SELECT min(consumer_id) FROM inbox_receipt
         UNION ALL
        SELECT (SELECT min(r.consumer_id) FROM inbox_receipt r WHERE r.consumer_id > receiver.consumer_id)
          FROM receiver WHERE receiver.consumer_id IS NOT NULL
    )
    -- A skip leaves an inbox row too; only the audit log tells the two apart.
    SELECT e.position, i.consumer_id, i.effect_generation, 1,
           CASE WHEN EXISTS (
                SELECT FROM outbox_audit a
                 WHERE a.subject = e.event_id COLLATE "default" AND a.acted_at >= c.applied_at
                   AND CASE WHEN a.act = 'skip_held_record' AND a.details IS JSON
                            THEN regexp_replace(a.details::json ->> 'record', '(:[^:]*){3}$', '') END
                     = concat_ws('@', i.consumer_id, nullif(i.effect_generation, 0)) OFFSET 0)
                THEN 'SKIPPED' ELSE 'APPLIED' END,
           c.applied_at, NULL, NULL, NULL::integer, NULL::bigint, 0, NULL::timestamptz
      FROM event e, inbox i, LATERAL (
            SELECT applied_at FROM inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                 = (i.consumer_id, i.effect_generation, e.tenant, e.event_id) LIMIT 1) AS c
     UNION ALL
    SELECT e.position, h.consumer_id, h.effect_generation, 2,
           CASE h.state WHEN 'RELEASED' THEN 'RETRYING' WHEN 'QUEUED' THEN 'BLOCKED' ELSE h.state END,
           h.stored_at, coalesce(h.trouble || coalesce(': ' || h.reason, ''), h.last_reason),
           h.topic, h.partition, h.record_offset, h.attempts,
           CASE WHEN h.is_retrying THEN h.retry_at END
      FROM inbox_stored_record h JOIN event e ON e.event_id = h.event_id COLLATE "C"
     UNION ALL
    SELECT d.position, d.consumer_id, d.effect_generation, 3, 'DEAD_LETTERED', d.sent_at, d.failure_class, NULL, NULL, NULL, 0, NULL
      FROM inbox_dead_letter d WHERE d.position = ANY (positions)
     UNION ALL
    -- A webhook's receiver may share its subscription's name; the subscription's own record then comes first.
    SELECT e.position, i.consumer_id, 0, 4, 'APPLIED', r.received_at, NULL, NULL, NULL, NULL, 0, NULL
      FROM event e, receiver i, LATERAL (
            SELECT received_at FROM inbox_receipt r
             WHERE r.consumer_id = i.consumer_id AND r.tenant_scope IN (e.tenant, '') AND r.event_id = e.event_id LIMIT 1) AS r
     UNION ALL
    SELECT e.position, s.consumer_id, 0, 5, 'NOT_RECORDED', NULL, NULL, NULL, NULL, NULL, 0, NULL
      FROM event e JOIN outbox_destination d ON d.destination = e.destination JOIN inbox_subscription s ON s.topic = d.topic
$$;
-- Current definitions of the functions for importing layout 1, and of the triggers that the import leaves on its tables.
SET LOCAL search_path = countersign, pg_temp;

-- Encodes a list of one number, as `numbers` decodes it.
CREATE OR REPLACE FUNCTION number_list(number bigint) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    rest bigint := (number << 1) # (number >> 63);
    list bytea := '';
BEGIN
    WHILE rest > 127 LOOP
        list := list || set_byte('\x00', 0, (rest & 127 | 128)::integer);
        rest := rest >> 7;
    END LOOP;
    RETURN list || set_byte('\x00', 0, rest::integer);
END $$;

-- The current name of one of layout 1's failure classes. Classes without an equivalent become the catch-all.
CREATE OR REPLACE FUNCTION layout1_failure_class(class text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN class IN ('INVALID_CONTRACT', 'INVALID_PAYLOAD', 'RECORD_INTEGRITY', 'RECORD_TOO_LARGE',
                               'DESTINATION_MISSING', 'DESTINATION_MISMATCH', 'UNAUTHORIZED', 'AUTHENTICATION_FAILED',
                               'TLS_FAILED', 'EVIDENCE_REFUSED', 'BROKER_UNAVAILABLE', 'DEADLINE_EXCEEDED', 'CLIENT_CLOSED')
                THEN class
                WHEN class IS NOT NULL THEN 'UNKNOWN_PROVIDER_FAILURE' END
$$;

-- Fences layout 1's relay, retention and operator actions.
CREATE OR REPLACE FUNCTION layout1_refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION '% on %.% is not allowed: this outbox was imported into schema countersign', TG_OP, TG_TABLE_SCHEMA, TG_TABLE_NAME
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
    PERFORM append(new.contract_id, new.aggregate_id, left(substr(document, strpos(document, marker) + length(marker)), -1),
        new.aggregate_sequence, new.aggregate_event_index, new.payload_version, new.event_id,
        new.occurred_at AT TIME ZONE 'UTC', new.correlation_id, new.causation_id, new.traceparent, new.tracestate,
        nullif(new.tenant_scope, 'system'),
        (SELECT c.schema_sha256 FROM outbox_contract c
          WHERE c.contract_id = new.contract_id AND c.payload_version = new.payload_version
            AND c.schema_sha256 = encode(new.payload_schema_hash, 'hex')));
    IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.event_id = new.event_id AND e.envelope_sha256 = new.envelope_sha256) THEN
        PERFORM refuse('envelope_bytes: differs from the envelope that the row''s columns and its published contract produce');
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
        RAISE EXCEPTION 'consumer % has already applied event % through schema countersign', new.consumer_id, new.event_id
            USING ERRCODE = 'unique_violation', HINT = 'Stop the old version of this consumer.';
    END IF;
    RETURN NULL;
END $$;
-- Consistency checks, queue maintenance, lookups in the batch history, and the cleanup after
-- deleted events. The relay's background job enters through `maintain`.
--
-- A position is an event's number in the outbox, and a lane is the queue of one topic partition.
-- `outbox_waiting` holds the pending events, `outbox_parked` the failed and blocked ones, and
-- `outbox_window` a record of each batch. Rule numbers, such as L9, refer to
-- docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- The number that a sequence issued last.
CREATE OR REPLACE FUNCTION last_issued(sequence regclass) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    issued bigint;
BEGIN
    EXECUTE format('SELECT last_value - (NOT is_called)::integer FROM %s', sequence) INTO issued;
    RETURN issued;
END $$;

-- The highest position that was ever sent. Batch records outlive their events. Every lease renewal calls this, so the
-- settings force one index probe per lane whatever the statistics say.
CREATE OR REPLACE FUNCTION last_sent_position() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    SELECT max((SELECT w.last_position FROM outbox_window w
                 WHERE w.lane = l.lane AND w.phase = 'OPENED' AND w.last_position IS NOT NULL
                 ORDER BY w.last_position DESC LIMIT 1))
      FROM outbox_lane l
$$;

-- Raises CS004 if a restore or upgrade left the outbox in a state in which sending is unsafe (L9).
CREATE OR REPLACE FUNCTION check_consistency() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- In this order, so that a concurrent append cannot make the sequence appear to lag.
    stored bigint := greatest((SELECT max(position) FROM outbox_event), last_sent_position());
    issued bigint := last_issued('outbox_position');
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_gate) THEN
        RAISE EXCEPTION 'countersign.outbox_gate is empty, as after a schema-only restore' USING ERRCODE = 'CS004';
    ELSIF issued < stored THEN
        RAISE EXCEPTION 'sequence countersign.outbox_position is at %, behind the stored position %', issued, stored
            USING ERRCODE = 'CS004';
    END IF;
END $$;

-- Whether a physical standby replays this server's WAL, or did so in the last hour and may reconnect. Uses only
-- columns that an unprivileged role can see. Aurora replicas share storage instead of streaming, so one is assumed.
CREATE OR REPLACE FUNCTION has_standby() RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical')
       -- A logical WAL sender is connected to a database; a physical one is not.
       OR EXISTS (SELECT FROM pg_stat_replication JOIN pg_stat_activity USING (pid) WHERE datid IS NULL)
       OR to_regproc('pg_catalog.aurora_version') IS NOT NULL THEN
        UPDATE installation SET standby_seen_at = clock_timestamp()
         WHERE standby_seen_at < clock_timestamp() - interval '1 minute';
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM installation WHERE standby_seen_at > clock_timestamp() - interval '1 hour');
END $$;

-- The other transactions that hold or await a lock on a table, in one mode or in any.
CREATE OR REPLACE FUNCTION lock_holders(target regclass, in_mode text DEFAULT NULL) RETURNS text[] LANGUAGE sql
AS $$
    SELECT ARRAY(SELECT virtualtransaction FROM pg_locks
                  WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND relation = target
                    AND mode = coalesce(in_mode, mode) AND pid IS DISTINCT FROM pg_backend_pid())
$$;

-- Locks a table exclusively, or raises `lock_not_available`. The workers of a parallel dump lock with NOWAIT, and fail if a request
-- is queued behind their leader. A busy table may never be free, so this does queue, but only after seeing all its holders leave.
CREATE OR REPLACE FUNCTION lock_unless_pinned(target regclass) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    holders text[];
    passing boolean;
BEGIN
    FOR attempt IN 1..3 LOOP
        holders := lock_holders(target);
        EXIT WHEN holders = '{}';
        PERFORM pg_sleep(0.015);
        -- True if none of the earlier holders is left; `&&` tests arrays for overlap.
        passing := NOT holders && lock_holders(target);
        EXIT WHEN passing;
    END LOOP;
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE %s', target, CASE WHEN holders <> '{}' AND NOT passing THEN 'NOWAIT' END);
END $$;

-- Truncates one drained partition of `outbox_waiting`. This removes dead rows even while an old snapshot keeps them
-- from vacuum. A partition that is in use is skipped and tried again later.
--
-- The queue is a ring of eight partitions. Each takes 65,536 (2^16) consecutive positions in turn,
-- so a position's partition is (position / 65536) % 8, written `position >> 16 & 7`.
CREATE OR REPLACE FUNCTION truncate_drained() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    number integer;
    part   regclass;
    empty  boolean;
    latest bigint;
BEGIN
    -- Readers queue behind the lock request, so it must be brief.
    PERFORM set_config('lock_timeout', '20ms', true);
    FOR number IN SELECT p.part FROM outbox_part p WHERE p.after < clock_timestamp() ORDER BY p.part FOR UPDATE SKIP LOCKED LOOP
        part := format('outbox_waiting_%s', number);
        BEGIN
            CONTINUE WHEN pg_relation_size(part) = 0;
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
            SELECT last_value INTO latest FROM outbox_position;

            -- Appends go to another partition, so truncate this one if it is still empty under the
            -- lock.
            IF number <> latest >> 16 & 7 THEN
                CONTINUE WHEN NOT empty;
                PERFORM lock_unless_pinned(part);
                EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
                IF empty THEN
                    EXECUTE format('TRUNCATE %s', part);
                END IF;
                EXIT;
            END IF;

            -- This partition receives the appends. Once it holds a few thousand dead rows, or a long transaction pins
            -- it, the sequence skips to the next empty partition so that this one can be truncated later.
            -- `1 << 18` is 256 KiB. A long transaction is one that has drawn a position and is over
            -- 1,000 transactions old.
            IF pg_relation_size(part) > 1 << 18 AND (empty OR EXISTS (
                SELECT FROM pg_locks drawn JOIN pg_locks own USING (virtualtransaction)
                 WHERE drawn.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                   AND drawn.relation = 'outbox_position'::regclass AND age(own.transactionid) > 1000
            )) THEN
                -- Skipping ahead would hide a sequence that lags.
                PERFORM check_consistency();

                -- Draw all positions up to that partition. `latest & 65535` is the place within the
                -- current partition, and `ahead << 16` the start of the one that is `ahead` steps
                -- further round the ring.
                -- `count` saves memory: PERFORM keeps every result row, as does a function in FROM.
                PERFORM count(nextval('outbox_position')) FROM (SELECT generate_series(latest & 65535, (
                    SELECT (min(ahead) << 16) - 1 FROM generate_series(1, 7) AS ahead
                     WHERE pg_relation_size(format('outbox_waiting_%s', number + ahead & 7)) = 0))) AS skipped;
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            UPDATE outbox_part p SET after = clock_timestamp() + interval '2 s' WHERE p.part = number;
        END;
    END LOOP;
END $$;

-- Analyzes the tables that have outgrown their statistics, for about a second. The planner takes a table or partial index that was
-- empty at its last analysis to be empty at any size, and scans all of it once per row of a join. Autovacuum corrects that a minute
-- later at best. A table that was never analyzed is planned by its size, and the queue's partitions have only one index.
CREATE OR REPLACE FUNCTION refresh_statistics() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
    SET default_statistics_target = 10 SET client_min_messages = error
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '1 second';
    changed  record;
BEGIN
    -- The analyzed tables of this schema in which over 200 rows have changed since.
    FOR changed IN SELECT c.oid::regclass AS name, c.reltuples FROM pg_depend d JOIN pg_class c ON c.oid = d.objid
                    WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_namespace'::regclass, 'countersign'::regnamespace, 'pg_class'::regclass)
                      AND pg_stat_get_mod_since_analyze(d.objid) > 200 AND c.relkind = 'r' AND NOT c.relispartition AND c.reltuples >= 0 LOOP
        -- Analyze it if its rows, or the 8 KiB pages of a partial index, have quadrupled.
        -- The row count notices a table that refills its free pages.
        IF pg_stat_get_live_tuples(changed.name) > 4 * changed.reltuples + 200 OR EXISTS (
            SELECT FROM pg_index i WHERE i.indrelid = changed.name AND i.indpred IS NOT NULL
               AND pg_relation_size(i.indexrelid) / 8192 > (SELECT 4 * relpages::bigint FROM pg_class WHERE oid = i.indexrelid)
        ) THEN
            EXECUTE format('ANALYZE (SKIP_LOCKED) %s', changed.name);
            EXIT WHEN clock_timestamp() > deadline;
        END IF;
    END LOOP;
END $$;

-- One bounded step of maintenance: refreshes statistics, continues large releases, deletes long-expired workers and reclaims queue space.
-- `may_truncate` null means "unless there is a standby": TRUNCATE takes an ACCESS EXCLUSIVE lock, which a standby must
-- replay, so it would stall replication and then cancel any query there that has read the table, such as pg_dump.
CREATE OR REPLACE FUNCTION maintain(may_truncate boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    scope  record;
    budget bigint := 10000;
BEGIN
    PERFORM refresh_statistics();
    PERFORM prune_delivery_counts();

    -- Return more parked events to the queue, for ordering keys that had too many to release at
    -- once. `budget` counts events.
    IF EXISTS (SELECT FROM outbox_release) THEN
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        FOR scope IN SELECT * FROM outbox_release r
                      WHERE r.destination NOT IN (SELECT destination FROM outbox_draining) ORDER BY partition_key_text LOOP
            -- Each key has a fixed cost of about four events.
            budget := budget - 4 - release_scope(scope.partition_key_text, budget, scope.done_to);
            EXIT WHEN budget <= 0;
        END LOOP;
    END IF;

    DELETE FROM outbox_worker WHERE lease_until < clock_timestamp() - interval '1 day';
    IF coalesce(may_truncate, NOT has_standby()) THEN
        PERFORM truncate_drained();
    END IF;
END $$;

-- `maintain` with its default policy.
CREATE OR REPLACE FUNCTION tidy() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT maintain(NULL) $$;

-- The first position appended at or after `moment`, by binary search: positions increase with time.
CREATE OR REPLACE FUNCTION position_at(moment timestamptz) RETURNS bigint LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    low    bigint := 0;
    high   bigint := (SELECT last_value + 1 FROM outbox_position);
    middle bigint;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        IF (SELECT created_at < moment FROM outbox_event WHERE position >= middle ORDER BY position LIMIT 1) THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- A lane's batch records whose range of positions overlaps `low` to `high`. It has no settings, so that it is inlined.
-- A batch that spans at most 128 positions is found by its last position. Wider ones have the range
-- index `outbox_window_wide`. `OFFSET 0` keeps the planner from merging the subqueries.
CREATE OR REPLACE FUNCTION batches_between(of_lane integer, low bigint, high bigint) RETURNS SETOF outbox_window LANGUAGE sql STABLE
AS $$
    SELECT * FROM (
        SELECT * FROM countersign.outbox_window w WHERE w.lane = of_lane AND w.last_position BETWEEN low AND high + 128
         UNION ALL
        SELECT * FROM (SELECT * FROM countersign.outbox_window w
                        WHERE w.last_position - w.first_position > 128 AND int8range(w.first_position, w.last_position, '[]') @> high
                       OFFSET 0) AS wide
         WHERE wide.lane = of_lane AND wide.last_position > high + 128
        OFFSET 0) AS batch
     WHERE batch.first_position <= high
$$;

-- The ids of a lane's batches with a record of this phase whose range includes one of the positions. Neighbouring positions
-- share a lookup, and `width_bucket` is a binary search.
-- A batch includes a wanted position if more of them lie at or below its end than below its start.
CREATE OR REPLACE FUNCTION batches_around(of_lane integer, of_phase text, wanted bigint[]) RETURNS SETOF bytea LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT b.window_id
      FROM (SELECT min(one) AS low, max(one) AS high, array_agg(one ORDER BY one) AS sorted FROM unnest(wanted) AS one GROUP BY one / 512) AS near,
           countersign.batches_between(of_lane, near.low, near.high) AS b
     WHERE b.phase = of_phase AND width_bucket(b.last_position, near.sorted) > width_bucket(b.first_position - 1, near.sorted)
$$;

-- The time of the last batch record in a page that starts after `after` and ends by `until`; null if there is none. A
-- page has at most 5,000 records, which list at most about 20,000 events.
CREATE OR REPLACE FUNCTION batch_page_end(after timestamptz, until timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(written_at) FROM (
        SELECT written_at, sum(octet_length(positions)) OVER (ORDER BY written_at ROWS UNBOUNDED PRECEDING) - octet_length(positions) AS before
          FROM outbox_window WHERE written_at > after AND written_at <= until ORDER BY written_at LIMIT 5000) AS page
     WHERE before < 20000
$$;

-- Where a scan by time must end to include every batch from before `moment`. That is later if the clock was set back.
CREATE OR REPLACE FUNCTION batch_scan_end(moment timestamptz) RETURNS timestamptz LANGUAGE sql STRICT SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN newest > clock_timestamp() THEN greatest(newest, moment) ELSE moment END
      FROM (SELECT max(written_at) FROM outbox_window) AS w (newest)
$$;

-- The positions after `after` and up to `last` whose events are recorded as delivered.
CREATE OR REPLACE FUNCTION delivered_positions(after bigint, last bigint) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT position FROM outbox_status WHERE position > after AND position <= last AND state = 'DELIVERY_RECORDED' $$;

-- Deletes the queue and delivery rows in a range of positions whose events are gone, and releases the events parked behind
-- them. Returns the positions of those that were unresolved.
CREATE OR REPLACE FUNCTION remove_orphans(first bigint, last bigint) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    orphans bigint[] := ARRAY(
        SELECT position FROM (
            SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane) WHERE w.position BETWEEN first AND last
             UNION SELECT position FROM outbox_parked WHERE position BETWEEN greatest(first, 1) AND last
             UNION SELECT position FROM outbox_delivery WHERE position BETWEEN first AND last) AS known
         WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = known.position));
    keys       text[];
    unresolved bigint[];
BEGIN
    IF orphans = '{}' THEN
        RETURN orphans;
    END IF;

    -- Invalidate the relays' earlier fetches, which may include these events (L6).
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1;
    WITH pending AS (
        DELETE FROM outbox_waiting w
         WHERE w.lane = ANY (ARRAY(SELECT lane FROM outbox_lane)) AND w.position BETWEEN first AND last
           AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = w.position)
        RETURNING w.position
    ), parked AS (
        DELETE FROM outbox_parked WHERE position = ANY (orphans) RETURNING position, partition_key_text
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position = ANY (orphans) RETURNING position, state
    )
    SELECT ARRAY(SELECT DISTINCT partition_key_text FROM parked),
           ARRAY(TABLE pending UNION SELECT position FROM parked
                 UNION SELECT position FROM deliveries WHERE state IN ('EXHAUSTED', 'HOLD', 'LEGACY_RECORDED_UNVERIFIED') ORDER BY 1)
      INTO keys, unresolved;

    PERFORM release_scope(key) FROM unnest(keys) AS key WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
    RETURN unresolved;
END $$;

-- Writes an audit entry for unresolved events that were deleted, and lists the first 100.
CREATE OR REPLACE FUNCTION audit_deleted_events(positions bigint[], event_ids text[]) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'delete_unresolved_events', CASE cardinality(event_ids) WHEN 1 THEN event_ids[1] ELSE 'outbox' END,
           json_build_object('events', cardinality(positions), 'positions', positions[:100], 'eventIds', event_ids)
     WHERE positions <> '{}'
$$;

-- An event that is deleted by hand would otherwise stay in the backlog and block its aggregate, with no id to list or
-- skip it by. Retention and erasure leave no such rows, so for them this only reads.
CREATE OR REPLACE FUNCTION forget_deleted_events() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    unresolved bigint[];
    event_ids  text[];
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        -- All positions, up to the largest bigint.
        unresolved := remove_orphans(1, 9223372036854775807);
    ELSE
        -- `contracts retire` still needs to know when each version was last used.
        INSERT INTO outbox_contract_use (contract_id, payload_version, used_at)
        SELECT contract_id, payload_version, max(created_at) FROM deleted GROUP BY contract_id, payload_version;
        SELECT remove_orphans(min(position), max(position)) INTO unresolved FROM deleted HAVING count(*) > 0;
        IF unresolved <> '{}' THEN
            event_ids := ARRAY(SELECT event_id FROM deleted WHERE position = ANY (unresolved[:100]) ORDER BY position);
        END IF;
    END IF;

    PERFORM audit_deleted_events(unresolved, event_ids);
    RETURN NULL;
END $$;

-- Creating a trigger blocks appends, so it happens only once, after the rows that earlier deletions left are removed.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'forget_deleted_events') THEN
        PERFORM audit_deleted_events(remove_orphans(1, 9223372036854775807), NULL);
        CREATE TRIGGER forget_deleted_events AFTER DELETE ON outbox_event REFERENCING OLD TABLE AS deleted
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
        CREATE OR REPLACE TRIGGER forget_truncated_events AFTER TRUNCATE ON outbox_event
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
    END IF;
END $$;
-- Current definitions of the functions that adopt a polled table through a view. A `plan` is the
-- JSON form of `application_core::adopt::Plan`. A view can run any code, so no function that reads
-- one has our owner's privileges. Those that join whole tables forbid nested loops, because the
-- working tables have no statistics yet.
--
-- `position >> 16 & 7` is the partition of `outbox_waiting` that holds a position; see
-- `truncate_drained` in R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- A subquery for the view's rows, with their identity and hash.
CREATE OR REPLACE FUNCTION polled_view(plan jsonb) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format('(SELECT v.%1$I AS row_key, v.%1$I::text COLLATE "C" AS row_id, v.status::text, v.sort_key, '
                  'sha256(convert_to(ROW(v.*)::text, ''UTF8'')) AS row_sha256, v.*::%2$s AS whole FROM %2$s v)',
                  plan #>> '{mapping,view,rowColumn}', (plan #>> '{mapping,view,name}')::regclass)
$$;

-- The type of a column, or null if there is no such column.
CREATE OR REPLACE FUNCTION column_type(relation text, name text) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format_type(atttypid, -1) FROM pg_attribute WHERE attrelid = to_regclass(relation) AND attname = name AND attnum > 0
$$;

-- Reasons why the view's rows cannot be imported without a guess. It reads every row.
CREATE OR REPLACE FUNCTION polled_obstacles(plan jsonb) RETURNS SETOF text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    view    jsonb := plan #> '{mapping,view}';
    route   jsonb := plan #> '{mapping,route}';
    id_type text := column_type(plan ->> 'table', view ->> 'tableColumn');
BEGIN
    IF (column_type(view ->> 'name', view ->> 'rowColumn') = id_type) IS NOT TRUE THEN
        RETURN NEXT format('view %s must have a column %I with the value and type of column %I of %s',
                           view ->> 'name', view ->> 'rowColumn', view ->> 'tableColumn', plan ->> 'table');
        RETURN;
    ELSIF NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = (plan ->> 'table')::regclass), 'CREATE') THEN
        RETURN NEXT format('the database user needs CREATE on the schema of %s, for the trigger''s function', plan ->> 'table');
    END IF;

    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows with the unknown status %%s; map them to PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT',
                      $1, count(*), coalesce(to_json(left(status, 64))::text, 'null'))
          FROM %1$s v WHERE (status IN ('PENDING', 'FAILED', 'DEAD', 'PUBLISHED', 'IN_FLIGHT')) IS NOT TRUE GROUP BY status LIMIT 5
    $query$, polled_view(plan)) USING view ->> 'name';

    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows for the topic %%s, which is not in the plan; add it with `adopt plan --topic`, or change the view',
                      $1, sum(count), coalesce(to_json(left(topic, 249))::text, 'null'))
          FROM (SELECT CASE WHEN value ~ ('^(?:' || $2 || ')$') THEN regexp_replace(value, $2, $3) ELSE value END AS topic, count
                  FROM (SELECT (whole).%2$I::text AS value, count(*) FROM %1$s v GROUP BY 1) AS seen) AS routed
         WHERE ($4 ? topic) IS NOT TRUE GROUP BY topic LIMIT 5
    $query$, polled_view(plan), route #>> '{field,column}')
    USING view ->> 'name', route ->> 'pattern', route ->> 'replacement', plan #> '{mapping,topics}';

    RETURN QUERY EXECUTE format($query$
        SELECT format('each row of view %%s must be one row of %%s, which is not so for the id %%s', $1, $2, quote_nullable(v.row_id))
          FROM %1$s v LEFT JOIN %2$s t ON t.%3$I = v.row_key GROUP BY v.row_id HAVING count(t.%3$I) <> 1 LIMIT 1
    $query$, polled_view(plan), (plan ->> 'table')::regclass, view ->> 'tableColumn') USING view ->> 'name', plan ->> 'table';
END $$;

-- Appends one row in the state that its status maps to. None is sent yet: pending rows are parked until the switch.
CREATE OR REPLACE FUNCTION import_polled_row(mapping jsonb, row_id text, row_sha256 bytea, columns jsonb) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    status text := columns ->> 'status';
    -- A FAILED row is due at the switch. PUBLISHED only says that the poller's send returned.
    state  text := CASE status WHEN 'PENDING' THEN 'READY' WHEN 'FAILED' THEN 'READY' WHEN 'DEAD' THEN 'EXHAUSTED'
                               WHEN 'IN_FLIGHT' THEN 'HOLD' WHEN 'PUBLISHED' THEN 'LEGACY_RECORDED_UNVERIFIED' END;
    failed boolean := state IN ('EXHAUSTED', 'HOLD');
    id     text := columns ->> (mapping #>> '{id,column}');
    event  outbox_event;
    header json;
BEGIN
    IF state IS NULL THEN
        PERFORM refuse(format('its status %s is unknown', coalesce(to_json(left(status, 64))::text, 'null')));
    ELSIF append_row(mapping, columns) IS DISTINCT FROM id THEN
        PERFORM refuse('its id must be unique among all events, with 1 to 96 characters of A-Z a-z 0-9 . _ : -; '
                       'give the view another id, and the table''s as row_id');
    END IF;

    SELECT * INTO event FROM outbox_event WHERE event_id = id;
    DELETE FROM outbox_waiting WHERE part = event.position >> 16 & 7 AND lane = event.lane AND position = event.position;
    IF NOT FOUND THEN
        PERFORM refuse('the relay is not the publication authority');
    END IF;
    IF status <> 'PUBLISHED' THEN
        INSERT INTO outbox_parked (partition_key_text, position, blocks) VALUES (event.partition_key_text, event.position, true);
    END IF;

    IF state <> 'READY' THEN
        header := head(event.envelope_bytes);
        INSERT INTO outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination, tenant_scope, aggregate_id)
        VALUES (event.position, state, CASE WHEN failed THEN 'INDETERMINATE' END, CASE WHEN failed THEN 'UNKNOWN_PROVIDER_FAILURE' END,
                CASE WHEN failed THEN format('the poller left this row %s; it may or may not have reached Kafka', status) END,
                event.contract_id, header ->> 'logicalDestination', 'system', header #>> '{aggregate,id}');
    END IF;
    INSERT INTO outbox_polled_row VALUES (row_id, event.position, status, row_sha256, event.envelope_sha256);
END $$;

-- Forgets imported rows. Unless their import has been switched to, their events are deleted too.
CREATE OR REPLACE FUNCTION drop_polled_rows(row_ids text[]) RETURNS bigint LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = on SET enable_seqscan = off
AS $$
    WITH dropped AS (
        DELETE FROM outbox_polled_row WHERE row_id = ANY (row_ids) RETURNING position
    ), undone AS (
        SELECT ARRAY(TABLE dropped) AS positions
         WHERE EXISTS (SELECT FROM cutover WHERE state IN ('RUNNING', 'ABORTING') AND NOT committed)
    ), parked AS (
        DELETE FROM outbox_parked USING undone WHERE position = ANY (positions)
    ), pending AS (
        -- Only if an operator requeued one during the import.
        DELETE FROM outbox_waiting w USING outbox_event_lane e, undone
         WHERE e.position = ANY (positions) AND (w.lane, w.position) = (e.lane, e.position)
    ), placements AS (
        DELETE FROM outbox_placement USING undone WHERE position = ANY (positions)
    ), deliveries AS (
        DELETE FROM outbox_delivery USING undone WHERE position = ANY (positions)
    ), events AS (
        DELETE FROM outbox_event USING undone WHERE position = ANY (positions)
    )
    SELECT count(*) FROM dropped
$$;

-- Lists the rows that a pass must import and returns their number. The history pass takes the PUBLISHED rows, while the
-- poller runs. The final pass takes every row that is neither imported nor queued by the trigger, after dropping the
-- imported rows that have changed or gone since.
CREATE OR REPLACE FUNCTION plan_polled_rows(plan jsonb, history boolean) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    planned bigint;
BEGIN
    IF NOT history THEN
        EXECUTE format($query$
            SELECT count(drop_polled_rows(row_ids)) FROM (
                SELECT array_agg(row_id) AS row_ids FROM (
                    SELECT row_id, row_number() OVER () / 5000 AS batch FROM outbox_polled_row i
                     -- OFFSET 0 computes the hashes first, so that the join does not hold and spill whole rows.
                     WHERE NOT EXISTS (SELECT FROM (SELECT row_id, row_sha256 FROM %s v OFFSET 0) v
                                        WHERE v.row_id = i.row_id AND v.row_sha256 = i.row_sha256)) AS stale
                 GROUP BY batch) AS batches
        $query$, polled_view(plan));
    END IF;

    DELETE FROM outbox_polled_plan;
    EXECUTE format($query$
        INSERT INTO outbox_polled_plan
        SELECT row_number() OVER (ORDER BY sort_key, row_key), row_id FROM %s v
         WHERE (NOT $1 OR status = 'PUBLISHED')
           AND NOT EXISTS (SELECT FROM outbox_polled_row i WHERE i.row_id = v.row_id)
           AND NOT EXISTS (SELECT FROM outbox_adopted_row q WHERE q.adoption = $2 AND q.row_id = v.row_id COLLATE "default")
    $query$, polled_view(plan)) USING history, plan ->> 'table';
    GET DIAGNOSTICS planned = ROW_COUNT;
    RETURN planned;
END $$;

-- Imports the planned rows from `first` to `last`. Repeating it changes nothing.
CREATE OR REPLACE FUNCTION import_polled_rows(plan jsonb, history boolean, first bigint, last bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    mapping jsonb := plan -> 'mapping';
    source  record;
    row_id  text;
    failure text;
    code    text;
    names   text[];
    texts   text;
BEGIN
    -- What `row_columns` returns, with its settings. Calling it would plan a statement for every row.
    SELECT array_agg(attname), string_agg(format('CASE num_nulls((whole).%1$I) WHEN 0 THEN concat((whole).%1$I) END', attname), ',')
      INTO names, texts
      FROM pg_attribute WHERE attrelid = (mapping #>> '{view,name}')::regclass AND attnum > 0 AND NOT attisdropped;

    FOR source IN EXECUTE format($query$
        SELECT p.row_id, v.row_sha256, jsonb_object($4, ARRAY[%s]) AS columns FROM outbox_polled_plan p
         CROSS JOIN LATERAL (SELECT * FROM %s v WHERE v.row_key = p.row_id::%s OFFSET 0) AS v
         WHERE p.number BETWEEN $2 AND $3 AND (NOT $1 OR v.status = 'PUBLISHED')
           AND NOT EXISTS (SELECT FROM outbox_polled_row i WHERE i.row_id = p.row_id OFFSET 0)
         ORDER BY p.number
    $query$, texts, polled_view(plan), column_type(mapping #>> '{view,name}', mapping #>> '{view,rowColumn}'))
    USING history, first, last, names LOOP
        row_id := source.row_id;
        PERFORM import_polled_row(mapping, source.row_id, source.row_sha256, source.columns);
        row_id := NULL;
    END LOOP;
EXCEPTION WHEN SQLSTATE 'CS001' OR data_exception OR program_limit_exceeded THEN
    GET STACKED DIAGNOSTICS failure = PG_EXCEPTION_DETAIL, code = RETURNED_SQLSTATE;

    -- The server's own messages may quote a value.
    RAISE EXCEPTION '% of view % cannot be imported', coalesce('row ' || quote_literal(left(row_id, 256)), 'a row'), mapping #>> '{view,name}'
        USING ERRCODE = 'CS001', DETAIL = CASE code WHEN 'CS001' THEN failure
                                          ELSE format('a column cannot be converted (SQLSTATE %s)', code) END;
END $$;

-- Takes a new row from a polled table's trigger. `columns` is null, and `code` may be an SQLSTATE, if the view did not
-- return it. While the import runs, the row is queued under its id, which keeps it out of the import.
CREATE OR REPLACE FUNCTION capture_polled_row(adopted text, row_id text, key text, columns jsonb, code text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    problem text := CASE
        WHEN columns IS NULL THEN format('the view %s; fix it, insert the row again and discard this one',
                                         coalesce('failed with SQLSTATE ' || code, 'does not contain the row'))
        WHEN columns ->> 'status' IS DISTINCT FROM 'PENDING'
            THEN format('it was inserted with the status %s, not PENDING; retry it to publish it, or discard it',
                        coalesce(to_json(left(columns ->> 'status', 64))::text, 'null')) END;
BEGIN
    IF problem IS NULL AND current_setting('transaction_isolation') = 'read committed' THEN
        IF EXISTS (SELECT FROM outbox_adoption WHERE name = adopted AND state = 'ACTIVE' AND capture_mode = 'inline') THEN
            PERFORM capture(adopted, key, columns);
            RETURN;
        END IF;
    END IF;
    INSERT INTO outbox_adopted_row (adoption, state, key_hash, row_id, reason, columns)
    VALUES (adopted, CASE WHEN problem IS NULL THEN 'WAITING' ELSE 'QUARANTINED' END, sha256(convert_to(key, 'UTF8')),
            coalesce(row_id, 'null'), problem, coalesce(columns, '{}'));
END $$;

-- Rejects the poller's updates and, until the switch, all deletes. A transaction may still change a row that it inserted.
CREATE OR REPLACE FUNCTION fence_poller() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    own   bigint := pg_current_xact_id()::text::bigint;
    ahead bigint := (old.xmin::text::bigint - own) & 4294967295;
BEGIN
    IF TG_OP = 'DELETE' AND NOT EXISTS (SELECT FROM outbox_adoption WHERE name = TG_ARGV[1] AND state = 'HOLDING') THEN
        RETURN old;
    END IF;
    -- A visible row of a transaction in progress is this transaction's, or one of its savepoints'.
    IF ahead < 2147483648 THEN
        IF pg_xact_status((own + ahead)::text::xid8) = 'in progress' THEN
            RETURN CASE TG_OP WHEN 'DELETE' THEN old ELSE new END;
        END IF;
    END IF;
    RAISE EXCEPTION '% on % is not allowed: Countersign publishes this table', TG_OP, TG_ARGV[1]
        USING ERRCODE = 'restrict_violation', HINT = 'Stop the poller. See the guide "Migrating from a poller".';
END $$;

-- The name of the function of a polled table's trigger.
CREATE OR REPLACE FUNCTION polled_trigger_function(adopted text) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format('%s.countersign_adopt_%s', relnamespace::regnamespace, left(encode(sha256(convert_to(adopted, 'UTF8')), 'hex'), 12))
      FROM pg_class WHERE oid = to_regclass(adopted)
$$;

-- Waits for the table's writers and for a poller's row locks, then installs or repairs the fence and the trigger. The
-- trigger's function belongs to the caller, who owns the table, and reads each new row from the view at commit.
CREATE OR REPLACE FUNCTION install_polled_capture(plan jsonb) RETURNS pg_lsn LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    adopted  text := plan ->> 'table';
    view     jsonb := plan #> '{mapping,view}';
    function text := polled_trigger_function(adopted);
BEGIN
    EXECUTE format('LOCK TABLE %s IN EXCLUSIVE MODE', adopted::regclass);
    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER '
                   'SET search_path = pg_catalog, pg_temp AS %L', function, format($body$
DECLARE
    countersign_columns jsonb;
    countersign_code    text;
    countersign_id      text;
BEGIN
    BEGIN
        countersign_id := new.%4$I::text;
        SELECT countersign.row_columns(v.*) INTO countersign_columns FROM %1$s v WHERE v.%2$I = new.%4$I;
        IF NOT FOUND AND NOT EXISTS (SELECT FROM %3$s t WHERE t.%4$I = new.%4$I) THEN
            -- The transaction deleted its row again, so a poller would never have seen it.
            RETURN NULL;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        countersign_code := SQLSTATE;
    END;
    PERFORM countersign.capture_polled_row(TG_ARGV[0], countersign_id, countersign_columns ->> %5$L, countersign_columns, countersign_code);
    RETURN NULL;
END$body$, (view ->> 'name')::regclass, view ->> 'rowColumn', adopted::regclass, view ->> 'tableColumn', plan #>> '{mapping,key,column}'));

    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', function);
    EXECUTE format('CREATE OR REPLACE TRIGGER countersign_fence BEFORE UPDATE OR DELETE ON %s '
                   'FOR EACH ROW EXECUTE FUNCTION fence_poller(''fence'', %L)', adopted::regclass, adopted);

    IF NOT EXISTS (SELECT FROM adoption_triggers(adopted) WHERE relation = adopted::regclass AND NOT inherited) THEN
        PERFORM remove_capture(adopted);
        EXECUTE format('CREATE CONSTRAINT TRIGGER countersign_adopt AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L)', adopted::regclass, function, adopted);
    END IF;
    RETURN install_capture(adopted, NULL);
END $$;

-- Removes the trigger and its function, and the fence unless the rows' statuses are out of date.
CREATE OR REPLACE FUNCTION remove_polled_capture(adopted text, keep_fence boolean) RETURNS pg_lsn
    LANGUAGE plpgsql SET search_path FROM CURRENT SET client_min_messages = warning
AS $$
DECLARE
    barrier pg_lsn := remove_capture(adopted);
BEGIN
    IF to_regprocedure(polled_trigger_function(adopted) || '()') IS NOT NULL THEN
        EXECUTE format('DROP FUNCTION %s', polled_trigger_function(adopted));
    END IF;
    IF NOT keep_fence AND to_regclass(adopted) IS NOT NULL THEN
        EXECUTE format('DROP TRIGGER IF EXISTS countersign_fence ON %s', adopted::regclass);
    END IF;
    RETURN barrier;
END $$;

-- Checks the imported events against their stored hashes, lets maintenance release the pending ones ahead of all later
-- rows, and audits each row whose outcome is unknown.
CREATE OR REPLACE FUNCTION release_polled_rows(adopted text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    missing text := (SELECT min(i.row_id) FROM outbox_polled_row i LEFT JOIN outbox_event e USING (position)
                      WHERE e.envelope_sha256 IS DISTINCT FROM i.envelope_sha256);
BEGIN
    IF missing IS NOT NULL THEN
        RAISE EXCEPTION 'the event of row % was changed or deleted during the import', quote_literal(missing) USING ERRCODE = 'CS001';
    END IF;
    INSERT INTO outbox_release (partition_key_text, destination, done_to)
    SELECT DISTINCT e.partition_key_text, c.destination, 0
      FROM outbox_polled_row i JOIN outbox_event e USING (position) JOIN outbox_contract c USING (contract_id, payload_version)
     WHERE i.status IN ('PENDING', 'FAILED')
        ON CONFLICT (partition_key_text) DO UPDATE SET done_to = 0;
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'hold_in_flight_row', e.event_id, json_build_object('table', adopted, 'certainty', 'INDETERMINATE')
      FROM outbox_polled_row i JOIN outbox_event e USING (position) WHERE i.status = 'IN_FLIGHT' ORDER BY position;
END $$;

-- Compares every row of the view with what was imported, in one snapshot, and activates the adoption. Returns the number
-- of rows by status. Inserts continue meanwhile: a new row and its place in the queue commit together.
CREATE OR REPLACE FUNCTION switch_polled_table(plan jsonb) RETURNS jsonb LANGUAGE plpgsql SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    adopted  text := plan ->> 'table';
    compared record;
BEGIN
    IF (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the import', adopted USING ERRCODE = 'CS001';
    END IF;

    EXECUTE format($query$
        SELECT count(v.row_id) AS in_view, count(i.row_id) AS imported,
               min(coalesce(v.row_id, i.row_id)) FILTER (WHERE v.row_sha256 IS DISTINCT FROM i.row_sha256) AS differs
          FROM (SELECT row_id, row_sha256 FROM %s v
                 WHERE NOT EXISTS (SELECT FROM outbox_adopted_row q WHERE q.adoption = $1 AND q.row_id = v.row_id COLLATE "default")) AS v
          FULL JOIN outbox_polled_row i ON i.row_id = v.row_id
    $query$, polled_view(plan)) INTO compared USING adopted;

    IF compared.differs IS NOT NULL OR compared.in_view <> compared.imported THEN
        RAISE EXCEPTION 'view % has % rows and % were imported; row % differs', plan #>> '{mapping,view,name}',
                        compared.in_view, compared.imported, quote_nullable(compared.differs)
            USING ERRCODE = 'CS001', DETAIL = 'the view must return the same values each time, and the table must not change '
                                              'behind the fence. Run `countersign cutover abort`, fix the cause and apply again';
    END IF;

    PERFORM release_polled_rows(adopted);
    UPDATE outbox_adoption SET state = 'ACTIVE' WHERE name = adopted;
    RETURN (SELECT coalesce(jsonb_object_agg(status, count), '{}') FROM (SELECT status, count(*) FROM outbox_polled_row GROUP BY 1) AS counted);
END $$;
-- Current definitions of the functions that consumers in any language deduplicate with.
SET LOCAL search_path = countersign, pg_temp;

-- Deletes up to `most` of a consumer's receipts that are older than `retention`, and returns how many. It never waits:
-- while another transaction purges, it deletes nothing.
CREATE OR REPLACE FUNCTION purge_receipts(consumer text, retention interval DEFAULT '60 days', most integer DEFAULT 10000)
    RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    cutoff timestamptz := clock_timestamp() - retention;
    purged bigint;
    newest timestamptz;
BEGIN
    IF retention < '31 days' THEN
        RAISE WARNING 'purging receipts after % can let an event be applied twice', retention
            USING HINT = 'An event can be sent again for 30 days. Pass the retention of the inbox, which is at least 31 days.';
    END IF;
    IF NOT pg_try_advisory_xact_lock('inbox_receipt'::regclass::oid::int, hashtext(consumer)) THEN
        RETURN 0;
    END IF;
    WITH gone AS (
        DELETE FROM inbox_receipt
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_receipt WHERE consumer_id = consumer AND received_at < cutoff
                                  ORDER BY received_at LIMIT most))
        RETURNING received_at
    )
    SELECT count(*), max(received_at) INTO purged, newest FROM gone;
    -- The hour allows for the difference between the producer's clock and this one.
    IF purged > 0 THEN
        INSERT INTO inbox_receipt_horizon AS h VALUES (consumer, newest + interval '1 hour')
            ON CONFLICT (consumer_id) DO UPDATE SET purged_before = greatest(h.purged_before, excluded.purged_before);
    END IF;
    RETURN purged;
END $$;

-- Records an event in the caller's transaction. Returns true if the caller must apply it, and false for a duplicate. A
-- concurrent call for the same event waits until the first one's transaction ends. `content` is the record's value or
-- the request's body, and `written_at` the record's timestamp.
-- Errors: CS001, invalid arguments; CS020, the id was received with other content; CS021, too old to tell.
CREATE OR REPLACE FUNCTION receive(
    consumer text, event_id text, content bytea, tenant_id text DEFAULT NULL, written_at timestamptz DEFAULT NULL,
    retention interval DEFAULT '60 days'
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    digest bytea := sha256(coalesce(content, ''));
    scope  text := coalesce(tenant_id, '');
    known  bytea;
    wrong  text := concat_ws(E'\n',
        CASE WHEN octet_length(consumer) BETWEEN 1 AND 128 IS NOT TRUE THEN 'consumer: must be 1 to 128 bytes' END,
        CASE WHEN octet_length(event_id) BETWEEN 1 AND 512 IS NOT TRUE THEN 'event_id: must be 1 to 512 bytes' END,
        CASE WHEN octet_length(scope) > 96 THEN 'tenant_id: must be at most 96 bytes' END,
        CASE WHEN retention >= '31 days' IS NOT TRUE
             THEN 'retention: must be at least 31 days, because an event can be sent again for 30' END);
BEGIN
    IF wrong <> '' THEN
        RAISE EXCEPTION 'cannot record the event in the inbox' USING ERRCODE = 'CS001', DETAIL = wrong;
    END IF;
    -- It repeats only if the receipt is purged between the two statements.
    LOOP
        INSERT INTO inbox_receipt VALUES (consumer, scope, event_id, digest) ON CONFLICT DO NOTHING;
        EXIT WHEN FOUND;
        SELECT r.content_sha256 INTO known FROM inbox_receipt r
         WHERE r.consumer_id = consumer AND r.tenant_scope = scope AND r.event_id = event_id;
        IF known = digest THEN
            RETURN false;
        ELSIF FOUND THEN
            RAISE EXCEPTION 'the event id was already received with different content' USING ERRCODE = 'CS020',
                HINT = 'Two events share an id, or the bytes were changed on the way. Set this one aside and check its producer.';
        END IF;
    END LOOP;
    IF written_at < (SELECT purged_before FROM inbox_receipt_horizon WHERE consumer_id = consumer) THEN
        RAISE EXCEPTION 'the event is older than the inbox remembers, and may already have been applied' USING ERRCODE = 'CS021',
            HINT = 'Check whether its effect exists. To apply it anyway, omit its timestamp.';
    END IF;
    -- About one event in 64 purges, so receipts go faster than they come. At a stricter isolation level, concurrent
    -- purges could fail the caller's transaction.
    IF random() < 1 / 64.0 AND current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM purge_receipts(consumer, retention, 256);
    END IF;
    RETURN true;
END $$;

-- The first 1,000 consumers that have receipts but no subscription, each with its latest receipt. They are found by skipping
-- through the index. A webhook's receiver that shares its subscription's name is monitored as that subscription.
CREATE OR REPLACE FUNCTION receive_only_consumers() RETURNS TABLE (consumer_id text, event_id text, received_at timestamptz)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH RECURSIVE consumer (name) AS (
        SELECT min(consumer_id) FROM inbox_receipt
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_receipt WHERE consumer_id > name) FROM consumer WHERE name IS NOT NULL
    )
    SELECT latest.*
      FROM (SELECT name FROM consumer WHERE name NOT IN (SELECT consumer_id FROM inbox_subscription) LIMIT 1000) AS listed
     CROSS JOIN LATERAL (
            -- This range and order fit only the index by age.
            SELECT consumer_id, event_id, received_at FROM inbox_receipt WHERE consumer_id >= name AND consumer_id <= name
             ORDER BY consumer_id DESC, received_at DESC LIMIT 1) AS latest
     ORDER BY 1
$$;
-- The evidence that reconciliation reads, and the verdicts that it draws from it. The verdict functions are STABLE, so
-- each sees one snapshot: an event that moves from one table to another is never absent from both.
SET LOCAL search_path = countersign, pg_temp;

-- Delivery history. Reconciliation and verification read it only through this view.
CREATE OR REPLACE VIEW outbox_acknowledged_batch AS
SELECT w.window_id AS batch_id, w.lane, w.first_position, w.last_position, w.written_at AS acknowledged_at,
       coalesce((SELECT o.written_at FROM outbox_window o WHERE o.window_id = w.window_id AND o.phase = 'OPENED'),
                w.written_at) AS sent_at,
       numbers(w.positions) AS positions, numbers(w.offsets) AS offsets,
       coalesce(w.tick, (extract(epoch FROM w.written_at) * 1000000)::bigint) AS acknowledged_tick,
       coalesce((SELECT coalesce(o.tick, (extract(epoch FROM o.written_at) * 1000000)::bigint) FROM outbox_window o
                  WHERE o.window_id = w.window_id AND o.phase = 'OPENED'), 0) AS sent_tick
  FROM outbox_window w WHERE w.phase = 'SETTLED';

CREATE OR REPLACE FUNCTION positions_except(positions bigint[], others bigint[]) RETURNS bigint[] LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT ARRAY(SELECT unnest(positions) EXCEPT SELECT unnest(others) ORDER BY 1) $$;

-- The acknowledgements of events. Without `thorough` it reads one batch per event, which has the first acknowledgement
-- of an event that was sent in order. With it, it returns all of them.
CREATE OR REPLACE FUNCTION acknowledgements(wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, partition integer, record_offset bigint, sent_tick bigint, acknowledged_tick bigint,
                   acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH placed AS MATERIALIZED (
        SELECT DISTINCT e.position, lanes.lane
          FROM outbox_event e LEFT JOIN outbox_placement p USING (position), LATERAL (VALUES (e.lane), (p.lane)) AS lanes (lane)
         WHERE e.position = ANY (wanted) AND lanes.lane IS NOT NULL
    ), batch AS MATERIALIZED (
        SELECT (SELECT b.batch_id FROM outbox_acknowledged_batch b
                 WHERE b.lane = p.lane AND b.last_position >= p.position ORDER BY b.last_position LIMIT 1) AS batch_id
          FROM placed p WHERE NOT thorough
         UNION
        SELECT id FROM (SELECT lane, array_agg(position) AS positions FROM placed WHERE thorough GROUP BY lane) AS l,
                       batches_around(l.lane, 'SETTLED', l.positions) AS id
    )
    SELECT sent.position, l.partition, nullif(sent.record_offset, -1), b.sent_tick, b.acknowledged_tick, b.acknowledged_at
      FROM batch CROSS JOIN LATERAL (SELECT * FROM outbox_acknowledged_batch b WHERE b.batch_id = batch.batch_id OFFSET 0) AS b
      JOIN outbox_lane l USING (lane)
     CROSS JOIN LATERAL unnest(b.positions, b.offsets) AS sent (position, record_offset)
     -- The double negation keeps the set in a hash table.
     WHERE (sent.position NOT IN (SELECT unnest(wanted))) IS FALSE
$$;

-- Those of the events that still exist and that no operator has resolved. `pending` means queued, parked or failed.
-- `external` means that a connector or another authority publishes the event, which has its own proof.
CREATE OR REPLACE FUNCTION unresolved_events(wanted bigint[])
    RETURNS TABLE ("position" bigint, pending boolean, external boolean, generation bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT e.position,
           coalesce(d.state <> 'READY', false)
           OR EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position OFFSET 0)
           OR EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position OFFSET 0),
           e.lane IS NULL, coalesce(d.delivery_generation, 1)
      FROM outbox_event_lane e LEFT JOIN outbox_delivery d ON d.position = e.position
     WHERE e.position = ANY (wanted) AND coalesce(d.state IN ('READY', 'EXHAUSTED', 'HOLD'), true)
$$;

-- Sorts out the events that are neither acknowledged nor resolved.
CREATE OR REPLACE FUNCTION judge_publication(wanted bigint[], OUT in_transit bigint[], OUT missing bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(position) FILTER (WHERE pending), '{}'), array_agg(position) FILTER (WHERE NOT pending)
      INTO in_transit, missing FROM unresolved_events(wanted) WHERE NOT external;
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, false)));
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, true)));
END $$;

-- An envelope's tenant, or an empty string. It parses no JSON and accepts a corrupt envelope.
CREATE OR REPLACE FUNCTION envelope_tenant(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(split_part(encode(substring(envelope FOR position(',"contentType":'::bytea IN substring(envelope FOR 3000))),
                                        'escape') COLLATE "C", '","tenantId":"', 2), '"', 1);

-- Those of the events that exist and that the consumer has not applied, skipped or dead-lettered.
CREATE OR REPLACE FUNCTION unconsumed_events(consumer text, wanted bigint[]) RETURNS bigint[]
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (wanted) AND CASE
               WHEN EXISTS (SELECT FROM inbox_consumption c
                             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                                 = (consumer, 0, 'system', e.event_id) OFFSET 0) THEN false
               WHEN EXISTS (SELECT FROM inbox_consumption c
                             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                                 = (consumer, 0, envelope_tenant(e.envelope_bytes), e.event_id) OFFSET 0) THEN false
               ELSE NOT EXISTS (SELECT FROM inbox_dead_letter d
                                 WHERE (d.position, d.consumer_id, d.effect_generation) = (e.position, consumer, 0) OFFSET 0) END)
$$;

-- Events sent to a replaced incarnation that a consumer of the topic has neither applied nor stored. `OFFSET 0` keeps
-- each inbox lookup on its whole primary key, whatever the statistics say.
CREATE OR REPLACE VIEW inbox_missed_event AS
SELECT DISTINCT s.consumer_id, s.topic, e.position, e.event_id, e.contract_id
  FROM outbox_acknowledgement a
  JOIN inbox_subscription s ON s.topic = a.topic
  JOIN outbox_event e ON e.position = a.position
 WHERE a.replaced
   AND (a.topic_id = s.start_topic_id AND a.record_offset < s.start_offsets[a.partition + 1]) IS NOT TRUE
   AND NOT EXISTS (SELECT FROM inbox_consumption c
                    WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                        = (s.consumer_id, 0, 'system', e.event_id) OFFSET 0)
   AND NOT EXISTS (SELECT FROM inbox_consumption c
                    WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                        = (s.consumer_id, 0, envelope_tenant(e.envelope_bytes), e.event_id) OFFSET 0)
   AND (s.consumer_id, e.event_id) NOT IN (SELECT h.consumer_id, h.event_id COLLATE "C" FROM inbox_hold h WHERE h.event_id IS NOT NULL);

-- Those of the events that the consumer has stored.
CREATE OR REPLACE FUNCTION stored_events(consumer text, wanted bigint[]) RETURNS bigint[]
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (wanted)
           AND (e.event_id NOT IN (SELECT h.event_id COLLATE "C" FROM inbox_hold h
                                    WHERE h.consumer_id = consumer AND h.effect_generation = 0 AND h.event_id IS NOT NULL)) IS FALSE)
$$;

-- Whether a record has an envelope's content. A record's fingerprint is its envelope's hash or, in a format that sends no
-- envelope, its sequence and time. A null fingerprint matches any envelope.
CREATE OR REPLACE FUNCTION matches_fingerprint(envelope bytea, envelope_sha256 bytea, fingerprint text) RETURNS boolean
    LANGUAGE plpgsql IMMUTABLE SET search_path FROM CURRENT
AS $$
DECLARE
    header json;
BEGIN
    IF (fingerprint = encode(envelope_sha256, 'hex')) IS NOT FALSE THEN
        RETURN true;
    END IF;
    header := head(envelope);
    RETURN fingerprint = concat(header #>> '{aggregate,sequence}', ' ', header ->> 'occurredAt');
END $$;

-- Whether a record's event exists or was erased. A restore can undo the move of a scheduled event that was sent, and can also
-- revive an event whose id was scheduled again, so a scheduled event must have the record's content. An appended event needs
-- only its id, because an application that repeats a lost transaction gets another position and time.
DROP FUNCTION IF EXISTS is_known_event(text);
CREATE OR REPLACE FUNCTION explains_record(id text, fingerprint text) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT EXISTS (SELECT FROM countersign.outbox_event e WHERE e.event_id = id COLLATE "C"
                      AND (e.aggregate_event_index <> 1 << 30 OR countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint)))
        OR EXISTS (SELECT FROM countersign.outbox_erased_event e WHERE e.event_id = id COLLATE "C")
        OR EXISTS (SELECT FROM countersign.outbox_scheduled e WHERE e.event_id = id COLLATE "C"
                      AND countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint))
$$;

-- The events of a finished report that have no verdict.
CREATE OR REPLACE FUNCTION unknown_events(v outbox_verification) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT greatest(v.events - v.found - v.missing - v.different - v.expired - v.compacted - v.other_topic, 0) $$;

-- Whether a later verification of the same topic covered an event and did not miss it, as after a mirror has caught up.
-- A report does not list the events that are unknown, have expired or went to an earlier topic, so one that has any proves nothing.
CREATE OR REPLACE FUNCTION is_verified_later(d outbox_discrepancy) RETURNS boolean LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (
        SELECT FROM outbox_verification v, outbox_event e
         WHERE (v.state, v.destination, v.topic) = ('DONE', d.destination, d.topic) AND v.requested_tick > d.found_tick
           AND v.expired = 0 AND v.other_topic = 0 AND unknown_events(v) = 0
           AND e.position = d.position AND e.position <= v.last_position AND (e.created_at >= v.since) IS NOT FALSE
           AND NOT EXISTS (SELECT FROM outbox_verification_item i WHERE (i.report_id, i.position) = (v.report_id, d.position)))
$$;

-- Whether a subscription's or filter's topic is this incarnation. An id that a broker does not report matches any.
CREATE OR REPLACE FUNCTION is_incarnation(t outbox_topic, topic text, cluster_id text, topic_id text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT t.topic = $2 AND (t.cluster_id = $3) IS NOT FALSE AND (t.topic_id = $4) IS NOT FALSE $$;

-- Whether a lag was measured well after an acknowledgement. A time in the future is from before the clock was set back.
CREATE OR REPLACE FUNCTION is_measured_after(measured timestamptz, acknowledged timestamptz) RETURNS boolean LANGUAGE sql STABLE
    RETURN measured < statement_timestamp() + interval '1 minute'
       AND measured > CASE WHEN acknowledged > statement_timestamp() + interval '1 minute'
                           THEN statement_timestamp() - interval '3 seconds' ELSE acknowledged + interval '5 seconds' END;

-- Those of the events that compaction cannot have deleted, because each is the last of its record key and no tombstone.
-- Record keys have no index, so an event with more than 50,000 successors is never among them.
CREATE OR REPLACE FUNCTION last_events_of_keys(wanted bigint[]) RETURNS SETOF bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT last.position
      FROM (SELECT max(e.position) AS position FROM outbox_event e
             WHERE e.position >= (SELECT min(one) FROM unnest(wanted) AS one WHERE one >= (SELECT max(position) - 50000 FROM outbox_event))
             GROUP BY coalesce(e.key_hash::text, e.partition_key_text)) AS last
     WHERE (last.position NOT IN (SELECT unnest(wanted))) IS FALSE
       AND NOT (SELECT c.tombstone FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version) WHERE e.position = last.position)
$$;

-- For each acknowledgement of the events: whether the consumer has read past it, and whether its filters included the
-- event there. A batch that was acknowledged between two sightings of different incarnations is judged in both.
CREATE OR REPLACE FUNCTION consumer_progress(name text, consumer text, wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, passed boolean, expected boolean, topic text, partition integer, record_offset bigint,
                   acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH reported AS MATERIALIZED (
        SELECT p.topic, max(p.reported_at) AS at FROM inbox_partition p WHERE p.consumer_id = consumer GROUP BY p.topic
    ), incarnation AS MATERIALIZED (
        SELECT t.incarnation, t.topic, t.first_seen_tick, t.last_seen_tick,
               lag(t.last_seen_tick) OVER (ORDER BY t.incarnation) AS earliest,
               lead(t.first_seen_tick) OVER (ORDER BY t.incarnation) AS replaced_tick,
               EXISTS (SELECT FROM inbox_subscription s
                        WHERE s.consumer_id = consumer AND s.moved_to IS NULL
                          AND is_incarnation(t, s.topic, s.cluster_id, s.topic_id))
               -- A consumer that has read only a later topic for a minute has left this one without finishing it.
               AND NOT EXISTS (SELECT FROM outbox_topic later JOIN reported newer USING (topic), reported older
                                WHERE later.destination = name AND later.incarnation > t.incarnation AND older.topic = t.topic
                                  AND newer.at > older.at + interval '1 minute') AS reading,
               EXISTS (SELECT FROM outbox_topic later, inbox_subscription s
                        WHERE later.destination = name AND later.incarnation > t.incarnation AND s.consumer_id = consumer
                          AND s.moved_to IS NULL AND is_incarnation(later, s.topic, s.cluster_id, s.topic_id)) AS left_behind
          FROM outbox_topic t WHERE t.destination = name
    ), own_filter AS MATERIALIZED (
        SELECT t.incarnation, f.number, f.contracts, f.from_offsets, f.until_offsets, f.first_seen_tick, f.last_seen_tick
          FROM outbox_topic t, inbox_filter f
         WHERE t.destination = name AND f.consumer_id = consumer AND is_incarnation(t, f.topic, f.cluster_id, f.topic_id)
    ), filter AS MATERIALIZED (
        SELECT incarnation, contracts, from_offsets, until_offsets FROM own_filter
         UNION ALL
        -- The filters that were current before an incarnation apply until the consumer first sees it, because its first
        -- records may be deleted by then.
        SELECT i.incarnation, f.contracts, '{}',
               (SELECT o.from_offsets FROM own_filter o WHERE o.incarnation = i.incarnation ORDER BY o.number LIMIT 1)
          FROM incarnation i JOIN own_filter f
            ON f.incarnation = (SELECT max(o.incarnation) FROM own_filter o WHERE o.incarnation < i.incarnation)
         WHERE f.until_offsets IS NULL
    )
    SELECT a.position,
           CASE WHEN i.incarnation IS NULL OR i.replaced_tick IS NULL AND a.acknowledged_tick > i.last_seen_tick THEN false
                WHEN NOT i.reading THEN i.left_behind
                -- Their next renewal shows whether the replicas that accept the event were still running.
                WHEN NOT accepted.by_all AND accepted.last_seen_tick < a.acknowledged_tick THEN false
                WHEN p.next_offset > a.record_offset THEN true
                -- The offset is unknown or may belong to the other incarnation: only a lag of zero shows that it is not ahead.
                WHEN a.record_offset IS NULL OR a.acknowledged_tick > i.last_seen_tick OR i.incarnation > 1 AND a.sent_tick < i.first_seen_tick
                THEN coalesce(p.next_offset >= p.end_offset AND is_measured_after(p.measured_at, a.acknowledged_at), false)
                ELSE false END,
           (accepted.by_all IS TRUE OR accepted.last_seen_tick IS NOT NULL)
           -- If the batch may be in the next incarnation, its offset says nothing here, and only the last filters can apply.
           AND (i.replaced_tick IS NULL OR a.acknowledged_tick <= i.last_seen_tick
                OR (SELECT bool_or(filter_accepts(f.contracts, e.contract_id)) FROM own_filter f
                     WHERE f.incarnation = i.incarnation AND (f.until_offsets IS NULL OR f.last_seen_tick > a.sent_tick)) IS NOT FALSE)
           -- A batch that may be in the previous incarnation is not owed to a consumer that began with this one.
           AND (a.sent_tick >= i.first_seen_tick OR i.incarnation = 1
                OR EXISTS (SELECT FROM own_filter f WHERE f.incarnation < i.incarnation)),
           i.topic, a.partition, a.record_offset, a.acknowledged_at
      FROM acknowledgements(wanted, thorough) AS a
     CROSS JOIN LATERAL (SELECT contract_id FROM outbox_event WHERE position = a.position OFFSET 0) AS e
      LEFT JOIN incarnation i ON (i.incarnation = 1 OR a.acknowledged_tick > i.earliest) AND (a.sent_tick < i.replaced_tick) IS NOT FALSE
     -- An event is owed if every filter at its offset accepts it, or an open one that was recorded before it was sent.
     CROSS JOIN LATERAL (
            SELECT (SELECT bool_and(filter_accepts(f.contracts, e.contract_id)) FROM filter f
                     WHERE f.incarnation = i.incarnation
                       AND filter_covers(f.from_offsets, f.until_offsets, a.partition, a.record_offset)) AS by_all,
                   (SELECT max(f.last_seen_tick) FROM own_filter f
                     WHERE f.incarnation = i.incarnation AND f.until_offsets IS NULL AND f.first_seen_tick < a.sent_tick
                       AND filter_accepts(f.contracts, e.contract_id)
                       AND filter_covers(f.from_offsets, NULL, a.partition, a.record_offset)) AS last_seen_tick OFFSET 0) AS accepted
      LEFT JOIN LATERAL (SELECT * FROM inbox_partition p
                          WHERE (p.consumer_id, p.topic, p.partition) = (consumer, i.topic, a.partition) OFFSET 0) AS p ON true
$$;

-- A verdict for each event that the consumer has not finished: IN_TRANSIT, MISSING or UNDECIDABLE. An event that was
-- filtered out, or published before the subscription's start, has none.
CREATE OR REPLACE FUNCTION judge_consumption(name text, consumer text, compacted boolean, wanted bigint[])
    RETURNS TABLE ("position" bigint, verdict text, topic text, partition integer, record_offset bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
DECLARE
    rest      bigint[] := unconsumed_events(consumer, wanted);
    waiting   bigint[];
    unknown   bigint[];
    forgotten timestamptz;
BEGIN
    IF rest = '{}' THEN
        RETURN;
    END IF;

    -- A connector reports no offsets, so its events have no evidence once it has confirmed them.
    WITH event AS MATERIALIZED (
        SELECT u.position, u.external, u.pending OR d.position IS NOT NULL OR u.external AND EXISTS (
                   SELECT FROM outbox_cdc_connector c JOIN outbox_cdc_pending p ON p.connector = c.id
                    WHERE c.epoch IS NOT NULL AND p.position = u.position OFFSET 0) AS pending
          FROM unresolved_events(rest) AS u
          LEFT JOIN LATERAL (SELECT * FROM outbox_discrepancy d WHERE d.position = u.position AND d.kind = 'NOT_PUBLISHED' LIMIT 1) AS d ON true
         WHERE d.acknowledged_at IS NULL
    )
    SELECT array_agg(position) FILTER (WHERE external AND NOT pending), array_agg(position) FILTER (WHERE pending),
           array_agg(position) FILTER (WHERE NOT external AND NOT pending)
      INTO unknown, waiting, rest FROM event;

    waiting := waiting || stored_events(consumer, rest || unknown);
    rest := positions_except(rest, waiting);
    unknown := positions_except(unknown, waiting);

    -- The cheap lookup settles the usual cases: a consumer that lags, and history from before its start.
    WITH progress AS MATERIALIZED (
        SELECT p.position, bool_and(p.passed) AS passed, bool_or(p.expected) AS expected
          FROM consumer_progress(name, consumer, rest, false) AS p GROUP BY p.position
    )
    SELECT waiting || ARRAY(SELECT position FROM progress WHERE NOT passed),
           positions_except(rest, ARRAY(SELECT position FROM progress WHERE NOT (passed AND expected)))
      INTO waiting, rest;

    RETURN QUERY SELECT unnest(waiting), 'IN_TRANSIT', NULL::text, NULL::integer, NULL::bigint
                  UNION ALL SELECT unnest(unknown), 'UNDECIDABLE', NULL, NULL, NULL;
    forgotten := (SELECT f.before FROM inbox_forgotten f WHERE f.consumer_id = consumer AND f.effect_generation = 0);

    RETURN QUERY
    SELECT DISTINCT ON (p.position) p.position,
           CASE WHEN NOT p.passed THEN 'IN_TRANSIT'
                WHEN compacted AND p.position NOT IN (SELECT last_events_of_keys(rest)) OR p.acknowledged_at <= forgotten
                  -- The `record` format need not carry the event id.
                  OR (SELECT e.wire_format = 'record' FROM outbox_event e WHERE e.position = p.position) THEN 'UNDECIDABLE'
                ELSE 'MISSING' END,
           p.topic COLLATE "default", p.partition, p.record_offset
      FROM consumer_progress(name, consumer, rest, true) AS p
     WHERE p.expected OR NOT p.passed
     ORDER BY p.position, p.passed, p.acknowledged_at DESC;
END $$;
-- The reconciliation job, which checks that every event reached its topic and its subscriptions.
-- Start at `reconcile`.
--
-- An account (`outbox_account`) is the progress of one check: of a subscription, or of the
-- destination's publication if `consumer_id` is empty. Events below its watermark, `checked_below`,
-- have been examined. Those that may still arrive are `in_transit`, and a missing one becomes a
-- discrepancy. A verification reads the topic itself and produces a report.
--
-- An incarnation is one lifetime of a topic, and a tick is a value of the logical clock. `OFFSET 0`
-- forces an index lookup per row.
SET LOCAL search_path = countersign, pg_temp;

-- The subscriptions that read, or have read, a topic of each destination.
CREATE OR REPLACE VIEW outbox_subscriber AS
SELECT DISTINCT t.destination, s.consumer_id
  FROM (SELECT destination, topic FROM outbox_topic UNION SELECT destination, topic COLLATE "C" FROM outbox_destination) AS t
  JOIN inbox_subscription s USING (topic);

-- Deletes the discrepancies of one page whose events have arrived, or were resolved or erased, and returns whether there
-- were any. An acknowledged one is deleted too, so that the table does not outgrow the outbox.
CREATE OR REPLACE FUNCTION clear_discrepancies(INOUT account outbox_account, most integer, OUT cleared boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The row comparison and the order rule out the primary key, which has the rows of all accounts in between.
    page     bigint[] := ARRAY(SELECT d.position FROM outbox_discrepancy d
                                WHERE d.destination = account.destination AND d.consumer_id <= account.consumer_id
                                  AND (d.consumer_id, d.position) > (account.consumer_id, account.rechecked_to) AND d.position > 0
                                ORDER BY d.consumer_id, d.position LIMIT most);
    arrived  bigint[];
BEGIN
    account.rechecked_to := coalesce(page[most], 0);
    cleared := false;
    IF page = '{}' THEN
        RETURN;
    ELSIF account.consumer_id <> '' THEN
        arrived := positions_except(page, ARRAY(SELECT position FROM unresolved_events(unconsumed_events(account.consumer_id, page))))
                || stored_events(account.consumer_id, page);
        DELETE FROM outbox_discrepancy d
         WHERE d.position = ANY (arrived) AND (d.destination, d.consumer_id) = (account.destination, account.consumer_id);
    ELSE
        -- Only a resent event can have an acknowledgement that the cheap lookup does not find.
        arrived := ARRAY(SELECT position FROM acknowledgements(page, false)
                          UNION SELECT position FROM acknowledgements(ARRAY(
                                SELECT u.position FROM unresolved_events(page) AS u
                                 WHERE NOT u.pending AND u.generation > 1), true));
        DELETE FROM outbox_discrepancy d
         WHERE d.position = ANY (page) AND (d.destination, d.consumer_id) = (account.destination, '')
           AND NOT EXISTS (SELECT FROM unresolved_events(ARRAY[d.position]) AS u
                            WHERE u.pending OR CASE d.kind WHEN 'NOT_PUBLISHED' THEN d.position NOT IN (SELECT unnest(arrived))
                                                           ELSE u.generation <= d.generation AND NOT is_verified_later(d) END);
    END IF;
    cleared := FOUND;
END $$;

-- Deletes the unexplained records of one page whose events have been appended, and returns where the next page starts.
CREATE OR REPLACE FUNCTION clear_unexplained(account outbox_account, most integer) RETURNS text LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH page AS MATERIALIZED (
        SELECT d.ctid AS place, d.event_id, d.fingerprint, d.acknowledged_at FROM outbox_discrepancy d
         WHERE (d.position, d.destination, d.consumer_id) = (0, account.destination, '')
           AND (d.kind, d.event_id) > ('UNEXPLAINED', account.unexplained_to)
         ORDER BY d.kind, d.event_id LIMIT most
    ), cleared AS (
        DELETE FROM outbox_discrepancy d
         WHERE d.ctid = ANY (ARRAY(SELECT place FROM page WHERE acknowledged_at IS NULL AND explains_record(event_id, fingerprint)))
    )
    SELECT CASE WHEN count(*) = most THEN max(event_id) ELSE '' END FROM page
$$;

-- Examines up to `most` of an account's events in transit, in rotation, and as many new ones below `bound`. With 10,000
-- events in transit the watermark waits, which bounds the size of the account.
CREATE OR REPLACE FUNCTION advance_account(INOUT account outbox_account, bound bigint, compacted boolean, most integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    low     bigint := account.checked_below;
    wanted  text[] := ARRAY(SELECT c.contract_id FROM outbox_contract c WHERE c.destination = account.destination);
    later   bigint[] := account.in_transit[most + 1:];
    events  bigint[];
    verdict record;
BEGIN
    -- A full account of a subscription that no process serves cannot change.
    IF cardinality(account.in_transit) >= 10000 AND account.consumer_id <> '' AND NOT EXISTS (
        SELECT FROM inbox_partition p WHERE p.consumer_id = account.consumer_id AND p.reported_at > clock_timestamp() - interval '5 minutes'
    ) THEN
        RETURN;
    ELSIF cardinality(account.in_transit) < 10000 AND low < bound THEN
        account.checked_below := least(bound, (SELECT position FROM outbox_event WHERE position >= low ORDER BY position OFFSET most LIMIT 1));
    ELSIF account.in_transit = '{}' THEN
        RETURN;
    END IF;

    -- Find the new events. A subscription expects only the contracts that its filter accepts.
    IF account.consumer_id <> '' THEN
        wanted := ARRAY(SELECT DISTINCT w.contract FROM unnest(wanted) AS w (contract), inbox_filter f
                         WHERE f.consumer_id = account.consumer_id AND filter_accepts(f.contracts, w.contract));
    END IF;

    events := ARRAY(SELECT e.position FROM outbox_event e
                     WHERE e.position >= low AND e.position < account.checked_below AND e.contract_id = ANY (wanted));

    -- A subscription's events must have been consumed. The rest of the function checks publication.
    IF account.consumer_id <> '' THEN
        WITH judged AS MATERIALIZED (
            SELECT * FROM judge_consumption(account.destination, account.consumer_id, compacted, account.in_transit[:most] || events)
        ), found AS (
            INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset)
            SELECT j.position, account.destination, account.consumer_id, 'NOT_CONSUMED', e.event_id, j.topic, j.partition, j.record_offset
              FROM judged j CROSS JOIN LATERAL (SELECT event_id FROM outbox_event WHERE position = j.position OFFSET 0) AS e
             WHERE j.verdict = 'MISSING'
                ON CONFLICT DO NOTHING
        )
        SELECT later || ARRAY(SELECT j.position FROM judged j WHERE j.verdict = 'IN_TRANSIT' ORDER BY 1),
               account.undecidable + (SELECT count(*) FROM judged j WHERE j.verdict = 'UNDECIDABLE')
          INTO account.in_transit, account.undecidable;
        RETURN;
    END IF;

    -- The range's batches account for nearly all of its events. Only the others are looked up one by one.
    IF events <> '{}' THEN
        events := positions_except(events, ARRAY(
            SELECT unnest(b.positions) FROM outbox_lane l CROSS JOIN LATERAL (
                SELECT b.positions FROM outbox_acknowledged_batch b
                 WHERE b.lane = l.lane AND b.last_position >= low AND b.last_position < account.checked_below OFFSET 0) AS b
             WHERE l.destination = account.destination));
    END IF;

    verdict := judge_publication(account.in_transit[:most] || events);
    account.in_transit := later || ARRAY(SELECT unnest(verdict.in_transit) ORDER BY 1);
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id)
    SELECT e.position, account.destination, '', 'NOT_PUBLISHED', e.event_id FROM outbox_event e WHERE e.position = ANY (verdict.missing)
        ON CONFLICT DO NOTHING;
END $$;

-- Requests a verification of the events from `since` up to `last_position`, and returns its id.
CREATE OR REPLACE FUNCTION request_verification(destination text, topic text, last_position bigint, since timestamptz) RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_verification (report_id, destination, topic, last_position, since, requested_by)
    VALUES ('reconciliation-' || gen_random_uuid(), $1, $2, $3, $4, 'system:reconciliation') RETURNING report_id
$$;

-- Follows each lane's acknowledged offsets up to the watermark, to notice that the broker has lost the end of a log: an
-- acknowledgement reuses an offset, or one of `end_offsets` (by partition; may be empty) is below an earlier one.
-- `lost_since` is then the time from which events may be lost. A deduplicated retry can look the same, so this is only a
-- reason to verify the topic.
CREATE OR REPLACE FUNCTION follow_offsets(INOUT account outbox_account, end_offsets bigint[], OUT lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Offsets of another incarnation are not comparable.
    first_tick bigint := (SELECT t.first_seen_tick FROM outbox_topic t WHERE t.destination = account.destination
                           ORDER BY t.incarnation DESC LIMIT 1);
    -- The concatenation decompresses the value once, instead of for each lane.
    ends       jsonb := account.lane_ends || '{}';
    lanes      text[];
    new_ends   jsonb[];
    known      record;
    seen       record;
    lost_from  bigint;
BEGIN
    FOR known IN
        SELECT l.lane, l.partition, coalesce(e.position, account.checked_below - 1) AS position, e.tick, e.highest
          FROM outbox_lane l, jsonb_to_record(ends -> l.lane::text) AS e (position bigint, tick bigint, highest bigint)
         WHERE l.destination = account.destination
           AND (e.position IS NULL OR end_offsets[l.partition + 1] <= e.highest OR EXISTS (
                SELECT FROM outbox_acknowledged_batch b
                 WHERE b.lane = l.lane AND b.last_position > e.position AND b.last_position < account.checked_below OFFSET 0))
    LOOP
        WITH batch AS MATERIALIZED (
            SELECT b.last_position, b.acknowledged_tick AS tick, o.lowest, o.highest
              FROM outbox_acknowledged_batch b,
                   LATERAL (SELECT min(one) AS lowest, max(one) AS highest FROM unnest(b.offsets) AS one WHERE one >= 0) AS o
             WHERE b.lane = known.lane AND b.last_position > known.position AND b.last_position < account.checked_below
        ), ordered AS (
            SELECT b.*, lag(b.highest) OVER (ORDER BY b.tick) AS previous
              FROM (SELECT tick, lowest, highest FROM batch UNION ALL SELECT known.tick, known.highest, known.highest) AS b
             WHERE b.highest IS NOT NULL AND b.tick > first_tick
        )
        SELECT coalesce((SELECT max(last_position) FROM batch), known.position) AS position, max(tick) AS tick,
               (array_agg(highest ORDER BY tick DESC))[1] AS highest, max(highest) AS peak,
               min(lowest) FILTER (WHERE lowest <= previous) AS reused
          INTO seen FROM ordered;

        lost_from := seen.reused;
        -- Only a batch from an earlier call is certain to be older than the end offsets.
        IF known.tick > first_tick AND end_offsets[known.partition + 1] <= known.highest THEN
            lost_from := least(lost_from, end_offsets[known.partition + 1]);
            seen.highest := NULL;
        END IF;

        IF lost_from IS NOT NULL THEN
            -- The last surviving batch is found by reading the lost ones, so after a large loss everything is verified.
            lost_since := least(lost_since, coalesce(
                (SELECT e.created_at FROM outbox_event e WHERE seen.peak - lost_from <= 100000 AND e.position = (
                    SELECT b.last_position FROM outbox_acknowledged_batch b
                     WHERE b.lane = known.lane AND b.last_position <= seen.position
                       AND (b.acknowledged_tick < first_tick OR lost_from > ALL (b.offsets))
                     ORDER BY b.last_position DESC LIMIT 1)),
                (SELECT r.expired_before FROM outbox_reconciliation r)));
        END IF;

        lanes := array_append(lanes, known.lane::text);
        new_ends := array_append(new_ends, jsonb_build_object('position', seen.position, 'tick', seen.tick, 'highest', seen.highest));
    END LOOP;
    account.lane_ends := ends || coalesce((SELECT jsonb_object_agg(lane, new_end) FROM unnest(lanes, new_ends) AS one (lane, new_end)), '{}');
END $$;

-- Takes what a relay has seen of a destination's topic `age` ago, before it calls `reconcile`. `starts` has each partition's
-- start offset, or 0 where compaction may explain it. If one has passed an event that is younger than `retention`, and
-- no former setting explains that, the topic is verified.
-- Returns whether the end offsets that were read with them can be compared with `lane_ends`.
CREATE OR REPLACE FUNCTION observe_log(
    name text, shared boolean, topic_name text, cluster text, id text, starts bigint[], retention interval, age interval
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    expiry  timestamptz := coalesce(clock_timestamp() - retention, '-infinity');
    young   timestamptz;
    account outbox_account;
    latest  outbox_topic;
    moved   integer[];
    low     bigint;
BEGIN
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) OR is_retired(name) THEN
        RETURN false;
    END IF;

    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', 0 FROM outbox_destination d WHERE shared AND d.destination = name ON CONFLICT DO NOTHING;
    UPDATE outbox_account a SET shared_topic = shared WHERE (a.destination, a.consumer_id) = (name, '') AND a.shared_topic <> shared;
    SELECT * INTO account FROM outbox_account a WHERE (a.destination, a.consumer_id) = (name, '');
    SELECT * INTO latest FROM outbox_topic t WHERE t.destination = name ORDER BY t.incarnation DESC LIMIT 1;
    IF (starts <> '{}' AND account.incarnation = latest.incarnation AND is_incarnation(latest, topic_name, cluster, id)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    FOR young, moved IN
        -- The minute allows for the difference between the database's clock and the brokers'.
        SELECT greatest(expiry, explained_until(latest, l.partition, starts[l.partition + 1])) + interval '1 minute', array_agg(l.lane)
          FROM outbox_lane l
         WHERE l.destination = name AND starts[l.partition + 1] NOT IN (0, coalesce(account.log_starts[l.partition + 1], 0)) GROUP BY 1
    LOOP
        low := greatest(position_at(young), (SELECT min(position) FROM outbox_event), (SELECT start_position FROM outbox_reconciliation),
                        CASE WHEN latest.incarnation > 1 THEN latest.after_position + 1 END);

        -- A lost prefix includes the oldest young batch. It is found by position or, if its events were sent late or again, by time.
        UPDATE outbox_account a SET lost_start = true, log_starts = starts
         WHERE (a.destination, a.consumer_id) = (name, '') AND EXISTS (
            SELECT FROM (SELECT b.batch_id FROM unnest(moved) AS one CROSS JOIN LATERAL (
                                SELECT b.batch_id FROM outbox_acknowledged_batch b
                                 WHERE b.lane = one AND b.last_position >= low ORDER BY b.last_position LIMIT 2) AS b
                          UNION
                         SELECT b.batch_id FROM (
                                SELECT b.batch_id, b.lane FROM outbox_acknowledged_batch b
                                 WHERE b.acknowledged_at > greatest(young, latest.first_seen_at) ORDER BY b.acknowledged_at LIMIT 100) AS b
                          WHERE b.lane = ANY (moved)) AS oldest
             CROSS JOIN LATERAL (SELECT b.lane, b.last_position, b.sent_tick, b.sent_at, b.offsets[1] AS first_offset
                                   FROM outbox_acknowledged_batch b WHERE b.batch_id = oldest.batch_id OFFSET 0) AS b
              JOIN outbox_lane l USING (lane)
             WHERE (latest.incarnation = 1 OR b.sent_tick > latest.first_seen_tick) AND b.sent_at > young
               AND b.first_offset BETWEEN 0 AND starts[l.partition + 1] - 1);
    END LOOP;

    -- Another process may have followed later batches since the offsets were read.
    RETURN account.followed_at NOT BETWEEN now() - age AND clock_timestamp();
END $$;

-- The oldest report on a destination's topic whose missing events are not discrepancies yet, whoever requested it.
CREATE OR REPLACE FUNCTION unimported_report(name text) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT v.report_id FROM outbox_verification v JOIN outbox_destination d USING (destination, topic)
     WHERE v.destination = name AND v.state = 'DONE' AND v.imported_to IS NOT NULL AND v.missing + v.different > 0
     ORDER BY v.requested_tick LIMIT 1
$$;

-- Turns up to `most` items of that report into discrepancies, and returns whether more are left. Acknowledged ones stay so.
CREATE OR REPLACE FUNCTION import_report(name text, most integer) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    report outbox_verification;
    items  bigint[];
BEGIN
    SELECT * INTO report FROM outbox_verification v WHERE v.report_id = (SELECT unimported_report(name));
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    items := ARRAY(SELECT i.position FROM outbox_verification_item i
                    WHERE i.report_id = report.report_id AND i.position > report.imported_to ORDER BY i.position LIMIT most);
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset, generation, found_tick)
    SELECT i.position, name, '', 'NOT_IN_TOPIC', i.event_id, report.topic, i.partition, i.record_offset, u.generation, coalesce(report.requested_tick, 0)
      FROM unresolved_events(items) AS u
     CROSS JOIN LATERAL (SELECT * FROM outbox_verification_item i
                          WHERE (i.report_id, i.position) = (report.report_id, u.position) OFFSET 0) AS i
     WHERE NOT u.pending
       AND (report.requested_by <> 'system:reconciliation' OR u.position >= (SELECT start_position FROM outbox_reconciliation))
       -- An event that was resent during the verification may be back.
       AND u.position NOT IN (
            SELECT a.position FROM acknowledgements(ARRAY(SELECT r.position FROM unresolved_events(items) AS r WHERE r.generation > 1), true) AS a
             WHERE a.acknowledged_tick > report.requested_tick)
       AND NOT EXISTS (SELECT FROM outbox_discrepancy d WHERE d.position = u.position AND d.kind = 'NOT_PUBLISHED')
        ON CONFLICT (position, destination, consumer_id, kind, event_id) DO UPDATE
       SET generation = excluded.generation, topic = excluded.topic, found_at = excluded.found_at,
           found_tick = greatest(outbox_discrepancy.found_tick, excluded.found_tick);

    UPDATE outbox_verification v SET imported_to = items[most] WHERE v.report_id = report.report_id;
    RETURN unimported_report(name) IS NOT NULL;
END $$;

-- Starts a verification: of all stored events after a change of topic, a period with wrong settings or the loss of a log's start, and
-- of the recent ones after a sign of a restore, a failover or records that were lost since `lost_since`. One that failed is
-- repeated with a growing delay.
--
-- Transactions that a restore lost may have been published before a move, so the former topics are searched afterwards.
-- Such a verification expects no event, and therefore finds only unexplained records.
DROP FUNCTION IF EXISTS watch_topic(outbox_account, timestamptz, integer);
CREATE OR REPLACE FUNCTION watch_topic(INOUT account outbox_account, lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- A promoted standby or a physical restore has another start time, and a logical one has other files. While a database
    -- is refused, its original goes on publishing, so the end of a refusal is a sign too.
    server  text := concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_relation_filepath('outbox_gate'),
                              (SELECT 'refused' FROM refusing_group()));
    latest  integer := (SELECT max(t.incarnation) FROM outbox_topic t WHERE t.destination = account.destination);
    current text := (SELECT d.topic FROM outbox_destination d WHERE d.destination = account.destination);
    whole   boolean := account.lost_start OR account.server IS NOT NULL AND coalesce(account.incarnation, 1) <> latest;
    report  outbox_verification;
BEGIN
    IF change_has_ended(account.destination) THEN
        DELETE FROM outbox_changed_destination c WHERE c.destination = account.destination;
        whole := true;
    END IF;

    SELECT * INTO report FROM outbox_verification v WHERE v.report_id = account.report_id;
    -- The last condition holds if retention has deleted a report that kept failing.
    IF whole OR account.server <> server OR lost_since IS NOT NULL OR account.report_id IS NOT NULL AND report.report_id IS NULL THEN
        account.former_topics := ARRAY(
            SELECT t.topic FROM outbox_topic t
             WHERE t.destination = account.destination AND t.incarnation >= coalesce(account.incarnation, 1) AND account.server <> server
               AND NOT EXISTS (SELECT FROM outbox_former_store f WHERE f.detached_tick > t.last_seen_tick)
             UNION SELECT unnest(account.former_topics || report.topic) EXCEPT VALUES (current), (NULL) ORDER BY 1);

        -- An unfinished verification is replaced by one that includes its range.
        UPDATE outbox_verification v SET state = 'FAILED', run = NULL, error = 'a later verification has replaced it'
         WHERE v.report_id = report.report_id AND v.state <> 'DONE';

        account.report_id := request_verification(account.destination, current, coalesce((SELECT max(position) FROM outbox_event), 0),
            CASE WHEN whole OR account.report_id IS NOT NULL AND report.since IS NULL THEN NULL ELSE least(report.since,
                  least(clock_timestamp(), lost_since, (SELECT e.created_at FROM outbox_event e WHERE e.position < account.checked_below
                                                         ORDER BY e.position DESC LIMIT 1)) - interval '10 minutes',
                  -- With no checked event to go by, the whole topic is recent.
                  CASE WHEN NOT EXISTS (SELECT FROM outbox_event e WHERE e.position < account.checked_below)
                       THEN (SELECT r.expired_before FROM outbox_reconciliation r) END) END);
    -- The ACLs of a former topic may be gone for good, so it is given up after a day.
    ELSIF report.state = 'FAILED' AND (report.topic = current OR report.requested_at > clock_timestamp() - interval '1 day') THEN
        UPDATE outbox_verification v SET state = 'PENDING', attempts = 0
         WHERE v.report_id = report.report_id
           AND (v.lease_until + greatest(interval '30 seconds', (v.lease_until - v.requested_at) / 2) < clock_timestamp()
                -- The clock was set back.
                OR v.lease_until > clock_timestamp() + interval '10 seconds');
    ELSIF report.state IN ('DONE', 'FAILED') AND account.former_topics <> '{}' THEN
        account.report_id := request_verification(account.destination, account.former_topics[1], 0, report.since);
        account.former_topics := account.former_topics[2:];
    ELSIF report.state IN ('DONE', 'FAILED') THEN
        account.report_id := NULL;
        account.topic_checked_at := coalesce(report.finished_at, clock_timestamp());
    END IF;

    IF account.incarnation <> latest THEN
        account.log_starts := '{}';
    END IF;

    account.lost_start := false;
    account.server := server;
    account.incarnation := latest;
END $$;

-- One bounded step for a destination and its subscriptions. Returns whether another is due at once. An idle call writes
-- nothing, and a call beside another process's does nothing. Needs READ COMMITTED.
CREATE OR REPLACE FUNCTION reconcile(name text, compacted boolean, most integer, end_offsets bigint[] DEFAULT '{}') RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off SET work_mem = '16MB' SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    start   bigint := coalesce((SELECT start_position FROM outbox_reconciliation), 0);
    before  outbox_account;
    account outbox_account;
    bound   bigint;
    step    record;
    more    boolean := false;
BEGIN
    -- An import of layout 1 draws its positions in one transaction and fills them in later ones.
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) OR EXISTS (SELECT FROM layout1_plan)
       OR is_retired(name) THEN
        RETURN false;
    END IF;

    -- Open an account for the destination and for each subscription, and delete the other accounts.
    WITH current (consumer_id) AS MATERIALIZED (
        SELECT '' COLLATE "C" FROM outbox_destination d WHERE d.destination = name
         UNION ALL
        SELECT s.consumer_id FROM outbox_subscriber s
         WHERE s.destination = name AND EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id)
    ), opened AS (
        INSERT INTO outbox_account (destination, consumer_id, checked_below)
        SELECT name, consumer_id, start FROM current ON CONFLICT DO NOTHING
    ), closed AS (
        DELETE FROM outbox_account a WHERE a.destination = name AND a.consumer_id NOT IN (TABLE current) RETURNING a.consumer_id
    ), filters AS (
        DELETE FROM inbox_filter f WHERE f.consumer_id = ANY (ARRAY(TABLE closed))
           AND NOT EXISTS (SELECT FROM inbox_subscription s WHERE s.consumer_id = f.consumer_id)
    )
    DELETE FROM outbox_discrepancy d WHERE EXISTS (TABLE closed) AND d.destination = name AND d.consumer_id IN (TABLE closed);

    -- Publication comes first, and no subscription overtakes it.
    FOR before IN SELECT * FROM outbox_account a WHERE a.destination = name ORDER BY a.consumer_id LOOP
        account := before;
        account.checked_below := greatest(account.checked_below, start);
        IF account.consumer_id = '' THEN
            step := follow_offsets(account, end_offsets);
            account := watch_topic(step.account, step.lost_since);
            more := import_report(name, most);
            IF account.lane_ends <> before.lane_ends THEN
                account.followed_at := clock_timestamp();
            END IF;

            -- The bound is one call behind the writers, so that most events have arrived when they are examined.
            IF writers_ended(account.writers) THEN
                account.closed_below := account.closing_below;
                account.closing_below := coalesce((SELECT max(position) + 1 FROM outbox_event), 0);
                account.writers := CASE WHEN account.closing_below > account.closed_below THEN open_writers() ELSE '{}' END;
            END IF;

            bound := account.closed_below;
            account.unexplained_to := clear_unexplained(account, most);
        END IF;

        step := clear_discrepancies(account, most);
        account := advance_account(step.account, bound, compacted, most);

        -- Continue at once if discrepancies or events in transit are clearing, or new events
        -- remain.
        more := more OR step.cleared AND account.rechecked_to > 0
             OR cardinality(before.in_transit) > greatest(most, cardinality(account.in_transit) + most / 2)
             OR account.checked_below < bound AND cardinality(account.in_transit) < 10000;
        IF account.consumer_id = '' THEN
            bound := account.checked_below;
        END IF;

        IF (account.checked_below, account.closing_below) <> (before.checked_below, before.closing_below) THEN
            account.advanced_at := clock_timestamp();
        END IF;

        IF account IS DISTINCT FROM before THEN
            UPDATE outbox_account a
               SET (checked_below, in_transit, rechecked_to, undecidable, closed_below, closing_below, writers, server, incarnation,
                    report_id, topic_checked_at, former_topics, lane_ends, advanced_at, unexplained_to, log_starts, lost_start, followed_at)
                 = (account.checked_below, account.in_transit, account.rechecked_to, account.undecidable, account.closed_below,
                    account.closing_below, account.writers, account.server, account.incarnation, account.report_id,
                    account.topic_checked_at, account.former_topics, account.lane_ends, account.advanced_at,
                    account.unexplained_to, account.log_starts, account.lost_start, account.followed_at)
             WHERE (a.destination, a.consumer_id) = (name, account.consumer_id);
        END IF;
    END LOOP;

    PERFORM merge_discrepancy_counts(name);
    RETURN more;
END $$;

-- Reports those of a verification's records that name its destination, have no event, and were written too late for
-- retention to have deleted it. Timestamps are in Unix milliseconds. `matches_fingerprint` defines the fingerprints.
CREATE OR REPLACE FUNCTION record_unexplained_contents(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[], fingerprints text[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset, fingerprint)
    SELECT 0, v.destination, '', 'UNEXPLAINED', r.id, v.topic, r.partition, r.record_offset, r.fingerprint
      FROM outbox_verification v,
           unnest(destinations, ids, partitions, offsets, timestamps, fingerprints) AS r (destination, id, partition, record_offset, millis, fingerprint)
     WHERE v.report_id = report AND r.destination = v.destination
       AND r.millis >= (SELECT extract(epoch FROM expired_before) * 1000 FROM outbox_reconciliation)
       AND NOT EXISTS (SELECT FROM outbox_account a WHERE (a.destination, a.consumer_id) = (v.destination, '') AND a.shared_topic)
       AND NOT explains_record(r.id, r.fingerprint)
        ON CONFLICT DO NOTHING
$$;

-- The same by id alone, for relays up to 0.1.4.
CREATE OR REPLACE FUNCTION record_unexplained(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT record_unexplained_contents(report, destinations, ids, partitions, offsets, timestamps, NULL) $$;

-- Called by retention before it deletes events that were resolved before `cutoff`. Counts those without a result.
CREATE OR REPLACE FUNCTION note_expiry(positions bigint[], cutoff timestamptz) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    affected text[];
BEGIN
    IF positions <> '{}' IS NOT TRUE THEN
        RETURN;
    END IF;

    -- The minute allows for the difference between the database's clock and the relay's.
    UPDATE outbox_reconciliation SET expired_before = greatest(expired_before, cutoff + interval '1 minute');
    affected := ARRAY(
        SELECT DISTINCT d.destination FROM outbox_destination d LEFT JOIN outbox_account a USING (destination)
         WHERE (a.destination IS NULL OR a.checked_below <= (SELECT max(one) FROM unnest(positions) AS one)
                OR EXISTS (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions))) AND NOT is_retired(d.destination) ORDER BY 1);

    -- Excludes `reconcile`. Ordered row locks would not prevent a deadlock with it, because a transaction calls this repeatedly.
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) FROM unnest(affected) AS name;
    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', r.start_position FROM unnest(affected) AS name, outbox_reconciliation r ON CONFLICT DO NOTHING;

    UPDATE outbox_account a SET expired = a.expired + counted.events
      FROM (SELECT a.destination, a.consumer_id, (
                SELECT count(*) FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE c.destination = a.destination AND e.position = ANY (ARRAY(
                        SELECT one FROM unnest(positions) AS one WHERE one >= a.checked_below
                         UNION (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions))))) AS events
              FROM outbox_account a WHERE a.destination = ANY (affected) OFFSET 0) AS counted
     WHERE (a.destination, a.consumer_id) = (counted.destination, counted.consumer_id) AND counted.events > 0;
END $$;

-- Imported events may have no delivery history, and layout 1 deleted events by its own retention.
CREATE OR REPLACE FUNCTION skip_imported_events() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)),
           expired_before = greatest(expired_before, clock_timestamp());
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_imported_events AFTER UPDATE OF phase ON layout1_import FOR EACH ROW
    WHEN (old.phase = 'EVENTS' AND new.phase <> 'EVENTS') EXECUTE FUNCTION skip_imported_events();

-- A copy that gets its own store id owes nothing for the events that it inherited.
CREATE OR REPLACE FUNCTION skip_inherited_events() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)), expired_before = clock_timestamp();
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(destination)) FROM outbox_destination;
    DELETE FROM outbox_account;
    DELETE FROM outbox_discrepancy;
    UPDATE outbox_verification SET imported_to = NULL;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_inherited_events AFTER UPDATE OF store_id ON outbox_gate FOR EACH ROW
    WHEN (old.store_id <> new.store_id) EXECUTE FUNCTION skip_inherited_events();
-- The status of reconciliation, and the operator actions on its results.
SET LOCAL search_path = countersign, pg_temp;

CREATE OR REPLACE FUNCTION count_discrepancies() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF TG_OP <> 'DELETE' THEN
        INSERT INTO outbox_discrepancy_count
        SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, count(*) FROM added GROUP BY 1, 2, 3, 4;
    END IF;
    IF TG_OP <> 'INSERT' THEN
        INSERT INTO outbox_discrepancy_count
        SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, -count(*) FROM removed GROUP BY 1, 2, 3, 4;
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER count_inserted AFTER INSERT ON outbox_discrepancy REFERENCING NEW TABLE AS added
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();
CREATE OR REPLACE TRIGGER count_updated AFTER UPDATE ON outbox_discrepancy REFERENCING OLD TABLE AS removed NEW TABLE AS added
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();
CREATE OR REPLACE TRIGGER count_deleted AFTER DELETE ON outbox_discrepancy REFERENCING OLD TABLE AS removed
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();

-- Creating the triggers has locked out all writers.
DELETE FROM outbox_discrepancy_count;
INSERT INTO outbox_discrepancy_count
SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, count(*) FROM outbox_discrepancy GROUP BY 1, 2, 3, 4;

CREATE OR REPLACE FUNCTION merge_discrepancy_counts(name text) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH merged AS (
        DELETE FROM outbox_discrepancy_count
         WHERE destination = name AND EXISTS (SELECT FROM outbox_discrepancy_count WHERE destination = name
                                               GROUP BY consumer_id, kind, acknowledged HAVING count(*) > 1)
        RETURNING *
    )
    INSERT INTO outbox_discrepancy_count
    SELECT destination, consumer_id, kind, acknowledged, sum(change) FROM merged GROUP BY 1, 2, 3, 4 HAVING sum(change) > 0
$$;

-- The open discrepancies by kind and account. The groups come from the index, so that a count which a partial restore has
-- falsified can neither hide a discrepancy nor invent one.
CREATE OR REPLACE FUNCTION discrepancy_groups() RETURNS TABLE (kind text, destination text, consumer_id text, open bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    WITH RECURSIVE found AS (
        (SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d WHERE num_nulls(d.acknowledged_at) = 1 ORDER BY 1, 2, 3 LIMIT 1)
         UNION ALL
        SELECT next.* FROM found f CROSS JOIN LATERAL (
            SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d
             WHERE num_nulls(d.acknowledged_at) = 1 AND (d.kind, d.destination, d.consumer_id) > (f.kind, f.destination, f.consumer_id)
             ORDER BY 1, 2, 3 LIMIT 1) AS next
    )
    SELECT f.*, (SELECT greatest(sum(c.change), 1)::bigint FROM outbox_discrepancy_count c
                  WHERE (c.destination, c.consumer_id, c.kind) = (f.destination, f.consumer_id, f.kind) AND NOT c.acknowledged)
      FROM found f
$$;

-- One row per destination and per subscription, including those that cannot be checked. Times are in microseconds.
CREATE OR REPLACE FUNCTION reconciliation_status() RETURNS TABLE (
    destination text, consumer_id text, checked_through bigint, behind bigint, in_transit bigint, missing bigint, unexplained bigint,
    acknowledged bigint, undecidable bigint, expired bigint, not_checked text, topic_checking boolean, topic_error text,
    topic_checked_at bigint, stall text
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH subject (destination, consumer_id) AS (
        SELECT d.destination, '' COLLATE "C" FROM outbox_destination d
         UNION
        SELECT o.destination, s.consumer_id FROM inbox_subscription s LEFT JOIN outbox_subscriber o USING (consumer_id)
    ), counted AS MATERIALIZED (
        SELECT destination, consumer_id, sum(open) FILTER (WHERE kind <> 'UNEXPLAINED')::bigint AS missing,
               sum(open) FILTER (WHERE kind = 'UNEXPLAINED')::bigint AS unexplained, greatest(sum(acknowledged), 0)::bigint AS acknowledged
          FROM (SELECT *, 0 AS acknowledged FROM discrepancy_groups()
                 UNION ALL
                SELECT c.kind, c.destination, c.consumer_id, 0, c.change FROM outbox_discrepancy_count c WHERE c.acknowledged) AS counts
         GROUP BY destination, consumer_id
    ), undecided AS MATERIALIZED (
        -- A report's unknown events count until a later report covers its range.
        SELECT v.destination, max(unknown_events(v)) AS events FROM outbox_verification v
         WHERE v.state = 'DONE' AND unknown_events(v) > 0 AND NOT EXISTS (
                SELECT FROM outbox_verification later
                 WHERE (later.destination, later.state) = (v.destination, 'DONE') AND later.requested_tick > v.requested_tick
                   AND later.last_position >= v.last_position AND (later.since IS NULL OR later.since <= v.since))
         GROUP BY v.destination
    )
    SELECT s.destination, nullif(s.consumer_id, ''),
           (SELECT (extract(epoch FROM e.created_at) * 1000000)::bigint FROM outbox_event e
             WHERE e.position < a.checked_below AND e.position >= (SELECT start_position FROM outbox_reconciliation)
             ORDER BY e.position DESC LIMIT 1),
           (SELECT greatest((extract(epoch FROM statement_timestamp() - e.created_at) * 1000000)::bigint, 1) FROM outbox_event e
             WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1),
           coalesce(cardinality(a.in_transit), 0)::bigint, coalesce(c.missing, 0), coalesce(c.unexplained, 0),
           coalesce(c.acknowledged, 0),
           coalesce(a.undecidable, 0) + coalesce((SELECT u.events FROM undecided u WHERE u.destination = s.destination AND s.consumer_id = ''), 0),
           coalesce(a.expired, 0),
           CASE WHEN s.destination IS NULL THEN 'FOREIGN_TOPIC'
                WHEN s.consumer_id <> '' AND NOT EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id) THEN 'NO_FILTER'
                WHEN a.destination IS NULL OR a.consumer_id = '' AND a.server IS NULL THEN 'NOT_STARTED' END,
           a.report_id IS NOT NULL OR s.consumer_id = '' AND unimported_report(s.destination) IS NOT NULL,
           CASE WHEN a.report_id IS NOT NULL AND v.state IS DISTINCT FROM 'DONE'
                THEN CASE WHEN v.report_id IS NULL THEN 'the verification has expired' ELSE v.error END END,
           (extract(epoch FROM a.topic_checked_at) * 1000000)::bigint,
           -- A pause explains a backlog. So does one that has ended, while the subscription is catching up.
           CASE WHEN EXISTS (
                        SELECT FROM inbox_pause p
                         WHERE p.consumer_id = s.consumer_id
                           AND (coalesce(p.resumed_at, 'infinity') > statement_timestamp() - interval '10 minutes'
                                OR a.advanced_at > statement_timestamp() - interval '10 minutes'
                               AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
                                   < p.resumed_at + (p.resumed_at - p.paused_at))) THEN NULL
                -- A consumer subscribes to a destination's new topic only once it has finished the old one.
                WHEN s.consumer_id <> '' AND a.in_transit <> '{}' AND NOT EXISTS (
                        SELECT FROM outbox_destination d JOIN inbox_subscription i ON i.topic = d.topic COLLATE "C"
                         WHERE d.destination = s.destination AND i.consumer_id = s.consumer_id AND i.moved_to IS NULL)
                 AND EXISTS (SELECT FROM outbox_event e WHERE e.position = a.in_transit[1]
                                AND e.created_at < statement_timestamp() - interval '10 minutes') THEN 'OLD_TOPIC'
                WHEN cardinality(a.in_transit) >= 10000
                 AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
                     < statement_timestamp() - interval '10 minutes' THEN 'FULL' END
      FROM subject s LEFT JOIN outbox_account a USING (destination, consumer_id) LEFT JOIN counted c USING (destination, consumer_id)
      LEFT JOIN outbox_verification v ON v.report_id = a.report_id
     WHERE NOT is_retired(s.destination)
     ORDER BY s.destination, s.consumer_id
$$;

-- The destinations whose watermark is ten minutes behind and has not moved for a minute. `writers` names up to five of the
-- transactions that it waits for, by the columns that an unprivileged role can see.
CREATE OR REPLACE FUNCTION stalled_accounts() RETURNS TABLE (destination text, writers text)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    SELECT a.destination, nullif(array_to_string(ARRAY(
               SELECT coalesce('prepared transaction ' || quote_literal(min(p.gid)),
                               format('the transaction of backend %s (user %s, application %L)', min(l.pid), min(s.usename), min(s.application_name)))
                 FROM pg_locks l LEFT JOIN pg_stat_activity s USING (pid)
                 LEFT JOIN pg_prepared_xacts p ON p.transaction = l.transactionid AND l.pid IS NULL
                WHERE l.virtualtransaction = ANY (ARRAY(
                        SELECT open FROM unnest(open_writers()) AS open WHERE open = ANY (a.writers) OR open LIKE '-1/%'))
                GROUP BY l.virtualtransaction ORDER BY 1 LIMIT 5), ' and '), '')
      FROM outbox_account a
     WHERE a.consumer_id = '' AND NOT is_retired(a.destination)
       AND a.advanced_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp() + interval '1 minute'
       AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
           < clock_timestamp() - interval '10 minutes'
$$;

-- Whether a discrepancy matches a filter with the optional members `destinations`, `subscription`, `kind` and `event`.
CREATE OR REPLACE FUNCTION matches_discrepancy(d outbox_discrepancy, filter jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? d.destination)
       AND (d.consumer_id = filter ->> 'subscription') IS NOT FALSE AND (d.kind = filter ->> 'kind') IS NOT FALSE
       AND (d.event_id = filter ->> 'event') IS NOT FALSE
$$;

-- Whether an event is past its requeue horizon; null if it does not exist.
CREATE OR REPLACE FUNCTION is_past_horizon(event bigint) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT e.created_at + c.requeue_horizon <= statement_timestamp()
      FROM countersign.outbox_event e JOIN countersign.outbox_contract c USING (contract_id, payload_version) WHERE e.position = event
$$;

-- Up to `most` open discrepancies of each kind and account that match a filter: the oldest that were never resent, then those
-- that were resent longest ago. `recent` skips the events that are past their requeue horizon, unless the filter names one.
CREATE OR REPLACE FUNCTION open_discrepancies(filter jsonb, recent boolean, most integer) RETURNS SETOF outbox_discrepancy
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    SELECT * FROM (SELECT * FROM outbox_discrepancy WHERE event_id = filter ->> 'event' OFFSET 0) AS d
     WHERE d.acknowledged_at IS NULL AND matches_discrepancy(d, filter)
     UNION ALL
    SELECT d.* FROM discrepancy_groups() AS g CROSS JOIN LATERAL (
        SELECT * FROM outbox_discrepancy d
         WHERE (d.kind, d.destination, d.consumer_id) = (g.kind, g.destination, g.consumer_id) AND num_nulls(d.acknowledged_at) = 1
           AND (coalesce(d.resent_at, '-infinity'), d.position) >= ('-infinity', (
                SELECT CASE WHEN recent THEN greatest(position_at(statement_timestamp() - max(c.requeue_horizon)), 1) ELSE 0 END
                  FROM outbox_contract c WHERE c.destination = g.destination))
           AND NOT (recent AND is_past_horizon(d.position))
         ORDER BY coalesce(d.resent_at, '-infinity'), d.position LIMIT most) AS d
     WHERE filter ->> 'event' IS NULL AND matches_discrepancy(jsonb_populate_record(NULL::outbox_discrepancy, to_jsonb(g)), filter)
$$;

-- Resends up to `most` missing events, oldest first, and republishes the later events of their keys as the bulk action
-- `bulk`, so that an old event is not its key's last record. An event past its requeue horizon needs `approved`.
-- `remaining` counts the events that were never resent and are left for another call. It reads twice `most` of each kind
-- and account, so the counts of what it leaves are lower bounds. The caller writes the audit row.
CREATE OR REPLACE FUNCTION repair_discrepancies(
    filter jsonb, bulk text, approved boolean, most integer,
    OUT selected bigint, OUT resent bigint, OUT remaining bigint, OUT past_horizon bigint, OUT unexplained bigint, OUT republishes boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    positions bigint[];
BEGIN
    WITH page AS MATERIALIZED (
        SELECT d.position, d.resent_at, is_past_horizon(d.position) AND NOT approved AS refused FROM open_discrepancies(filter, false, 2 * most) AS d
    ), event AS MATERIALIZED (
        SELECT d.position, min(d.resent_at) AS resent_at, bool_or(d.resent_at IS NULL) AS fresh, NOT bool_or(d.refused) AS allowed
          FROM (TABLE page
                 UNION ALL
                SELECT position, resent_at, false FROM open_discrepancies(filter, true, 2 * most) WHERE EXISTS (SELECT FROM page WHERE refused)) AS d
         WHERE d.position > 0 GROUP BY d.position
    )
    SELECT ARRAY(SELECT position FROM event WHERE allowed ORDER BY fresh DESC, resent_at, position LIMIT most),
           greatest(count(*) FILTER (WHERE allowed AND fresh) - most, 0), count(*) FILTER (WHERE NOT allowed),
           (SELECT count(*) FROM page WHERE position = 0)
      INTO positions, remaining, past_horizon, unexplained FROM event;

    selected := cardinality(positions);
    resent := 0;
    IF positions <> '{}' THEN
        resent := resend(positions);
        PERFORM republish_successors(bulk, positions, true);
        UPDATE outbox_discrepancy d SET resent_at = clock_timestamp() WHERE d.position = ANY (positions);
    END IF;
    republishes := EXISTS (SELECT FROM outbox_republish r WHERE r.bulk_id = bulk);
END $$;

-- Acknowledges up to 50,000 open discrepancies that match a filter, and returns their number and the first event ids. The
-- caller writes the audit row.
CREATE OR REPLACE FUNCTION acknowledge_discrepancies(filter jsonb, OUT acknowledged bigint, OUT event_ids text[])
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH changed AS (
        UPDATE outbox_discrepancy d SET acknowledged_at = clock_timestamp()
         WHERE d.ctid = ANY (ARRAY(
                SELECT same.ctid FROM open_discrepancies(filter, false, 50000) AS o
                 CROSS JOIN LATERAL (SELECT ctid, * FROM outbox_discrepancy WHERE event_id = o.event_id OFFSET 0) AS same
                 WHERE (same.position, same.destination, same.consumer_id, same.kind) = (o.position, o.destination, o.consumer_id, o.kind)
                 LIMIT 50000))
        RETURNING d.position, d.event_id
    )
    SELECT count(*), ARRAY(SELECT event_id FROM changed ORDER BY position, event_id LIMIT 100) FROM changed
$$;

-- Gives up the failing verifications of the destinations that match a filter, and returns their names. A filter by subscription,
-- kind or event matches none. The topics no longer count as verified. The caller writes the audit row.
CREATE OR REPLACE FUNCTION waive_verifications(filter jsonb) RETURNS SETOF text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    failing record;
BEGIN
    FOR failing IN SELECT a.destination, a.report_id FROM outbox_account a JOIN outbox_verification v USING (report_id)
                    WHERE v.state <> 'DONE' AND v.error IS NOT NULL AND jsonb_strip_nulls(filter) - 'destinations' = '{}'
                      AND (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? a.destination) ORDER BY 1 LOOP
        PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(failing.destination));
        UPDATE outbox_account a SET report_id = NULL, former_topics = '{}', topic_checked_at = NULL WHERE a.report_id = failing.report_id;
        CONTINUE WHEN NOT FOUND;
        RETURN NEXT failing.destination;
    END LOOP;
END $$;
-- The settings that explain why a topic lacks records.
SET LOCAL search_path = countersign, pg_temp;

-- Takes the settings and start offsets of a destination's current topic. `settings` maps kinds of rule to their setting, or to null
-- if the topic has none; a kind that it leaves out is taken as unchanged. A rule that has ended is credited with the deletions since
-- the last call, because they may have preceded the change. A size limit explains nothing in a partition that is not among `filled`,
-- nor while it is in force and the topic is not full.
CREATE OR REPLACE FUNCTION record_cleanup_rules(
    name text, topic_name text, cluster text, id text, settings jsonb, log_starts bigint[], filled integer[], is_full boolean
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    latest  outbox_topic := (SELECT t FROM outbox_topic t WHERE t.destination = name ORDER BY t.incarnation DESC LIMIT 1);
    rule    record;
    holds   boolean;
    reached bigint[];
BEGIN
    IF is_incarnation(latest, topic_name, cluster, id) IS NOT TRUE THEN
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock('outbox_cleanup_rule'::regclass::oid::integer, hashtext(name));
    INSERT INTO outbox_cleanup_rule (destination, incarnation, kind, setting)
    SELECT name, latest.incarnation, key, value::bigint FROM jsonb_each_text(settings) WHERE value IS NOT NULL ON CONFLICT DO NOTHING;

    FOR rule IN SELECT ctid AS place, * FROM outbox_cleanup_rule r WHERE (r.destination, r.incarnation) = (name, latest.incarnation) LOOP
        holds := rule.kind <> 'UNKNOWN' AND coalesce(settings -> rule.kind = to_jsonb(rule.setting), rule.in_force);
        CONTINUE WHEN NOT (holds OR rule.in_force);
        reached := ARRAY(SELECT CASE WHEN rule.kind <> 'SIZE' OR (is_full OR NOT holds) AND number - 1 = ANY (filled)
                                     THEN start ELSE coalesce(rule.starts[number], 0) END
                           FROM unnest(log_starts) WITH ORDINALITY AS log (start, number));
        CONTINUE WHEN (holds, reached) = (rule.in_force, rule.starts);
        UPDATE outbox_cleanup_rule
           SET in_force = holds, starts = reached, checked_at = greatest(checked_at, CASE WHEN kind <> 'UNKNOWN' THEN clock_timestamp() END)
         WHERE ctid = rule.place;
    END LOOP;
END $$;

-- The rules of all incarnations of a destination's topic. `until` is in Unix milliseconds. Compaction moves no offset, so its
-- `checked_at` does not advance while it is in force.
CREATE OR REPLACE FUNCTION cleanup_rules(name text)
    RETURNS TABLE (kind text, setting bigint, starts bigint[], until bigint, cluster_id text, topic_id text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT r.kind, r.setting, r.starts,
           (extract(epoch FROM greatest(r.checked_at, CASE WHEN r.kind = 'COMPACTION' AND r.in_force THEN t.last_seen_at END)) * 1000)::bigint,
           t.cluster_id, t.topic_id
      FROM outbox_cleanup_rule r JOIN outbox_topic t USING (destination, incarnation) WHERE r.destination = name
$$;

-- The send time up to which a rule explains that a partition's records below `start` are gone; null if none does.
CREATE OR REPLACE FUNCTION explained_until(t outbox_topic, partition integer, start bigint) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(r.checked_at - CASE r.kind WHEN 'AGE' THEN r.setting ELSE 0 END * interval '1 ms') FROM outbox_cleanup_rule r
     WHERE (r.destination, r.incarnation) = (t.destination, t.incarnation) AND r.kind IN ('AGE', 'SIZE') AND r.starts[$2 + 1] >= $3
$$;

-- The position after the events that `countersign dev` has delivered to its journal; null unless this is a development database.
CREATE OR REPLACE FUNCTION journal_end() RETURNS bigint LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT start_position FROM outbox_reconciliation, outbox_development $$;
-- Current definitions of the functions that republish ordering keys, each from a given event
-- through its latest (T8). They queue events with `resend`.
--
-- `position >> 16 & 7` is the partition of `outbox_waiting` that holds a position; see
-- `truncate_drained` in R__5_maintenance.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Positions of the events that `resend` leaves alone. A preview subtracts them, which is much cheaper than a lookup in
-- `outbox_status` for each event.
CREATE OR REPLACE FUNCTION undelivered_positions() RETURNS SETOF bigint LANGUAGE sql STABLE ROWS 10000 SET search_path FROM CURRENT
AS $$
    SELECT position FROM outbox_waiting
     UNION ALL
    SELECT position FROM outbox_parked
     UNION ALL
    SELECT position FROM outbox_delivery WHERE state IN ('SKIPPED', 'COMPENSATED')
     UNION ALL
    SELECT u.position FROM outbox_cdc_pending u JOIN outbox_cdc_connector c ON c.id = u.connector WHERE c.epoch IS NOT NULL
$$;

-- The positions from the first of these events onwards that may have one of their ordering keys, from the history index. Null if
-- a scan is needed or cheaper. Only the record format lets different aggregate ids share a key.
CREATE OR REPLACE FUNCTION key_successors(events bigint[]) RETURNS bigint[] LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_nestloop = on SET jit = off
AS $$
DECLARE
    indexed   bigint := (SELECT indexed_below FROM outbox_history_progress);
    low       bigint;
    hashes    integer[];
    positions bigint[];
BEGIN
    SELECT min(e.position), array_agg(DISTINCT term_hash(envelope_term(e.envelope_bytes))) INTO low, hashes
      FROM outbox_event e WHERE e.position = ANY (events) HAVING bool_and(e.wire_format IS DISTINCT FROM 'record');
    IF low < indexed IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    positions := ARRAY(
        SELECT i.first_position + (entry & 1023) - 1 FROM outbox_history_index i, unnest(i.entries) AS entry
         WHERE i.first_position > low - 960 AND i.first_position < indexed AND (entry & ~1023 NOT IN (SELECT unnest(hashes))) IS FALSE
         UNION ALL
        SELECT e.position FROM outbox_event e
         WHERE e.position >= indexed AND (term_hash(envelope_term(e.envelope_bytes)) NOT IN (SELECT unnest(hashes))) IS FALSE
         LIMIT 100000);
    RETURN CASE WHEN cardinality(positions) < 100000 THEN positions END;
END $$;

-- By subscription, the number of keys whose events it would get out of order: it lacks one of `events`, but has applied a
-- later one with the same entry in `keys`. If `deadline` passes first, the subscriptions without a finding map to null.
CREATE OR REPLACE FUNCTION republish_reordering(events bigint[], keys bigint[], deadline timestamptz) RETURNS jsonb
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    chunk  record;
    counts jsonb := '{}';
BEGIN
    FOR chunk IN SELECT array_agg(event) AS events FROM unnest(events, keys) AS given (event, key)
                  GROUP BY hashint8(key) % (cardinality(events) / 4000 + 1) LOOP
        -- Only a key with that many events makes such a chunk, and it could outlast the preview's time limit.
        IF clock_timestamp() > deadline OR cardinality(chunk.events) > 50000 THEN
            RETURN (SELECT coalesce(jsonb_object_agg(consumer_id, NULL::bigint), '{}') FROM outbox_subscriber) || counts;
        END IF;

        WITH reader AS MATERIALIZED (
            SELECT s.consumer_id, c.contract_id, c.payload_version,
                   (SELECT bool_or(filter_accepts(f.contracts, c.contract_id)) FROM inbox_filter f
                     WHERE f.consumer_id = s.consumer_id AND f.until_offsets IS NULL) IS NOT FALSE AS accepts
              FROM outbox_subscriber s JOIN outbox_contract c USING (destination)
        ), reordered AS (
            SELECT r.consumer_id
              FROM outbox_event e JOIN reader r USING (contract_id, payload_version)
              LEFT JOIN LATERAL (
                    SELECT c.skipped IS NOT TRUE AS applied FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                         = (r.consumer_id, 0, coalesce(nullif(envelope_tenant(e.envelope_bytes), ''), 'system'), e.event_id)
                     UNION ALL
                    SELECT c.skipped IS NOT TRUE FROM inbox_consumption c
                     WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id) = (r.consumer_id, 0, 'system', e.event_id)
                     LIMIT 1) AS inbox ON true
             WHERE e.position = ANY (chunk.events)
             GROUP BY r.consumer_id, e.partition_key_text
            HAVING min(e.position) FILTER (WHERE inbox.applied IS NULL AND r.accepts) < max(e.position) FILTER (WHERE inbox.applied)
        )
        SELECT counts || coalesce(jsonb_object_agg(consumer_id, number + coalesce((counts ->> consumer_id)::bigint, 0)), '{}') INTO counts
          FROM (SELECT consumer_id, count(*) AS number FROM reordered GROUP BY consumer_id) AS counted;
    END LOOP;
    RETURN counts;
END $$;

-- Stores the ordering keys of the delivered events that match a new bulk action's filter, and counts what would be sent.
-- `selected` is null for an unknown or unfinished report, and -1 if the statement timed out.
CREATE OR REPLACE FUNCTION select_republish(
    bulk text, OUT selected bigint, OUT matched bigint, OUT scopes bigint, OUT past_horizon bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = off SET enable_hashjoin = on SET enable_seqscan = on SET plan_cache_mode = force_custom_plan
    SET work_mem = '64MB'
AS $$
#variable_conflict use_variable
DECLARE
    -- An event that this function does not see is sent in a batch that opens after this time.
    started      timestamptz := clock_timestamp();
    wanted       jsonb := (SELECT jsonb_strip_nulls(b.filter::jsonb) FROM outbox_bulk b WHERE b.bulk_id = bulk);
    report       text := wanted #>> '{republish,report}';
    since        timestamptz := timestamptz 'epoch' + (wanted #>> '{republish,since}' || ' us')::interval;
    until        timestamptz := timestamptz 'epoch' + (wanted #>> '{republish,until}' || ' us')::interval;
    destinations jsonb := wanted -> 'destinations';
    tenants      jsonb := wanted -> 'tenants';
    latest       bigint := coalesce((SELECT max(position) FROM outbox_event), 0);
    -- Positions are only roughly in the order of `created_at`.
    low          bigint := CASE WHEN since IS NULL THEN 0 ELSE position_at(since - interval '10 s') END;
    high         bigint := CASE WHEN until IS NULL THEN latest ELSE position_at(until + interval '10 s') END;
    candidates   bigint[];
    -- All events of the selected keys, if they can be found without a scan.
    complete     bigint[];
    sample       bigint[];
    earliest     bigint;
    horizon      timestamptz;
    has_readers  boolean := EXISTS (SELECT FROM outbox_subscriber);
    resent       bigint[];
    resent_keys  bigint[];
BEGIN
    IF wanted ? 'aggregate' THEN
        candidates := aggregate_positions(wanted ->> 'aggregate');
        -- Only the record format lets different aggregate ids share a key.
        IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = ANY (candidates) AND e.wire_format = 'record') THEN
            complete := candidates;
        END IF;
    END IF;

    IF report IS NOT NULL THEN
        IF NOT EXISTS (SELECT FROM outbox_verification v WHERE v.report_id = report AND v.finished_at IS NOT NULL) THEN
            RETURN;
        END IF;
        candidates := ARRAY(SELECT i.position FROM outbox_verification_item i
                             WHERE i.report_id = report AND (candidates IS NULL OR i.position = ANY (candidates)));
    END IF;

    IF complete IS NULL THEN
        sample := coalesce(candidates, ARRAY(
            SELECT e.position FROM outbox_event e
             WHERE e.position BETWEEN low AND high AND (since IS NULL OR e.created_at >= since) AND (until IS NULL OR e.created_at < until)
             ORDER BY e.position LIMIT 10000));
        IF cardinality(sample) < 10000 THEN
            candidates := sample;
            complete := key_successors(sample);
        END IF;
    END IF;

    WITH undelivered AS MATERIALIZED (
        SELECT position FROM undelivered_positions() AS position
    ), chosen AS MATERIALIZED (
        SELECT e.partition_key_text, min(e.position) AS first_position, count(*) AS events
          FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
         WHERE e.position BETWEEN low AND high AND (candidates IS NULL OR e.position = ANY (candidates))
           AND (since IS NULL OR e.created_at >= since) AND (until IS NULL OR e.created_at < until)
           AND (destinations IS NULL OR destinations ? c.destination)
           AND (tenants IS NULL OR tenants ? coalesce(head(e.envelope_bytes)::json ->> 'tenantId', 'system'))
           AND NOT EXISTS (SELECT FROM undelivered u WHERE u.position = e.position)
         GROUP BY e.partition_key_text
    ), stored AS (
        INSERT INTO outbox_republish_key (partition_key_text, bulk_id, first_position, next_position)
        SELECT k.partition_key_text, bulk, k.first_position, k.first_position FROM chosen k
    )
    SELECT (SELECT coalesce(sum(k.events), 0) FROM chosen k), (SELECT count(*) FROM chosen), min(e.position), count(*),
           count(*) FILTER (WHERE e.created_at + c.requeue_horizon <= started), min(e.created_at + c.requeue_horizon),
           array_agg(e.position) FILTER (WHERE has_readers), array_agg(k.first_position) FILTER (WHERE has_readers)
      INTO selected, scopes, earliest, matched, past_horizon, horizon, resent, resent_keys
      FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
      JOIN chosen k ON k.partition_key_text = e.partition_key_text AND e.position >= k.first_position
     WHERE e.position BETWEEN (SELECT min(k.first_position) FROM chosen k) AND latest
       AND (complete IS NULL OR e.position = ANY (complete))
       AND NOT EXISTS (SELECT FROM undelivered u WHERE u.position = e.position);

    IF matched = 0 THEN
        selected := 0;
        RETURN;
    END IF;

    INSERT INTO outbox_republish (bulk_id, epoch, selected, past_horizon, horizon_at, first_position, last_position,
                                  scanned_to, batches_to)
    SELECT bulk, g.epoch, selected, past_horizon, horizon, earliest, latest,
           CASE WHEN complete IS NULL THEN earliest - 1 ELSE latest END, started
      FROM outbox_gate g;

    PERFORM add_republish_items(bulk, complete);
    IF matched > scopes THEN
        UPDATE outbox_republish r SET out_of_order = republish_reordering(resent, resent_keys, started + interval '10 s') WHERE r.bulk_id = bulk;
    END IF;

    UPDATE outbox_bulk b SET matched = matched, scopes = scopes WHERE b.bulk_id = bulk;
EXCEPTION WHEN query_canceled THEN
    selected := -1;
END $$;

-- Stores those of the events that belong to an unfinished key of the republish.
CREATE OR REPLACE FUNCTION add_republish_items(bulk text, positions bigint[]) RETURNS void LANGUAGE sql
    SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off
AS $$
    INSERT INTO outbox_republish_item (bulk_id, first_position, position)
    SELECT bulk, k.first_position, e.position
      FROM outbox_event e CROSS JOIN LATERAL (
            SELECT k.* FROM outbox_republish_key k
             WHERE k.partition_key_text = e.partition_key_text ORDER BY k.partition_key_text, k.bulk_id OFFSET 0) AS k
     WHERE e.position = ANY (positions) AND k.bulk_id = bulk AND e.position >= k.next_position
        ON CONFLICT DO NOTHING
$$;

-- Collects a bounded number of a republish's events, and returns whether it now has every one that was delivered or is in
-- flight. If so, all lanes are locked, and that stays true until the transaction ends.
CREATE OR REPLACE FUNCTION collect_republish(bulk text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job       outbox_republish;
    positions bigint[];
    cutoff    timestamptz;
BEGIN
    SELECT * INTO STRICT job FROM outbox_republish r WHERE r.bulk_id = bulk;
    -- After the clock was set back, the times of batches no longer show which are new, so scan by position again.
    IF job.batches_to > clock_timestamp() THEN
        UPDATE outbox_republish r
           SET scanned_to = r.first_position - 1, last_position = greatest(r.last_position, (SELECT max(position) FROM outbox_event)),
               batches_to = now()
         WHERE r.bulk_id = bulk RETURNING * INTO job;
    END IF;

    IF job.scanned_to < job.last_position THEN
        positions := ARRAY(SELECT e.position FROM outbox_event e
                            WHERE e.position > job.scanned_to AND e.position <= job.last_position ORDER BY e.position LIMIT 20000);
        PERFORM add_republish_items(bulk, positions);
        UPDATE outbox_republish r SET scanned_to = coalesce(positions[20000], job.last_position) WHERE r.bulk_id = bulk;
        IF cardinality(positions) = 20000 THEN
            RETURN false;
        END IF;
    END IF;

    -- The relay writes a batch under its lane's lock, so none can appear later with an earlier time.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    SELECT written_at INTO cutoff FROM (
        SELECT w.written_at, sum(octet_length(w.positions)) OVER (ORDER BY w.written_at ROWS UNBOUNDED PRECEDING) AS bytes
          FROM outbox_window w WHERE w.written_at > job.batches_to AND w.phase = 'OPENED') AS opened
     WHERE bytes > 10000 LIMIT 1;

    PERFORM add_republish_items(bulk, ARRAY(
        SELECT unnest(numbers(w.positions)) FROM outbox_window w
         WHERE w.written_at > job.batches_to AND w.written_at <= coalesce(cutoff, 'infinity') AND w.phase = 'OPENED'));
    UPDATE outbox_republish r SET batches_to = coalesce(cutoff, clock_timestamp()) WHERE r.bulk_id = bulk;
    RETURN cutoff IS NULL;
END $$;

-- Those of the events that are in a batch of a live worker. Unlike `outbox_status`, it reads each batch once.
CREATE OR REPLACE FUNCTION in_flight(positions bigint[]) RETURNS SETOF bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH pending AS MATERIALIZED (
        SELECT w.lane, w.position
          FROM outbox_event_lane e
         CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w
                              WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane AND w.position = e.position OFFSET 0) AS w
         WHERE e.position = ANY (positions)
    ), opened AS MATERIALIZED (
        SELECT o.window_id, o.lane, o.written_at, o.positions
          FROM (SELECT lane, array_agg(position) AS positions FROM pending GROUP BY lane) AS p
         CROSS JOIN batches_around(p.lane, 'OPENED', p.positions) AS id
         CROSS JOIN LATERAL (SELECT * FROM outbox_window o WHERE (o.window_id, o.phase) = (id, 'OPENED') OFFSET 0) AS o
    )
    SELECT unnest(numbers(o.positions)) FROM opened o
      JOIN outbox_lane l ON l.lane = o.lane AND o.written_at >= l.owned_since
      JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
     WHERE NOT EXISTS (SELECT FROM outbox_window s WHERE s.window_id = o.window_id AND s.phase <> 'OPENED' OFFSET 0)
    INTERSECT
    SELECT position FROM pending
$$;

-- Processes the next `most` events of a republish, key by key, and starts no key after `last_key`. Returns the positions
-- that it handed to `resend`, how many of them were queued, how many events it processed, and the last key it reached.
CREATE OR REPLACE FUNCTION republish_keys(
    bulk text, most bigint, last_key bigint, OUT handed bigint[], OUT queued bigint, OUT processed bigint, OUT reached bigint
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    item_keys bigint[];
    items     bigint[];
    busy      bigint[];
    released  text[];
BEGIN
    SELECT array_agg(first_position), array_agg(position), max(first_position) INTO item_keys, items, reached
      FROM (SELECT * FROM outbox_republish_item i WHERE i.bulk_id = bulk AND i.first_position <= last_key
             ORDER BY i.bulk_id, i.first_position, i.position LIMIT most) AS next;

    -- An event in flight would reach the topic before its predecessors, so its key stops there until it has a result.
    busy := ARRAY(SELECT e.position FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                   WHERE e.position = ANY (ARRAY(SELECT in_flight(items))) AND c.ordered);
    SELECT array_agg(key), array_agg(position), count(*) INTO item_keys, items, processed
      FROM (SELECT *, bool_or(position = ANY (busy)) OVER (PARTITION BY key ORDER BY position) AS stopped
              FROM unnest(item_keys, items) AS item (key, position)) AS item
     WHERE NOT stopped;

    DELETE FROM outbox_republish_item WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM outbox_republish_item i WHERE (i.bulk_id, i.first_position, i.position) = (bulk, item.key, item.position))
          FROM unnest(item_keys, items) AS item (key, position)));

    handed := ARRAY(SELECT e.position FROM outbox_event_lane e
                     WHERE e.position = ANY (items) AND NOT EXISTS (
                            SELECT FROM outbox_waiting w
                             WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane AND w.position = e.position OFFSET 0));

    -- Without more events, the remaining keys are empty.
    WITH done AS (
        DELETE FROM outbox_republish_key WHERE ctid = ANY (ARRAY(
            SELECT k.ctid FROM outbox_republish_key k
             WHERE k.bulk_id = bulk AND k.first_position <= coalesce(reached, last_key) AND NOT EXISTS (
                    SELECT FROM outbox_republish_item i WHERE i.bulk_id = bulk AND i.first_position = k.first_position OFFSET 0)
             ORDER BY k.bulk_id, k.first_position LIMIT most + 10000))
        RETURNING partition_key_text, barrier
    )
    SELECT array_agg(partition_key_text) FILTER (WHERE barrier IS NOT NULL) INTO released FROM done;

    UPDATE outbox_republish_key k
       SET next_position = taken.positions[cardinality(taken.positions)] + 1, barrier = coalesce((
            SELECT max(s.position) FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
             WHERE s.position = ANY (ARRAY(SELECT unnest(taken.positions) INTERSECT SELECT unnest(handed)))
               AND c.ordered AND is_resendable(s.state)), k.barrier)
      FROM (SELECT key, array_agg(position ORDER BY position) AS positions
              FROM unnest(item_keys, items) AS item (key, position) GROUP BY key) AS taken
     WHERE k.bulk_id = bulk AND k.first_position = taken.key;

    queued := resend(handed);
    PERFORM release_scope(key) FROM unnest(released) AS key;
END $$;

-- One bounded step of a republish whose `outbox_bulk` row the caller has locked. The caller saves the progress and writes
-- the audit row. `dropped` counts, at the end, the previewed events that were not sent; `work` is 0 if it has to wait.
CREATE OR REPLACE FUNCTION republish_batch(
    bulk text, most bigint, OUT queued bigint, OUT dropped bigint, OUT work bigint, OUT first_position bigint,
    OUT last_position bigint, OUT started_to bigint, OUT finished boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_bitmapscan = off SET jit = off
AS $$
#variable_conflict use_variable
DECLARE
    action  outbox_bulk;
    current boolean := EXISTS (SELECT FROM outbox_republish r JOIN outbox_gate USING (epoch) WHERE r.bulk_id = bulk);
    step    record;
BEGIN
    SELECT * INTO STRICT action FROM outbox_bulk b WHERE b.bulk_id = bulk;
    SELECT 0, 0, 1, action.done_to INTO queued, dropped, work, started_to;
    IF action.state IN ('CANCELLED', 'DONE') AND NOT (current AND EXISTS (
        SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk AND k.first_position <= action.done_to
    )) THEN
        DELETE FROM outbox_republish_item WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_item i WHERE i.bulk_id = bulk LIMIT 20000));
        IF NOT FOUND THEN
            DELETE FROM outbox_republish_key WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_key k WHERE k.bulk_id = bulk LIMIT 20000));
        END IF;
    ELSIF collect_republish(bulk) THEN
        step := republish_keys(bulk, most, CASE WHEN action.state = 'RUNNING' THEN 9223372036854775807 ELSE action.done_to END);
        SELECT step.queued, step.processed, greatest(step.reached, action.done_to), min(position), max(position)
          INTO queued, work, started_to, first_position, last_position FROM unnest(step.handed) AS position;
    END IF;

    finished := NOT EXISTS (SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk);
    IF finished AND action.state <> 'CANCELLED' THEN
        dropped := greatest(action.matched - action.applied - queued, 0);
    END IF;

    UPDATE outbox_bulk b SET matched = b.applied + queued WHERE b.bulk_id = bulk AND b.matched < b.applied + queued;
    -- Leaves the lanes to the relay for half as long as this transaction took.
    UPDATE outbox_republish r SET finished = finished, next_batch_at = clock_timestamp() + (clock_timestamp() - now()) / 2
     WHERE r.bulk_id = bulk;
END $$;

-- Adds the keys of events that were just resent to a republish of their later events, and starts it after the `last`
-- call. It is discarded if no such event was sent. Call it with ascending positions.
CREATE OR REPLACE FUNCTION republish_successors(bulk text, positions bigint[], last boolean) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job   outbox_republish;
    later bigint[];
BEGIN
    IF positions <> '{}' THEN
        INSERT INTO outbox_bulk (bulk_id, disposition, filter, matched, scopes, waiting, canary, rate, operator)
        VALUES (bulk, 'REMEDIATE_AND_REQUEUE', '{"republish":{}}', 0, 0, 0, 0, 0, 'local:' || session_user) ON CONFLICT DO NOTHING;
        INSERT INTO outbox_republish (bulk_id, epoch, first_position, last_position, scanned_to, batches_to)
        SELECT bulk, g.epoch, low, low, low, now() FROM outbox_gate g, (SELECT min(one) FROM unnest(positions) AS one) AS first (low)
            ON CONFLICT DO NOTHING;
        INSERT INTO outbox_republish_key (partition_key_text, bulk_id, first_position, next_position)
        SELECT e.partition_key_text, bulk, max(e.position), max(e.position) + 1 FROM outbox_event e
         WHERE e.position = ANY (positions) GROUP BY e.partition_key_text
            ON CONFLICT (partition_key_text, bulk_id) DO UPDATE
           SET first_position = excluded.first_position, next_position = excluded.next_position;
    END IF;

    SELECT r.* INTO job FROM outbox_republish r JOIN outbox_bulk b USING (bulk_id) WHERE bulk_id = bulk AND b.state = 'PREVIEWED';
    IF NOT (FOUND AND last) THEN
        RETURN;
    END IF;

    -- Beyond this many events, the republish itself finds out.
    IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position > job.first_position
                   OFFSET least(100000, 2000 + 10 * (SELECT count(*) FROM outbox_republish_key k WHERE k.bulk_id = bulk) + cardinality(positions))) THEN
        later := ARRAY(SELECT e.position FROM outbox_event e
                        WHERE e.position > job.first_position AND e.position >= (
                                SELECT k.next_position FROM outbox_republish_key k
                                 WHERE k.partition_key_text = e.partition_key_text AND k.bulk_id = bulk));
        IF NOT EXISTS (SELECT unnest(later) EXCEPT SELECT undelivered_positions() UNION ALL SELECT in_flight(later)) THEN
            DELETE FROM outbox_republish_key k WHERE k.bulk_id = bulk;
            DELETE FROM outbox_republish r WHERE r.bulk_id = bulk;
            DELETE FROM outbox_bulk b WHERE b.bulk_id = bulk;
            RETURN;
        END IF;
    END IF;

    UPDATE outbox_republish r SET last_position = (SELECT max(position) FROM outbox_event), batches_to = now() WHERE r.bulk_id = bulk;
    UPDATE outbox_bulk b
       SET state = 'RUNNING', paced_to = now(), scopes = (SELECT count(*) FROM outbox_republish_key k WHERE k.bulk_id = bulk)
     WHERE b.bulk_id = bulk;
END $$;
-- Current definitions of the functions for retention. A step reads a page before it filters, so its cost does not depend on
-- how many events must be kept. The events of contracts without a period of their own have the cursor of period 0.
SET LOCAL search_path = countersign, pg_temp;

-- The events that were resolved before `cutoff`, have no legal hold and are not reported as missing. An event is resolved
-- by a settled batch, an operator's decision (O4) or a CDC proof. It has no settings, so that it is inlined into its
-- caller's statement.
CREATE OR REPLACE FUNCTION resolved_before(cutoff timestamptz) RETURNS TABLE ("position" bigint, placed_at timestamptz)
    LANGUAGE sql STABLE
AS $$
        SELECT e.position, e.placed_at FROM outbox_event_lane e
          LEFT JOIN outbox_delivery d ON d.position = e.position
         WHERE coalesce(d.written_at < cutoff, true)
           AND NOT EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position)
           AND e.position < (SELECT republish_floor())
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_discrepancy m WHERE m.position = e.position AND m.acknowledged_at IS NULL)
           AND CASE WHEN d.state <> 'READY' THEN d.state IN ('SKIPPED', 'COMPENSATED', 'LEGACY_ACCEPTED_UNVERIFIED')
                    WHEN e.lane IS NULL THEN e.position < (SELECT cdc_proved_below())
                         AND (SELECT c.dispatch_authority = 'CDC' FROM outbox_event c WHERE c.position = e.position)
                    ELSE coalesce((SELECT s.written_at < cutoff FROM outbox_window s
                                    WHERE s.lane = e.lane AND s.last_position >= e.position AND s.phase = 'SETTLED'
                                    ORDER BY s.last_position LIMIT 1),
                                  -- An event that was acknowledged as missing may have no batch.
                                  (SELECT max(m.acknowledged_at) < cutoff FROM outbox_discrepancy m WHERE m.position = e.position)) END
$$;

-- Replaces the retention periods of these contract versions; a null period restores the profile's. Audits each change.
CREATE OR REPLACE FUNCTION publish_retention(contracts text[], versions integer[], periods interval[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    change record;
BEGIN
    FOR change IN SELECT given.* FROM unnest(contracts, versions, periods) AS given (contract_id, payload_version, period)
                    LEFT JOIN outbox_contract_retention r USING (contract_id, payload_version)
                   WHERE given.period IS DISTINCT FROM r.period LOOP
        -- Waits for `retention_step`, which then starts again from the oldest event.
        LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
        DELETE FROM outbox_contract_retention WHERE (contract_id, payload_version) = (change.contract_id, change.payload_version);
        INSERT INTO outbox_contract_retention SELECT change.contract_id, change.payload_version, change.period WHERE change.period IS NOT NULL;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'set_retention', change.contract_id,
                json_build_object('payloadVersion', change.payload_version, 'seconds', extract(epoch FROM change.period)::bigint));
    END LOOP;
END $$;

DROP FUNCTION IF EXISTS queue_expired(interval, interval, bigint, timestamptz), delete_expired(bigint[], timestamptz[], timestamptz, bigint);

-- Deletes the first `most` of the candidates that were resolved before `cutoff`, and returns their positions in order.
CREATE OR REPLACE FUNCTION expire_events(candidates bigint[], cutoff timestamptz, most bigint) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    positions bigint[];
    placed    timestamptz[];
BEGIN
    SELECT array_agg(r.position), array_agg(r.placed_at) INTO positions, placed FROM (
        SELECT e.* FROM unnest(candidates) AS one
         CROSS JOIN LATERAL (SELECT * FROM resolved_before(cutoff) e WHERE e.position = one OFFSET 0) AS e LIMIT most) AS r;
    IF positions IS NULL THEN
        RETURN '{}';
    END IF;

    PERFORM note_expiry(positions, cutoff);
    WITH resolved AS MATERIALIZED (
        SELECT * FROM unnest(positions, placed) AS given (position, placed_at)
    ), old AS MATERIALIZED (
        -- A position that is pending in any lane is kept, not only one in the event's own lane.
        SELECT * FROM resolved WHERE position NOT IN (
            SELECT w.position FROM outbox_lane l CROSS JOIN LATERAL (
                SELECT w.position FROM outbox_waiting w
                 WHERE w.lane = l.lane AND w.position BETWEEN positions[1] AND positions[cardinality(positions)] OFFSET 0) AS w
            INTERSECT SELECT position FROM resolved)
    ), placements AS (
        -- A row that a concurrent resend has written stays, and its foreign key then rolls this statement back.
        DELETE FROM outbox_placement p
         WHERE p.position = ANY (ARRAY(SELECT position FROM old WHERE placed_at IS NOT NULL))
           AND p.placed_at = placed[width_bucket(p.position, positions)]
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position = ANY (ARRAY(SELECT position FROM old))
    ), events AS (
        DELETE FROM outbox_event WHERE position = ANY (ARRAY(SELECT position FROM old)) RETURNING position
    )
    SELECT ARRAY(SELECT position FROM events ORDER BY 1) INTO positions;
    RETURN positions;
END $$;

-- Examines a page of the events that a period's cursor had to keep, in rotation, and a page of those that it has not reached.
CREATE OR REPLACE FUNCTION expire_period(
    INOUT progress outbox_retention_cursor, cutoff timestamptz, most bigint, page bigint, OUT removed bigint, OUT more boolean
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    bound  bigint := least(position_at(cutoff), republish_floor(), (SELECT coalesce(max(position) + 1, 0) FROM outbox_event));
    start  bigint := progress.next_position;
    events bigint[] := ARRAY(SELECT due.position FROM outbox_retention_due due
                              WHERE due.period = progress.period AND due.position > progress.rechecked_to ORDER BY due.position LIMIT page);
    gone   bigint[] := expire_events(ARRAY(SELECT one FROM unnest(events) AS one WHERE one < bound), cutoff, most);
BEGIN
    DELETE FROM outbox_retention_due due
     WHERE due.period = progress.period AND due.position BETWEEN events[1] AND events[cardinality(events)]
       AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = due.position OFFSET 0);
    more := FOUND AND (cardinality(events) = page OR progress.rechecked_to > 0);
    removed := cardinality(gone);
    IF removed >= most THEN
        RETURN;
    END IF;

    progress.rechecked_to := CASE WHEN cardinality(events) = page THEN events[page] ELSE 0 END;

    -- A long transaction or an import can commit events below the cursor, so it starts over if that is cheap, and else daily.
    IF (SELECT position FROM outbox_event ORDER BY position OFFSET page / 10 LIMIT 1) < start IS NOT TRUE THEN
        start := 0;
    END IF;

    SELECT CASE WHEN count(*) = page THEN max(e.position) + 1 ELSE greatest(start, bound) END,
           array_agg(e.position ORDER BY e.position) FILTER (WHERE coalesce(r.period, '0') = progress.period)
      INTO progress.next_position, events
      FROM (SELECT position, contract_id, payload_version FROM outbox_event WHERE position >= start AND position < bound
             ORDER BY position LIMIT page) AS e
      LEFT JOIN outbox_contract_retention r USING (contract_id, payload_version);

    gone := expire_events(events, cutoff, most - removed);
    removed := removed + cardinality(gone);
    IF removed >= most THEN
        progress.next_position := gone[cardinality(gone)] + 1;
    END IF;

    INSERT INTO outbox_retention_due
    SELECT progress.period, one FROM unnest(positions_except(events, gone)) AS one WHERE one < progress.next_position ON CONFLICT DO NOTHING;
    IF progress.next_position >= bound AND progress.started_at < clock_timestamp() - interval '1 day' THEN
        progress.started_at := clock_timestamp();
        progress.next_position := 0;
    END IF;
    more := more OR progress.next_position < bound;
END $$;

-- Deletes the batch records and proofs from before `cutoff` whose events are gone. It examines the page of records that follows
-- the time `after`, in rotation.
CREATE OR REPLACE FUNCTION expire_history(INOUT after timestamptz, cutoff timestamptz, page bigint, OUT more boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- A batch has two records, and may hold a single event.
    last timestamptz := (SELECT written_at FROM outbox_window WHERE written_at > after AND written_at < cutoff
                          ORDER BY written_at OFFSET 2 * page LIMIT 1);
BEGIN
    DELETE FROM outbox_window w
     WHERE w.written_at > after AND w.written_at <= coalesce(last, cutoff)
       AND NOT EXISTS (SELECT FROM outbox_window o
                        WHERE o.window_id = w.window_id
                          AND EXISTS (SELECT FROM outbox_event e WHERE e.position BETWEEN o.first_position AND o.last_position OFFSET 0)
                       OFFSET 0);
    more := FOUND AND last IS NOT NULL;
    after := coalesce(last, '-infinity');
    DELETE FROM outbox_cdc_proof p
     WHERE p.id = ANY (ARRAY(SELECT id FROM outbox_cdc_proof ORDER BY id LIMIT page)) AND p.proved_at < cutoff
       AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position BETWEEN p.first_position AND p.last_position);
END $$;

-- Deletes up to `most` inbox rows of subscriptions that were retired before `cutoff` and have applied nothing since, and returns
-- their number. It records the deletion as a consumer's own cleanup does, in case the subscription comes back.
CREATE OR REPLACE FUNCTION trim_retired_inboxes(cutoff timestamptz, most bigint) RETURNS bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH RECURSIVE inbox (name) AS (
        SELECT min(consumer_id) FROM inbox_consumption
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_consumption WHERE consumer_id > name) FROM inbox WHERE name IS NOT NULL
    ), retired AS MATERIALIZED (
        SELECT name FROM inbox
         WHERE CASE WHEN NOT EXISTS (SELECT FROM inbox_subscription s WHERE s.consumer_id = name) THEN
               (SELECT max(a.acted_at) FROM outbox_audit a WHERE a.subject = name COLLATE "default" AND a.act = 'retire_subscription')
               BETWEEN (SELECT max(c.applied_at) FROM inbox_consumption c WHERE c.consumer_id = name) AND cutoff END
    ), gone AS (
        DELETE FROM inbox_consumption WHERE ctid = ANY (ARRAY(
            SELECT c.ctid FROM retired CROSS JOIN LATERAL (
                SELECT ctid FROM inbox_consumption WHERE consumer_id = name ORDER BY applied_at LIMIT most) AS c LIMIT most))
        RETURNING consumer_id, effect_generation, applied_at
    ), noted AS (
        INSERT INTO inbox_forgotten AS f
        SELECT consumer_id, effect_generation, max(applied_at) + interval '1 hour' FROM gone GROUP BY consumer_id, effect_generation
            ON CONFLICT (consumer_id, effect_generation) DO UPDATE SET before = greatest(f.before, excluded.before)
    )
    SELECT count(*) FROM gone
$$;

-- Deletes up to `most` events that were resolved more than `older_than` ago, or longer ago than their contract's own period.
-- Batch records and proofs are deleted at twice `older_than`, once their events are gone. `more` means that another step is
-- due at once. No role has the DELETE privilege on events; this function and an erasure are the only ways.
CREATE OR REPLACE FUNCTION retention_step(older_than interval, most bigint, page bigint, OUT removed bigint, OUT more boolean)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    progress outbox_retention_cursor;
    step     record;
BEGIN
    LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
    -- The cursors of release 0.1.2 depend on the default period.
    IF EXISTS (SELECT FROM outbox_retention_cursor WHERE default_period <> '0') THEN
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
    END IF;

    INSERT INTO outbox_retention_cursor (period, default_period, next_position)
    SELECT period, '0', 0 FROM (SELECT period FROM outbox_contract_retention UNION SELECT '0') AS periods ON CONFLICT DO NOTHING;
    removed := 0;
    more := trim_retired_inboxes(clock_timestamp() - older_than, page) = page;
    more := trim_contract_uses(page) = page OR more;

    FOR progress IN SELECT * FROM outbox_retention_cursor ORDER BY coalesce(nullif(period, '0'), older_than) LOOP
        IF progress.period = '0' THEN
            step := expire_history(progress.batches_to, clock_timestamp() - 2 * older_than, page);
            progress.batches_to := step.after;
            more := more OR step.more;
        END IF;

        IF removed < most THEN
            step := expire_period(progress, clock_timestamp() - coalesce(nullif(progress.period, '0'), older_than), most - removed, page);
            progress := step.progress;
            removed := removed + step.removed;
            more := more OR step.more OR removed >= most;
        END IF;

        UPDATE outbox_retention_cursor c
           SET (next_position, started_at, rechecked_to, batches_to)
             = (progress.next_position, progress.started_at, progress.rechecked_to, progress.batches_to)
         WHERE c.period = progress.period AND c <> progress;
    END LOOP;
END $$;

-- Takes steps until `most` events are deleted, a step deletes none or two seconds have passed. Returns their number.
CREATE OR REPLACE FUNCTION remove_old(older_than interval, most bigint) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '2 seconds';
    removed  bigint := 0;
    step     record;
BEGIN
    LOOP
        step := retention_step(older_than, most - removed, least(greatest(most, 5000), 10000000));
        removed := removed + step.removed;
        IF removed >= most OR step.removed = 0 OR NOT step.more OR clock_timestamp() > deadline THEN
            RETURN removed;
        END IF;
    END LOOP;
END $$;

-- Cancels bulk selections that were not started within `older_than`, and deletes the items of finished ones and
-- the verifications of that age. An erasure that was not applied is cancelled after 30 days at the earliest.
CREATE OR REPLACE FUNCTION forget_selections(older_than interval, most bigint) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE outbox_erasure SET state = 'CANCELLED', aggregate_id = NULL
     WHERE state IN ('PREVIEWED', 'APPROVED') AND requested_at < clock_timestamp() - greatest(older_than, '30 days');
    UPDATE outbox_bulk SET state = 'CANCELLED'
     WHERE state = 'PREVIEWED' AND selected_at < clock_timestamp() - older_than;
    DELETE FROM inbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN inbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);
    DELETE FROM outbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);
    DELETE FROM outbox_verification_item WHERE (report_id, position) IN (
        SELECT i.report_id, i.position FROM outbox_verification v JOIN outbox_verification_item i USING (report_id)
         WHERE v.lease_until < clock_timestamp() AND v.requested_at < clock_timestamp() - older_than LIMIT most);
    -- A report that has lost items is marked as failed, so that no republish uses it.
    UPDATE outbox_verification SET state = 'FAILED', finished_at = NULL, error = 'the report is older than the retention period'
     WHERE state <> 'FAILED' AND lease_until < clock_timestamp() AND requested_at < clock_timestamp() - older_than;
    DELETE FROM outbox_verification v
     WHERE v.state = 'FAILED' AND v.requested_at < clock_timestamp() - older_than
       AND NOT EXISTS (SELECT FROM outbox_verification_item i WHERE i.report_id = v.report_id)
$$;
-- Current definitions of the functions for subscriptions that were renamed or removed.
SET LOCAL search_path = countersign, pg_temp;

-- The rule: whether a process serves a subscription. Members report every 2 seconds.
CREATE OR REPLACE FUNCTION is_served(consumer text) RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM inbox_partition WHERE consumer_id = consumer AND reported_at > clock_timestamp() - interval '1 minute')
$$;

-- The subscriptions that have stored records and no process. It probes the index once per subscription, and counts up to
-- 10,000 records of each.
CREATE OR REPLACE FUNCTION unserved_subscriptions() RETURNS TABLE (consumer text, records bigint)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH RECURSIVE storing (name) AS (
        SELECT min(consumer_id) FROM inbox_hold
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_hold WHERE consumer_id > name) FROM storing WHERE name IS NOT NULL
    )
    SELECT name, (SELECT count(*) FROM (SELECT FROM inbox_hold WHERE consumer_id = name LIMIT 10000) AS counted)
      FROM storing WHERE name IS NOT NULL AND NOT is_served(name)
$$;

-- Removes a subscription and returns the audit details. Its stored records count as skipped. With a `successor`, those
-- that it has neither applied nor stored become its own, ahead of its later records of the same key. Their offsets are
-- negative, as after a topic's recreation, so that they cannot collide with records that the successor reads.
CREATE OR REPLACE FUNCTION retire_subscription(consumer text, successor text) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    source      record;
    moved       bigint;
    transferred bigint := 0;
    discarded   bigint;
    replays     text[];
BEGIN
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash FROM inbox_hold
     WHERE consumer_id = consumer AND event_id IS NOT NULL
        ON CONFLICT DO NOTHING;

    DELETE FROM inbox_hold h
     WHERE consumer_id = consumer
       AND (effect_generation > 0 OR topic NOT IN (SELECT topic FROM inbox_subscription WHERE consumer_id = successor)
            -- Other producers' records can have equal values.
            OR (envelope_sha256, coalesce(event_id, ''), coalesce(record_key, '')) IN (
                SELECT envelope_sha256, coalesce(event_id, ''), coalesce(record_key, '') FROM inbox_hold WHERE consumer_id = successor AND effect_generation = 0)
            OR EXISTS (SELECT FROM inbox_consumption c
                        WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id) = (successor, 0, h.tenant_scope, h.event_id)
                       OFFSET 0));
    GET DIAGNOSTICS discarded = ROW_COUNT;

    FOR source IN SELECT a.topic, b.cluster_id, b.topic_id,
                         -- Another incarnation of the topic may have fewer partitions, so its records go to the first.
                         ((a.topic_id = b.topic_id) IS TRUE)::integer AS same
                    FROM inbox_subscription a LEFT JOIN inbox_subscription b ON (b.consumer_id, b.topic) = (consumer, a.topic)
                   WHERE a.consumer_id = successor LOOP
        UPDATE inbox_hold
           SET consumer_id = successor, partition = partition * source.same, record_offset = -came, row_version = row_version + 1,
               scope = CASE WHEN record_key IS NULL THEN convert_to(partition * source.same || '/' || -came, 'UTF8') ELSE scope END,
               original_cluster_id = coalesce(original_cluster_id, source.cluster_id),
               original_topic_id = coalesce(original_topic_id, source.topic_id),
               original_partition = coalesce(original_partition, partition), original_offset = coalesce(original_offset, record_offset),
               -- The failures were those of the former receiver.
               trouble = NULL, reason = NULL, released = false, attempts = 0, retry_at = NULL, failures = '[]'
         WHERE consumer_id = consumer AND topic = source.topic;
        GET DIAGNOSTICS moved = ROW_COUNT;
        transferred := transferred + moved;
    END LOOP;

    WITH cancelled AS (
        UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the subscription was retired'
         WHERE consumer_id = consumer AND state NOT IN ('DONE', 'CANCELLED') RETURNING replay_id
    )
    SELECT coalesce(array_agg(replay_id ORDER BY replay_id), '{}') INTO replays FROM cancelled;

    -- A handover would wait for its group for ever.
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT name FROM unnest(groups) AS name
                           WHERE name NOT IN (SELECT group_id FROM inbox_subscription GROUP BY group_id HAVING bool_and(consumer_id = consumer)));

    DELETE FROM inbox_pause WHERE consumer_id = consumer;
    DELETE FROM inbox_incident WHERE consumer_id = consumer;
    DELETE FROM inbox_delivery_count WHERE consumer_id = consumer;
    DELETE FROM inbox_group_prefix WHERE consumer_id = consumer;
    DELETE FROM inbox_subscription WHERE consumer_id = consumer;
    RETURN json_build_object('transferred', transferred, 'discarded', discarded, 'cancelledReplays', replays);
END $$;
-- Current definitions of the functions for scheduled events.
--
-- Both cancelling an event and moving it to the outbox delete its row, so exactly one of them succeeds. The envelope is fixed
-- when scheduling, so that a move which is repeated after a restore sends the same event. Its event index, 2^30, keeps its
-- sequence apart from the aggregate's own versions. Replacing an event under its key gives the row a new id, because one id
-- must never have two contents.
SET LOCAL search_path = countersign, pg_temp;

-- Stores an event that enters the outbox at `deliver_at`, in place of the pending event of `key`, which may be null. The time's
-- type is polymorphic, because a timestamptz parameter would give the session's zone to a time without one.
CREATE OR REPLACE FUNCTION store_schedule(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer, event_id text,
    occurred_at timestamptz, correlation_id text, causation_id text, traceparent text, tracestate text, tenant_id text, schema_sha256 text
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

    INSERT INTO outbox_scheduled (schedule_key, number, due_at, attempt_at, payload_version, event_id, contract_id, destination,
        tenant_scope, aggregate_type, aggregate_id, traceparent, tracestate, schema_sha256, envelope_bytes, envelope_sha256)
    SELECT key, built.place, due, due, version, built.event_id, contract, r.destination, coalesce(tenant_id, 'system'), r.aggregate_type,
           aggregate_id, built.traceparent, built.tracestate, schema_sha256, built.envelope, built.envelope_sha256
      FROM outbox_route r WHERE (r.contract_id, r.payload_version) = (contract, version)
        ON CONFLICT (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL DO UPDATE
       SET number = excluded.number, due_at = excluded.due_at, attempt_at = excluded.attempt_at, payload_version = excluded.payload_version,
           event_id = excluded.event_id, contract_id = excluded.contract_id, destination = excluded.destination,
           aggregate_type = excluded.aggregate_type, aggregate_id = excluded.aggregate_id, traceparent = excluded.traceparent,
           tracestate = excluded.tracestate, schema_sha256 = excluded.schema_sha256, envelope_bytes = excluded.envelope_bytes,
           envelope_sha256 = excluded.envelope_sha256, created_by = excluded.created_by, failure = NULL;

    INSERT INTO outbox_contract_use (contract_id, payload_version, used_at) VALUES (contract, version, built.now);
    -- The id must not be in the outbox. This comes after the insert, which waits for a concurrent move of the same id.
    IF event_id IS NULL THEN
        NULL;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- The snapshot may be older than that move, so this tries one, and undoes it.
        BEGIN
            PERFORM store_events(ARRAY[build_event_row(contract, aggregate_id, payload, event_id, NULL, version, NULL, 1 << 30, tenant_id, schema_sha256)]);
            RAISE no_data_found;
        EXCEPTION WHEN no_data_found THEN
            NULL;
        END;
    ELSIF EXISTS (SELECT FROM outbox_event e WHERE e.event_id = event_id) THEN
        RAISE EXCEPTION 'the outbox already has an event with this id' USING ERRCODE = 'unique_violation', CONSTRAINT = 'outbox_event_identity';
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
        PERFORM refuse('key: must be 1 to 256 bytes of visible characters, normalized (NFC), with single spaces between them');
    END IF;
    RETURN key;
END $$;

-- `schedule` under a key of the tenant. It replaces the key's pending event, and returns the new event's id.
CREATE OR REPLACE FUNCTION schedule_by_key(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload text, version integer DEFAULT 1,
    occurred_at timestamptz DEFAULT NULL, correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL, tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN store_schedule(checked_schedule_key(key), deliver_at, contract, aggregate_id, payload, version, NULL, occurred_at,
                          correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256);
END $$;

CREATE OR REPLACE FUNCTION schedule_by_key(
    key text, deliver_at anycompatible, contract text, aggregate_id text, payload jsonb, version integer DEFAULT 1,
    occurred_at timestamptz DEFAULT NULL, correlation_id text DEFAULT NULL, causation_id text DEFAULT NULL,
    traceparent text DEFAULT NULL, tracestate text DEFAULT NULL, tenant_id text DEFAULT NULL, schema_sha256 text DEFAULT NULL
) RETURNS text LANGUAGE sql
AS $$
    SELECT countersign.schedule_by_key(key, deliver_at, contract, aggregate_id, payload::text, version, occurred_at,
                                       correlation_id, causation_id, traceparent, tracestate, tenant_id, schema_sha256)
$$;

-- Locks the row of a key, or else of an id, and returns its location and tenant, or nulls if there is none. A query would miss a
-- row that a concurrent transaction is inserting, so this inserts a placeholder and deletes it: that waits for the other
-- transaction, and fails with 40001 if the caller's snapshot cannot see the result. It also takes no predicate lock.
CREATE OR REPLACE FUNCTION lock_schedule(id text, key text, INOUT tenant text, OUT place tid) LANGUAGE plpgsql
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    locked outbox_scheduled;
BEGIN
    locked.schedule_key := key;
    locked.event_id := coalesce(id, gen_random_uuid()::text);
    locked.tenant_scope := tenant;
    SELECT 0, 'infinity', 0, '', '', '', '', '', '', ''
      INTO locked.number, locked.due_at, locked.payload_version, locked.contract_id, locked.destination, locked.aggregate_type,
           locked.aggregate_id, locked.envelope_bytes, locked.envelope_sha256, locked.created_by;

    IF key IS NULL THEN
        INSERT INTO outbox_scheduled AS s VALUES (locked.*) ON CONFLICT (event_id) DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    ELSE
        INSERT INTO outbox_scheduled AS s VALUES (locked.*)
            ON CONFLICT (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    END IF;

    IF locked.number = 0 THEN
        DELETE FROM outbox_scheduled WHERE ctid = place;
        place := NULL;
        tenant := NULL;
    END IF;
END $$;

-- Deletes a tenant's pending event, by its key or else by its id, and returns whether there was one.
CREATE OR REPLACE FUNCTION delete_schedule(id text, key text, tenant text) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off
AS $$
DECLARE
    locked record;
BEGIN
    -- No event has such an id or tenant, and it might not fit into an index.
    IF (is_token(tenant, 96) AND (key IS NOT NULL OR is_token(id, 96))) IS NOT TRUE THEN
        RETURN false;
    END IF;
    locked := lock_schedule(id, key, tenant);
    DELETE FROM outbox_scheduled WHERE ctid = locked.place AND locked.tenant = tenant;
    RETURN FOUND;
END $$;

-- Returns true if this database will not send the event, once the caller commits.
CREATE OR REPLACE FUNCTION cancel_scheduled(event_id text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(event_id, NULL, coalesce(tenant_id, 'system')) $$;

-- `cancel_scheduled` for the pending event of a key. It raises CS001 for an invalid key.
CREATE OR REPLACE FUNCTION cancel_by_key(key text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(NULL, checked_schedule_key(key), coalesce(tenant_id, 'system')) $$;

-- Whether an id is scheduled. Under SERIALIZABLE, a query's predicate lock would make transactions that both append and schedule
-- abort each other. The setting keeps a plan that was made for an empty table from scanning a full one.
CREATE OR REPLACE FUNCTION is_scheduled(id text) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN (countersign.lock_schedule(id, NULL, '')).place IS NOT NULL;
    END IF;
    PERFORM FROM countersign.outbox_scheduled WHERE event_id = id;
    RETURN FOUND;
END $$;

-- The payload in an envelope.
CREATE OR REPLACE FUNCTION envelope_payload(envelope bytea) RETURNS text LANGUAGE sql STABLE
    RETURN left(convert_from(substring(envelope FROM position('","payload":'::bytea IN envelope) + 12), 'UTF8'), -1);

-- Why a destination's scheduled events would fail when due if it changed from `bound` to `wanted`, or null. It scans them only
-- if a rule becomes stricter.
CREATE OR REPLACE FUNCTION schedule_obstacle(bound outbox_destination, wanted outbox_destination) RETURNS text LANGUAGE plpgsql
AS $$
DECLARE
    tenants    text := nullif(nullif(wanted.tenants, bound.tenants), 'optional');
    size_limit integer := CASE WHEN wanted.maximum_payload_bytes < bound.maximum_payload_bytes THEN wanted.maximum_payload_bytes END;
    validation boolean := wanted.requires_validation AND NOT bound.requires_validation;
BEGIN
    IF tenants IS NULL AND size_limit IS NULL AND validation IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    RETURN (
        SELECT format('%s of its scheduled events would fail when due, because they %s; wait until they are sent, or cancel or '
                      'replace them. One is %s, and `countersign scheduled list` shows the others',
                      count(*), string_agg(DISTINCT problem, ' or '), min(event_id))
          FROM (SELECT event_id, CASE
                       WHEN tenants = 'required' AND tenant_scope = 'system' THEN 'have no tenant'
                       WHEN tenants = 'forbidden' AND tenant_scope <> 'system' THEN 'have a tenant'
                       WHEN validation AND schema_sha256 IS NULL THEN 'were not validated by a client library'
                       WHEN (octet_length(envelope_bytes) > size_limit) IS TRUE AND octet_length(envelope_payload(envelope_bytes)) > size_limit
                       THEN format('have a payload of more than %s bytes', size_limit) END AS problem
                  FROM outbox_scheduled WHERE destination = bound.destination AND attempt_at IS NOT NULL) AS pending
         WHERE problem IS NOT NULL HAVING count(*) > 0);
END $$;

-- Moves locked rows to the outbox, in order. A row waits if its aggregate has an earlier one that is not among them, because
-- that one has failed or is being cancelled. `build_event` applies today's rules and route; its envelope is not used.
CREATE OR REPLACE FUNCTION move_scheduled(ids text[]) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    due    outbox_scheduled;
    event  outbox_event;
    events outbox_event[] := '{}';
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

    FOR due IN WITH moved AS (DELETE FROM outbox_scheduled WHERE event_id = ANY (ids) RETURNING *) TABLE moved ORDER BY due_at, number LOOP
        event := build_event_row(due.contract_id, due.aggregate_id, envelope_payload(due.envelope_bytes), due.event_id, NULL,
                                 due.payload_version, due.number, 1 << 30, nullif(due.tenant_scope, 'system'), due.schema_sha256);
        event.traceparent := due.traceparent;
        event.tracestate := due.tracestate;
        event.envelope_sha256 := due.envelope_sha256;
        event.envelope_bytes := due.envelope_bytes;
        event.created_by := due.created_by;
        events := events || event;
    END LOOP;
    PERFORM store_events(events);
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
                     'transaction that has cancelled or replaced one holds it' END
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
-- Current definitions of the functions with which operators read and release scheduled events.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a scheduled event's envelope with its payload, provided that this transaction has audited the access.
CREATE OR REPLACE FUNCTION scheduled_document(event text) RETURNS bytea LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.envelope_bytes FROM outbox_scheduled s
     WHERE s.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Makes an event due now, unless it is suspended or due already, and returns what it was before; no row if it is not
-- scheduled. The envelope stays as it is, so that its id never has two contents. The caller writes the audit row.
CREATE OR REPLACE FUNCTION send_scheduled_now(event text) RETURNS TABLE (suspended boolean, due boolean, details json)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    WITH before AS MATERIALIZED (
        SELECT event_id, contract_id, payload_version, due_at, attempt_at IS NULL AS suspended, due_at <= statement_timestamp() AS due
          FROM outbox_scheduled WHERE event_id = event FOR NO KEY UPDATE
    ), changed AS (
        UPDATE outbox_scheduled s SET due_at = statement_timestamp(), attempt_at = statement_timestamp()
          FROM before b WHERE s.event_id = b.event_id AND NOT b.suspended AND NOT b.due
    )
    SELECT suspended, due, json_build_object('contract', contract_id || '.v' || payload_version, 'previousDueAt', due_at) FROM before
$$;
-- Current definitions of the functions for command sessions.
SET LOCAL search_path = countersign, pg_temp;

-- Session hosts share the command tables with operators, and must not forge the history of operator actions.
CREATE OR REPLACE FUNCTION protect_operator_session() RETURNS trigger
    LANGUAGE plpgsql
AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege('countersign.outbox_audit', 'INSERT') THEN
        RAISE insufficient_privilege USING MESSAGE = 'only countersign_operator can write to the session "operators"';
    END IF;
    RETURN NEW;
END $$;

-- Removes a command from the queue and makes the session's next one due. A command is queued with `due_at` at infinity
-- while it has a predecessor, so that claims do not scan one session's backlog. The caller has locked the session.
CREATE OR REPLACE FUNCTION dequeue_command(of_session text, command text) RETURNS void
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    DELETE FROM command_pending WHERE command_id = command;
    UPDATE command_pending SET due_at = clock_timestamp()
     WHERE session = of_session AND sequence = (SELECT min(sequence) FROM command_pending WHERE session = of_session)
       AND NOT isfinite(due_at);
END $$;

-- Appends a command's application updates and outcome, replaces the session's state and dequeues the command. The last
-- array element is the outcome, whose room was reserved at admission. Changes nothing unless it returns 'SAVED'.
CREATE OR REPLACE FUNCTION settle_command(of_session text, command text, worker bytea, cancellable boolean,
                                          kinds text[], names text[], documents text[], new_state text) RETURNS text
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    room      integer := cardinality(kinds) - 1;
    last      bigint;
    free      bigint;
    cancelled boolean;
BEGIN
    -- The session is locked before the command, as in a cancellation.
    SELECT head, capacity - taken INTO last, free FROM command_session WHERE session = of_session FOR NO KEY UPDATE;
    SELECT cancel_requested INTO cancelled FROM command_pending
     WHERE command_id = command AND session = of_session AND owner = worker FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'LOST';
    ELSIF cancelled AND cancellable THEN
        RETURN 'CANCEL_REQUESTED';
    ELSIF room > free THEN
        RETURN 'FULL';
    END IF;

    INSERT INTO command_update (session, sequence, command_id, kind, name, data)
    SELECT of_session, last + place, command, kind, name, data
      FROM unnest(kinds, names, documents) WITH ORDINALITY AS saved (kind, name, data, place);
    UPDATE command_session SET head = head + cardinality(kinds), taken = taken + room, state = coalesce(new_state, state)
     WHERE session = of_session;
    PERFORM dequeue_command(of_session, command);
    RETURN 'SAVED';
END $$;

-- Whether a session has a queued command. It is volatile, so a call after `settle_command` in the same statement sees
-- an admission that `settle_command` waited for.
CREATE OR REPLACE FUNCTION has_pending_command(of_session text) RETURNS boolean
    LANGUAGE plpgsql VOLATILE SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM command_pending WHERE session = of_session);
END $$;

-- Returns the host's id and a session, in one row for each of up to `max_updates` updates, or in one row without an
-- update. Only the first row has the state, which can be large. A function keeps its plan even behind a pooler.
CREATE OR REPLACE FUNCTION read_session(of_session text, after_sequence bigint, max_updates bigint)
    RETURNS TABLE (id text, session text, actor text, profile text, capacity bigint, creator text, head bigint,
                   state text, sequence bigint, command_id text, kind text, name text, data text, written_at bigint)
    LANGUAGE plpgsql STABLE SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
BEGIN
    SELECT replace(h.id::text, '-', '') INTO id FROM command_host h WHERE h.only_row;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    SELECT s.session, s.actor, s.profile, s.capacity, s.creator, s.head, s.state
      INTO session, actor, profile, capacity, creator, head, state
      FROM command_session s WHERE s.session = of_session;

    IF max_updates > 0 AND head > after_sequence THEN
        FOR sequence, command_id, kind, name, data, written_at IN
            SELECT u.sequence, u.command_id, u.kind, u.name, u.data, (extract(epoch FROM u.written_at) * 1000000)::bigint
              FROM command_update u WHERE u.session = of_session AND u.sequence > after_sequence
             ORDER BY u.sequence LIMIT max_updates
        LOOP
            RETURN NEXT;
            state := NULL;
        END LOOP;
    END IF;

    IF sequence IS NULL THEN
        RETURN NEXT;
    END IF;
END $$;
-- Current definitions of the functions behind `countersign status`.
SET LOCAL search_path = countersign, pg_temp;

-- The destinations whose topics, according to a process's findings, are not as its profile declares.
CREATE OR REPLACE FUNCTION changed_destinations(findings jsonb) RETURNS SETOF text LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT finding ->> 'destination' FROM jsonb_array_elements(findings) AS finding
     WHERE finding ->> 'code' = 'DESTINATION_CHANGED' AND finding ->> 'destination' IS NOT NULL
$$;

-- Saves a process's findings if they have changed. A relay gives up its lease while it cannot reach
-- Kafka (rule L7 of docs/internals/protocol.md), so a blocked one's report is saved every time, as
-- a sign of life. An unchanged report is confirmed once a minute.
CREATE OR REPLACE FUNCTION report_process(own_token bytea, own_name text, own_version text, is_blocked boolean, own_findings jsonb, seconds bigint[])
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_changed_destination SELECT changed_destinations(own_findings) ORDER BY 1 ON CONFLICT DO NOTHING;
    UPDATE outbox_process p SET confirmed_at = clock_timestamp()
     WHERE p.token = own_token AND p.confirmed_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp();
    IF NOT is_blocked AND EXISTS (SELECT FROM outbox_process p WHERE p.token = own_token AND NOT p.blocked AND p.findings = own_findings) THEN
        RETURN;
    END IF;

    INSERT INTO outbox_process (token, name, version, blocked, findings, ages, reported_at)
    VALUES (own_token, own_name, own_version, is_blocked, own_findings, seconds, clock_timestamp())
        ON CONFLICT (token) DO UPDATE
       SET blocked = excluded.blocked, findings = excluded.findings, ages = excluded.ages, reported_at = excluded.reported_at;

    DELETE FROM outbox_process p
     WHERE p.reported_at < clock_timestamp() - interval '1 minute'
       AND NOT EXISTS (SELECT FROM outbox_worker w WHERE w.token = p.token AND w.lease_until > clock_timestamp() - interval '1 minute');
END $$;

-- The relays that hold a lease, and the blocked ones that go on reporting without one. A sign of life from the future
-- predates a step of the clock and does not count. `version` is null for a relay that does not report its findings.
CREATE OR REPLACE FUNCTION live_relays()
    RETURNS TABLE (name text, version text, leased boolean, blocked boolean, cluster_id text, destinations text[], lanes bigint, findings jsonb)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH leased AS MATERIALIZED (
        SELECT w.token, w.worker AS name, true AS leased, w.cluster_id, w.destinations FROM outbox_worker w
         WHERE w.lease_until > clock_timestamp()
           AND (w.lease_until - w.lease_duration > clock_timestamp() + interval '2 seconds') IS NOT TRUE
    )
    SELECT r.name, p.version, r.leased, p.blocked IS TRUE, r.cluster_id,
           ARRAY(SELECT d.destination::text FROM outbox_destination d WHERE can_serve(r.destinations, d.destination) ORDER BY 1),
           (SELECT count(*) FROM outbox_lane l WHERE l.owner = r.token),
           (SELECT coalesce(jsonb_agg(f.finding || jsonb_build_object(
                       'seconds', p.ages[f.place] + greatest(extract(epoch FROM clock_timestamp() - p.reported_at), 0)::bigint)
                       ORDER BY f.place), '[]')
              FROM jsonb_array_elements(p.findings) WITH ORDINALITY AS f (finding, place))
      FROM (TABLE leased
             UNION ALL
            SELECT p.token, p.name, false, w.cluster_id, coalesce(w.destinations, '{}')
              FROM outbox_process p LEFT JOIN outbox_worker w USING (token)
             WHERE p.blocked AND p.reported_at BETWEEN clock_timestamp() - interval '15 seconds' AND clock_timestamp() + interval '2 seconds'
               AND p.token NOT IN (SELECT token FROM leased)) AS r
      LEFT JOIN outbox_process p USING (token)
     ORDER BY r.name
$$;

-- Whether a destination was reported as changed, no live relay reports that any longer, and no verification has started since.
CREATE OR REPLACE FUNCTION change_has_ended(text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_changed_destination WHERE destination = $1) THEN
        RETURN false;
    END IF;
    RETURN $1 NOT IN (SELECT changed_destinations(r.findings) FROM live_relays() AS r);
END $$;

-- The live relays, the destinations and the contracts, as `application_core::operator::ports::status::Inventory`.
CREATE OR REPLACE FUNCTION deployment_inventory() RETURNS json LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT json_build_object(
        'relays', (SELECT coalesce(json_agg(r), '[]') FROM live_relays() AS r),
        'report_ages', (
            SELECT coalesce(json_object_agg(p.name, greatest(extract(epoch FROM clock_timestamp() - p.confirmed_at), 0)::bigint), '{}')
              FROM outbox_process p JOIN outbox_worker w USING (token) WHERE w.lease_until > clock_timestamp()),

        'destinations', (
            SELECT coalesce(json_agg(d ORDER BY d.name), '[]') FROM (
                SELECT d.destination AS name, d.topic, d.partitions,
                       CASE WHEN t.topic = d.topic COLLATE "C"
                            THEN greatest(extract(epoch FROM clock_timestamp() - t.last_seen_at), 0)::bigint END AS seconds_since_seen,

                       -- `replaced` means that events may be lost, and that `watch_topic` will start
                       -- a verification at its next call. The destination's own reconciliation
                       -- account, which has no consumer id, remembers two values from its last call:
                       -- - `incarnation`, which increases when the topic is replaced;
                       -- - `server`, which changes with a restart or failover (the start time), with
                       --   a restored dump (the file), and when a refusal of this database as a copy
                       --   begins or ends.
                       EXISTS (SELECT FROM outbox_account a
                                WHERE (a.destination, a.consumer_id) = (d.destination, '')
                                  AND (a.server IS NOT NULL AND coalesce(a.incarnation, 1) <> t.incarnation
                                       OR a.server <> concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_relation_filepath('outbox_gate'),
                                                                (SELECT 'refused' FROM refusing_group()))))
                       OR change_has_ended(d.destination) AS replaced
                  FROM outbox_destination d
                  LEFT JOIN LATERAL (SELECT * FROM outbox_topic t WHERE t.destination = d.destination
                                      ORDER BY t.incarnation DESC LIMIT 1) AS t ON true
                 WHERE NOT is_retired(d.destination)) AS d),

        'schedule_stall', schedule_stall(),
        'retries', (
            SELECT coalesce(json_agg(r), '[]') FROM (
                SELECT consumer_id AS subscription, topic,
                       greatest(extract(epoch FROM clock_timestamp() - min(stored_at)), 0)::bigint AS seconds
                  FROM inbox_stored_record WHERE effect_generation = 0 AND is_retrying
                 GROUP BY consumer_id, topic) AS r),

        'contracts', (
            SELECT coalesce(json_agg(c ORDER BY c.name, c.version), '[]') FROM (
                SELECT contract_id AS name, payload_version AS version, c.destination, c.aggregate_type, ordered, sensitivity,
                       retired_reason IS NOT NULL AS retired
                  FROM outbox_contract c LEFT JOIN outbox_route USING (contract_id, payload_version)) AS c))
$$;
-- Current definitions of the functions that pause a subscription, hold or skip its records, and change its group.
SET LOCAL search_path = countersign, pg_temp;

-- Pauses or unpauses a subscription, and returns the audit details, or null if nothing changed. The row locks order it
-- with the members' reports.
CREATE OR REPLACE FUNCTION set_subscription_pause(consumer text, paused boolean) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    due bigint;
BEGIN
    PERFORM FROM inbox_subscription WHERE consumer_id = consumer FOR NO KEY UPDATE;
    IF paused THEN
        INSERT INTO inbox_pause AS p (consumer_id) VALUES (consumer)
            ON CONFLICT (consumer_id) DO UPDATE SET paused_at = excluded.paused_at, resumed_at = NULL WHERE p.resumed_at IS NOT NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        -- A confirmation of an earlier pause does not count.
        UPDATE inbox_partition SET reason = NULL WHERE consumer_id = consumer AND reason = 'paused by an operator';
        RETURN json_build_object('handovers', ARRAY(
            SELECT DISTINCT h.destination FROM outbox_handover h JOIN inbox_subscription s ON s.group_id = ANY (h.groups)
             WHERE s.consumer_id = consumer ORDER BY 1));
    END IF;

    UPDATE inbox_pause SET resumed_at = clock_timestamp() WHERE consumer_id = consumer AND resumed_at IS NULL;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    -- As for `subscriptions retry`, the schedules start again.
    UPDATE inbox_hold SET retry_at = least(retry_at, clock_timestamp()), attempts = 0
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) IN (
            SELECT consumer_id, effect_generation, topic, partition, record_offset FROM inbox_stored_record
             WHERE consumer_id = consumer AND is_scheduled FOR NO KEY UPDATE SKIP LOCKED);
    GET DIAGNOSTICS due = ROW_COUNT;
    RETURN json_build_object('records', due);
END $$;

-- Holds a record that is in backoff or was released, and returns the audit details, or null if there is none.
CREATE OR REPLACE FUNCTION hold_record(consumer text, generation bigint, topic_name text, part integer, at bigint) RETURNS json
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE inbox_hold
       SET trouble = coalesce(trouble, 'HANDLER_FAILED'), released = false,
           reason = coalesce('held by an operator: ' || (failures -> -1 ->> 'reason'), reason, 'held by an operator'),
           held_by_operator = true, retry_at = NULL, attempts = 0, row_version = row_version + 1, stored_at = clock_timestamp()
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) = (consumer, generation, topic_name, part, at)
       AND (retry_at IS NOT NULL AND trouble IS NULL OR released)
    RETURNING json_build_object('record', concat_ws(':', concat_ws('@', consumer, nullif(generation, 0)), topic_name, part, at),
                                'eventId', event_id, 'rowVersion', row_version)
$$;

-- Only a retry or a transfer ends an operator's hold. A request that was in flight does not, and neither does the
-- circuit breaker. A trigger also covers the consumers of earlier releases.
CREATE OR REPLACE FUNCTION keep_operator_hold() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF new.released OR new.consumer_id <> old.consumer_id THEN
        new.held_by_operator := false;
    ELSE
        SELECT old.trouble, old.reason, old.row_version, NULL, 0 INTO new.trouble, new.reason, new.row_version, new.retry_at, new.attempts;
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER keep_operator_hold BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.held_by_operator) EXECUTE FUNCTION keep_operator_hold();

-- A record whose hold the circuit breaker ends is retrying. A trigger also covers the consumers of earlier releases. Triggers
-- fire in name order, so this one sees an operator's hold restored. A transferred record has no failures, and is queued.
CREATE OR REPLACE FUNCTION schedule_reopened_record() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    new.retry_at := clock_timestamp();
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER schedule_reopened_record BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.trouble IS NOT NULL AND new.trouble IS NULL AND new.retry_at IS NULL AND new.failures <> '[]')
   EXECUTE FUNCTION schedule_reopened_record();

-- A request that fails after its record was skipped would store the record again. The record is inserted and then
-- deleted, because a consumer takes a rejected insert for a full inbox.
CREATE OR REPLACE FUNCTION discard_skipped_record() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    IF (SELECT c.skipped AND c.envelope_sha256 = new.envelope_sha256 AND NOT are_twins(c.twin_hash, new.twin_hash) FROM inbox_consumption c
         WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
             = (new.consumer_id, new.effect_generation, new.tenant_scope, new.event_id)) THEN
        PERFORM discard_record(new);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER discard_skipped_record AFTER INSERT ON inbox_hold FOR EACH ROW EXECUTE FUNCTION discard_skipped_record();

-- Moves a subscription whose `group-prefix` has changed to `group_name`, which resumes at the checkpoints. Returns null once
-- that is done. Otherwise it returns the former group, which the caller inspects and passes as `vacated` if it is empty.
CREATE OR REPLACE FUNCTION change_group_prefix(consumer text, wanted text, group_name text, vacated text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former text;
BEGIN
    IF wanted IS NULL AND NOT EXISTS (SELECT FROM inbox_group_prefix WHERE consumer_id = consumer AND prefix IS NOT NULL) THEN
        RETURN NULL;
    END IF;

    PERFORM FROM inbox_subscription WHERE consumer_id = consumer FOR NO KEY UPDATE;
    former := (SELECT min(group_id) FROM inbox_subscription WHERE consumer_id = consumer AND group_id <> group_name AND moved_to IS NULL);
    IF former IS NOT NULL THEN
        -- A member that is rejoining is briefly absent from its group, but has reported recently.
        IF former IS DISTINCT FROM vacated OR EXISTS (SELECT FROM refusing_group()) OR EXISTS (
            SELECT FROM inbox_partition WHERE consumer_id = consumer
               AND reported_at BETWEEN clock_timestamp() - interval '10 s' AND clock_timestamp()
        ) THEN
            RETURN former;
        END IF;

        UPDATE outbox_handover SET groups = array_replace(groups, former, group_name) WHERE former = ANY (groups);
        UPDATE inbox_subscription SET group_id = group_name WHERE consumer_id = consumer;
        UPDATE inbox_partition SET group_id = group_name, reported_at = clock_timestamp() WHERE (consumer_id, group_id) = (consumer, former);
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'group_changed', consumer, json_build_object('from', former, 'to', group_name));
    END IF;

    INSERT INTO inbox_group_prefix VALUES (consumer, wanted) ON CONFLICT (consumer_id) DO UPDATE SET prefix = wanted;
    RETURN NULL;
END $$;
-- Current definitions of what operators and alerts see of a subscription's failures.
SET LOCAL search_path = countersign, pg_temp;

-- Held and retrying records, without payloads and response bodies. A record without a contract header has the contract of
-- its event, if that is in this outbox.
CREATE OR REPLACE VIEW inbox_failed_record AS
SELECT listed_as_held AS is_held, cause, consumer_id, effect_generation, topic, partition, record_offset, scope, tenant_scope, event_id, trouble, reason,
       released, row_version, came, stored_at, attempts, retry_at,
       coalesce(contract_id, (SELECT e.contract_id FROM outbox_event e WHERE e.event_id = h.event_id COLLATE "C")) AS contract_id
  FROM (SELECT true AS listed_as_held, trouble AS cause, * FROM inbox_stored_record WHERE is_held
         UNION ALL
        SELECT false, coalesce('HTTP_' || last_status, 'HANDLER_FAILED'), * FROM inbox_stored_record WHERE is_retrying) AS h;

-- Whether an incident is still reported. Members renew all but dead letters every five minutes.
CREATE OR REPLACE FUNCTION is_current_incident(code text, noted_at timestamptz) RETURNS boolean LANGUAGE sql STABLE
    RETURN abs(extract(epoch FROM statement_timestamp() - noted_at)) < CASE code WHEN 'DEAD_LETTER' THEN 3600 ELSE 900 END;

-- Records an occurrence of a problem, or with a null `description` its end.
CREATE OR REPLACE FUNCTION note_incident(consumer text, problem text, description text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF description IS NULL THEN
        DELETE FROM inbox_incident WHERE (consumer_id, code) = (consumer, problem);
        RETURN;
    END IF;
    INSERT INTO inbox_incident AS i (consumer_id, code, detail) VALUES (consumer, problem, left(description, 1000))
        ON CONFLICT (consumer_id, code) DO UPDATE
       SET detail = excluded.detail, noted_at = excluded.noted_at,
           occurrences = CASE WHEN is_current_incident(i.code, i.noted_at) THEN i.occurrences + 1 ELSE 1 END;
END $$;

-- Each subscription as `application_core::health::SubscriptionHealth`, which has the thresholds.
--
-- A record's age counts from its first failure, or from the last unpause. A key is failing if its record is in backoff and
-- the last response was not 429. The recent records are those of the subscription's last 15 minutes of traffic, so that a
-- quiet night neither raises nor lowers the failing share. Blocked records are read only behind failing ones.
--
-- A key that its handler's failures put on hold is failing too, if it is one of ten that first failed within the same 15
-- minutes of the last day. Old poison messages therefore cannot add up to a page.
CREATE OR REPLACE FUNCTION subscription_health() RETURNS json LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH failed AS MATERIALIZED (
        SELECT consumer_id, effect_generation, topic, scope, stored_at, is_held, is_scheduled,
               coalesce(first_failed_at, CASE WHEN is_held THEN stored_at END) AS first_failed,
               last_status IS DISTINCT FROM '429' AND (is_scheduled OR trouble = 'HANDLER_FAILED' AND NOT held_by_operator) AS is_failing
          FROM (SELECT * FROM inbox_stored_record WHERE is_held UNION ALL SELECT * FROM inbox_stored_record WHERE is_retrying) AS h
    ), bursts AS (
        SELECT *, count(*) FILTER (WHERE starts_burst) OVER (PARTITION BY consumer_id ORDER BY first_failed RANGE '15 minutes' PRECEDING) > 0 AS is_in_burst
          FROM (SELECT *, lead(first_failed, 9) OVER (PARTITION BY consumer_id ORDER BY first_failed) <= first_failed + interval '15 minutes' AS starts_burst
                  FROM failed WHERE effect_generation = 0 AND is_failing AND first_failed > statement_timestamp() - interval '24 hours') AS f
    ), stuck AS MATERIALIZED (
        SELECT *, statement_timestamp() - greatest(first_failed, (SELECT p.resumed_at FROM inbox_pause p WHERE p.consumer_id = k.consumer_id)) AS age
          FROM (SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed, stored_at
                  FROM failed WHERE effect_generation = 0 AND is_scheduled
                 UNION ALL
                -- A hold restarts `stored_at`, but is no traffic.
                SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed, least(stored_at, first_failed)
                  FROM bursts WHERE is_in_burst AND NOT is_scheduled) AS k
    ), held AS MATERIALIZED (
        SELECT consumer_id, count(*) AS records, min(first_failed) AS first_failed FROM failed WHERE is_held GROUP BY consumer_id
    )
    SELECT coalesce(json_agg(json_build_object(
               'name', s.name, 'held', coalesce(held.records, 0), 'keys_failing_5m', r.keys_5m, 'keys_failing_15m', r.keys_15m, 'keys_held', r.keys_held,
               'longest_retry_seconds', greatest(extract(epoch FROM r.age), 0)::bigint,
               'oldest_failure_seconds', abs(extract(epoch FROM statement_timestamp() - least(r.first_failed, held.first_failed)))::bigint,
               'paused_seconds', (SELECT greatest(extract(epoch FROM statement_timestamp() - p.paused_at), 0)::bigint FROM inbox_pause p
                                   WHERE p.consumer_id = s.name AND p.resumed_at IS NULL),
               'reports', ARRAY(SELECT DISTINCT reason FROM inbox_partition
                                 WHERE consumer_id = s.name AND reported_at > statement_timestamp() - interval '1 minute'),
               'recent_failing', recent.records,
               'recent_applied', (SELECT count(*) FROM (SELECT FROM inbox_consumption WHERE consumer_id = s.name AND applied_at > period.start
                                                         ORDER BY applied_at LIMIT 3 * recent.records + 1) AS applied),
               'incidents', ARRAY(SELECT json_build_object('code', code, 'detail', detail, 'occurrences', occurrences) FROM inbox_incident
                                   WHERE consumer_id = s.name AND is_current_incident(code, noted_at) ORDER BY code)
           ) ORDER BY s.name), '[]')
      FROM (SELECT consumer_id FROM inbox_subscription UNION SELECT consumer_id FROM held) AS s (name)
      LEFT JOIN held ON held.consumer_id = s.name
     CROSS JOIN LATERAL (
            SELECT count(*) FILTER (WHERE is_failing AND is_scheduled AND age >= interval '5 minutes') AS keys_5m,
                   count(*) FILTER (WHERE is_failing AND age >= interval '15 minutes') AS keys_15m,
                   count(*) FILTER (WHERE is_failing AND is_held) AS keys_held,
                   max(age) FILTER (WHERE is_scheduled) AS age, min(first_failed) AS first_failed, max(stored_at) AS last_stored
              FROM stuck WHERE consumer_id = s.name) AS r
     CROSS JOIN LATERAL (
            SELECT least(statement_timestamp(), greatest(r.last_stored, (SELECT applied_at FROM inbox_consumption WHERE consumer_id = s.name
                                                                          ORDER BY applied_at DESC LIMIT 1))) - interval '15 minutes' AS start
            OFFSET 0) AS period
     CROSS JOIN LATERAL (
            SELECT coalesce(sum((SELECT count(*) FROM inbox_hold h
                                  WHERE (h.consumer_id, h.effect_generation, h.topic, h.scope) = (k.consumer_id, 0, k.topic, k.scope)
                                    AND h.stored_at > period.start)), 0)::bigint AS records
              FROM stuck k WHERE k.consumer_id = s.name AND k.is_failing AND r.keys_15m >= 10) AS recent
$$;
-- Current definitions of the functions behind subscriptions.
SET LOCAL search_path = countersign, pg_temp;

-- Whether two records with the same id and value are known to differ in their key or event type. A twin hash starts with
-- four bytes that stand for the subscription's type header, so changing that setting turns no duplicate into a collision.
CREATE OR REPLACE FUNCTION are_twins(one bytea, other bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT (one <> other AND substring(one FOR 4) = substring(other FOR 4)) IS TRUE
$$;

-- Frees an offset for a different record. This protects stored records where no topic id shows the change: a truncated
-- log, a broker without ids, or a member that has not noticed a recreation yet.
CREATE OR REPLACE FUNCTION free_reused_offset() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- BETWEEN with ORDER BY forces the primary key. A plan that was made while the table was empty would read the whole topic.
    IF (SELECT h.record_value <> new.record_value FROM inbox_hold h
         WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition) = (new.consumer_id, new.effect_generation, new.topic, new.partition)
           AND h.record_offset BETWEEN new.record_offset AND new.record_offset ORDER BY h.record_offset LIMIT 1) IS NOT TRUE THEN
        RETURN new;
    END IF;

    UPDATE inbox_hold h
       SET record_offset = -came, original_partition = partition, original_offset = record_offset,
           scope = CASE WHEN record_key IS NULL THEN convert_to(partition || '/' || -came, 'UTF8') ELSE scope END
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (new.consumer_id, new.effect_generation, new.topic, new.partition, new.record_offset)
       AND (h.envelope_sha256, h.event_id) <> (new.envelope_sha256, new.event_id)
       -- A stored record gets another id when its subscription begins to ignore `id` headers.
       AND h.record_value <> new.record_value;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER free_reused_offset BEFORE INSERT ON inbox_hold FOR EACH ROW EXECUTE FUNCTION free_reused_offset();

-- Lets a consumer audit a change of its offsets, under its own database user, and nothing else.
CREATE OR REPLACE FUNCTION audit_offset_change(action text, consumer text, details json) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF action NOT IN ('topic_recreated', 'cluster_changed', 'offset_moved', 'offset_rewound', 'offset_skipped', 'topic_moved',
                      'subscription_started') THEN
        RAISE EXCEPTION '% is not an offset change', action USING ERRCODE = 'invalid_parameter_value';
    END IF;
    INSERT INTO outbox_audit (operator, act, subject, details) VALUES ('local:' || session_user, action, consumer, details);
END $$;

-- What an operator may see of a stored record without an audit: its aggregate, and its failed attempts without the response
-- excerpts. The aggregate is null unless the record has an envelope or its event is in this outbox.
CREATE OR REPLACE FUNCTION retry_details(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS TABLE (aggregate text, in_outbox boolean, failures jsonb)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT (header #>> '{aggregate,type}') || ' ' || (header #>> '{aggregate,id}'), e.event_id IS NOT NULL,
           to_jsonb(ARRAY(SELECT jsonb_array_elements(h.failures) - 'excerpt'))
      FROM inbox_hold h
      LEFT JOIN outbox_event e ON e.event_id = h.event_id COLLATE "C"
     -- The header is at the start, so a large payload is not decompressed.
     CROSS JOIN LATERAL (SELECT coalesce(record_header(substring(h.record_value FOR 8192)),
                                         head(substring(e.envelope_bytes FOR 8192))::json) OFFSET 0) AS parsed (header)
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (consumer, generation, topic_name, part, at)
$$;

-- Returns a stored record's failed attempts, provided that this transaction has audited the access.
CREATE OR REPLACE FUNCTION failed_attempts(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS jsonb LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(h.failures, '[]') FROM inbox_hold h
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (consumer, generation, topic_name, part, at)
       AND EXISTS (SELECT FROM outbox_audit a
                    WHERE a.subject = concat_ws(':', concat_ws('@', consumer, nullif(generation, 0)), topic_name, part, at)
                      AND a.permission = 'outbox:payload' AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Creates a subscription whose partitions begin at `offsets`. Returns false, and changes nothing, if another replica was first.
CREATE OR REPLACE FUNCTION start_subscription(consumer text, topic_name text, group_name text, cluster text, id text, offsets bigint[])
    RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_subscription (consumer_id, topic, group_id, cluster_id, topic_id, start_topic_id, start_offsets)
    VALUES (consumer, topic_name, group_name, cluster, id, id, offsets) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    DELETE FROM inbox_awaited_topic WHERE (consumer_id, topic) = (consumer, topic_name);
    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    SELECT consumer, topic_name, place - 1, group_name, first, false, true FROM unnest(offsets) WITH ORDINALITY AS given (first, place);
    PERFORM audit_offset_change('subscription_started', consumer, json_build_object('topic', topic_name, 'topicId', id, 'offsets', offsets));
    RETURN true;
END $$;

-- Stores a subscription's id rule and returns the one in force. Release 0.1.4 calls it, and does not record when it uses
-- the rule. Later releases run `pin_id_rule.sql`.
CREATE OR REPLACE FUNCTION pin_id_rule(consumer text, topic_name text, rule text) RETURNS text LANGUAGE sql SET search_path FROM CURRENT
AS $$
    UPDATE inbox_subscription SET id_rule_used = NULL WHERE (consumer_id, topic) = (consumer, topic_name) AND NOT id_rule_used;
    UPDATE inbox_subscription SET id_rule = rule
     WHERE (consumer_id, topic) = (consumer, topic_name)
       AND (id_rule IS NULL OR id_rule <> rule AND NOT EXISTS (SELECT FROM inbox_consumption WHERE consumer_id = consumer)
                                               AND NOT EXISTS (SELECT FROM inbox_hold WHERE consumer_id = consumer AND event_id IS NOT NULL));
    SELECT id_rule FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name);
$$;
-- Current definition of the function with which the client libraries set up an application's test database.
SET LOCAL search_path = countersign, pg_temp;

-- Deletes all events and receipts, and publishes the contracts that are missing, with default destinations. `files` maps
-- the file names of a contracts directory to their text. Only the schema's owner may call it. Returns the number of
-- contracts that it published.
CREATE OR REPLACE FUNCTION prepare_test_database(files json) RETURNS integer LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    file      record;
    settings  jsonb;
    published integer := 0;
BEGIN
    IF EXISTS (TABLE outbox_worker) OR EXISTS (TABLE outbox_window) THEN
        RAISE EXCEPTION 'a relay has run on this database, so it is not treated as a test database; use one for tests only'
            USING ERRCODE = 'CS001';
    END IF;

    DELETE FROM outbox_event;
    DELETE FROM outbox_waiting;
    DELETE FROM outbox_scheduled;
    DELETE FROM outbox_contract_use;
    DELETE FROM inbox_receipt;
    DELETE FROM inbox_receipt_horizon;

    FOR file IN
        SELECT name[1] || '.toml' AS toml, name[2] AS contract, name[3]::integer AS version, ltrim(value, E'\uFEFF') AS schema
          FROM json_each_text(files), regexp_match(key, '^((.+)\.v([0-9]+))\.schema\.json$') AS name
         WHERE name IS NOT NULL
           AND NOT EXISTS (SELECT FROM outbox_contract WHERE contract_id = name[2] AND payload_version = name[3]::integer)
         ORDER BY contract, version
    LOOP
        -- A contract's TOML file is flat, and these settings are strings.
        SELECT jsonb_object_agg(pair[1], pair[2]) INTO settings
          FROM regexp_matches(ltrim(files ->> file.toml, E'\uFEFF'), '^\s*([\w-]+)\s*=\s*["'']([^"'']*)', 'gn') AS pair;
        IF (settings ?& '{destination,aggregate}') IS NOT TRUE THEN
            RAISE EXCEPTION '% is missing, or does not set destination and aggregate', file.toml USING ERRCODE = 'CS001';
        END IF;

        IF NOT EXISTS (SELECT FROM outbox_destination WHERE destination = settings ->> 'destination') THEN
            PERFORM publish_binding(settings ->> 'destination', settings ->> 'destination', 1, 1000000, 'optional', NULL, NULL,
                                    '{"normalizesRequestIds": true}');
        END IF;

        PERFORM publish_contract(file.contract, file.version, settings ->> 'destination', settings ->> 'aggregate',
                                 settings ->> 'ordering' IS DISTINCT FROM 'none', '7 days', 'internal', file.schema);
        PERFORM require_sequence(file.contract, file.version, settings ->> 'sequence' IS NOT DISTINCT FROM 'required');
        published := published + 1;
    END LOOP;
    RETURN published;
END $$;
-- All privileges of the `countersign_*` roles. Grants to other roles are left alone.
SET LOCAL search_path = countersign, pg_temp;

-- Functions are executable by PUBLIC when they are created or restored without ACLs.
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA countersign FROM PUBLIC;
DO $$
DECLARE
    relation regclass;
BEGIN
    -- Only where needed: rewriting a partition's catalog row can collide with a running relay's TRUNCATE.
    FOR relation IN SELECT DISTINCT oid FROM pg_class, aclexplode(relacl)
                     WHERE relnamespace = 'countersign'::regnamespace AND grantee = 0 LOOP
        EXECUTE format('REVOKE ALL ON %s FROM PUBLIC', relation);
    END LOOP;
    -- The table is absent if another tool applied these files.
    IF to_regclass('countersign.migration') IS NOT NULL THEN
        GRANT SELECT ON migration TO countersign_relay, countersign_operator;
    END IF;
END $$;
GRANT USAGE ON SCHEMA countersign
   TO countersign_business, countersign_relay, countersign_consumer, countersign_operator, countersign_reader;

-- Applications append and read nothing.
GRANT EXECUTE ON FUNCTION refuse, check_contracts,
    append(text, text, text, bigint, integer, integer, text, timestamptz, text, text, text, text, text, text),
    append(text, text, jsonb, bigint, integer, integer, text, timestamptz, text, text, text, text, text, text)
   TO countersign_business;

-- The relay reads payloads. It cannot change events, contracts or batch records.
GRANT SELECT ON outbox_gate, outbox_destination, outbox_contract, outbox_event, outbox_fence, outbox_open_lane, installation
   TO countersign_relay;
GRANT SELECT ON outbox_relay_event TO countersign_relay;
GRANT EXECUTE ON FUNCTION audit_process TO countersign_relay, countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_relay;
GRANT SELECT, INSERT ON outbox_window, outbox_parked TO countersign_relay;
GRANT SELECT, INSERT, UPDATE ON outbox_worker, outbox_delivery TO countersign_relay;
GRANT SELECT, UPDATE (owner, owned_since) ON outbox_lane TO countersign_relay;
GRANT EXECUTE ON FUNCTION tidy, maintain, head, revision_here, any_pending, read_lanes, relay_events, fetch_short_queue, lock_lanes, write_batches
   TO countersign_relay;
GRANT EXECUTE ON FUNCTION remove_old, retention_step, forget_selections, check_consistency TO countersign_relay, countersign_operator;

-- Consumers own the inbox. They read the gate to tell a freeze from a handler's failure.
GRANT SELECT ON outbox_gate, inbox_replay_hold TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_consumption TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_hold TO countersign_consumer;
GRANT SELECT (twin_hash) ON inbox_hold TO countersign_operator;
GRANT EXECUTE ON FUNCTION are_twins TO countersign_consumer, countersign_operator;
GRANT SELECT ON inbox_hold_count TO countersign_consumer;
GRANT EXECUTE ON FUNCTION recount_holds, inbox_heartbeat TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE ON inbox_forgotten TO countersign_consumer;
GRANT SELECT, UPDATE (state, parts, matched, sha256, records_left, trouble) ON inbox_replay TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_receipt TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE ON inbox_receipt_horizon TO countersign_consumer;
GRANT EXECUTE ON FUNCTION receive, purge_receipts TO countersign_consumer;

-- Wrappers of `append` and `receive`, which run with the caller's privileges.
GRANT EXECUTE ON FUNCTION try_append, fail_commit TO countersign_business;
GRANT EXECUTE ON FUNCTION append_many, try_append_many TO countersign_business;
GRANT EXECUTE ON FUNCTION try_receive, fail_commit, refuse TO countersign_consumer;

-- Readers and operators see status and history, but no payloads.
GRANT SELECT ON outbox_status, outbox_audit, outbox_window, outbox_gate, outbox_destination, outbox_contract,
                outbox_fence, outbox_legal_hold, outbox_bulk, outbox_bulk_item, outbox_flight, inbox_replay,
                command_session, command_update
   TO countersign_reader, countersign_operator;
GRANT SELECT (consumer_id, effect_generation, topic, partition, record_offset, scope, envelope_sha256, tenant_scope,
              event_id, contract_id, payload_version, trouble, reason, released, row_version, came, stored_at)
   ON inbox_hold TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION numbers, head, batches_between TO countersign_reader, countersign_operator;
GRANT SELECT ON outbox_head, outbox_event_lane, outbox_delivery, outbox_parked, outbox_waiting, installation
   TO countersign_reader, countersign_operator;
GRANT SELECT (position, event_id, lane, created_at, partition_key_text, key_hash) ON outbox_event TO countersign_reader, countersign_operator;
GRANT SELECT (number, lease_until, destinations) ON outbox_worker TO countersign_reader, countersign_operator;
GRANT SELECT (lane, destination, binding_revision, partition, revision) ON outbox_lane TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION position_at, can_serve, refusing_group, is_served, matches_discrepancy, open_discrepancies,
                          cdc_server, cdc_is_active
   TO countersign_reader;

-- Operators publish contracts and resolve events. They read a payload only through `document`, which is audited.
GRANT INSERT, UPDATE (revision) ON outbox_lane TO countersign_operator;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_delivery, outbox_parked, outbox_fence, outbox_legal_hold, command_pending
   TO countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_operator;
GRANT INSERT ON outbox_contract, outbox_audit, inbox_consumption, command_update TO countersign_operator;
GRANT INSERT, UPDATE ON outbox_destination, outbox_bulk, outbox_bulk_item TO countersign_operator;
GRANT UPDATE ON outbox_gate TO countersign_operator;
GRANT UPDATE (released, row_version, retry_at, attempts), DELETE ON inbox_hold TO countersign_operator;
GRANT INSERT, UPDATE (state, approver) ON inbox_replay TO countersign_operator;
GRANT INSERT, UPDATE (head, taken) ON command_session TO countersign_operator;
GRANT EXECUTE ON FUNCTION hold_appends, publish_destination, publish_contract, partition_of, release_scope, resend, rebind,
                          position_at, document
   TO countersign_operator;

-- Production profiles reject a development database. Only the owner can set or remove the mark.
GRANT SELECT ON outbox_development TO countersign_relay, countersign_reader, countersign_operator;

-- Leases and clusters. Only the functions change `outbox_cluster`.
GRANT SELECT ON outbox_cluster TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION renew_worker, can_serve, is_active_cluster, refuse_cluster TO countersign_relay;
GRANT EXECUTE ON FUNCTION accept_cluster, can_serve, correct_clock_step TO countersign_operator;

-- The deployment's status. Only these functions reach `outbox_process`, which has the lease tokens.
GRANT EXECUTE ON FUNCTION report_process TO countersign_relay;
GRANT EXECUTE ON FUNCTION live_relays, deployment_inventory TO countersign_relay, countersign_reader, countersign_operator;

-- Append rules. Preflight compares them with the profile.
GRANT SELECT (contract_id, payload_version, requires_sequence) ON outbox_route TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION require_sequence, require_validation TO countersign_operator;

-- Wire formats.
GRANT SELECT (knows_formats) ON outbox_worker TO countersign_operator;
GRANT EXECUTE ON FUNCTION publish_binding, publish_contract_as, require_format_support, partition_of_event, murmur2
   TO countersign_operator;
GRANT SELECT ON outbox_header_set, outbox_schema_pin TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT ON outbox_header_set, outbox_schema_pin TO countersign_operator;
GRANT EXECUTE ON FUNCTION wanted_binding, binding_obstacle TO countersign_operator;
GRANT EXECUTE ON FUNCTION has_batches TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION json_sha256, schema_identity TO countersign_operator;

-- Session hosts admit and run commands. Their role exists only if it could be created.
GRANT SELECT ON command_host TO countersign_reader, countersign_operator;
DO $$
BEGIN
    IF to_regrole('countersign_session') IS NOT NULL THEN
        GRANT USAGE ON SCHEMA countersign TO countersign_session;
        GRANT SELECT ON command_host TO countersign_session;
        GRANT SELECT, INSERT, UPDATE (head, taken, state) ON command_session TO countersign_session;
        GRANT SELECT, INSERT ON command_update TO countersign_session;
        GRANT SELECT, INSERT, UPDATE, DELETE ON command_pending TO countersign_session;
        GRANT EXECUTE ON FUNCTION settle_command, dequeue_command, has_pending_command, read_session
           TO countersign_session;
    END IF;
END $$;
-- Adopted tables. Their writers need no privilege, and nobody reads a queued row's payload.
GRANT SELECT ON outbox_adoption TO countersign_relay, countersign_reader, countersign_operator;
GRANT SELECT (adoption, number, state, queued_at, key_hash, row_id, reason, topic) ON outbox_adopted_row
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION adoption_triggers, queued_backlog, queued_depths, queue_floor, unadopted_tables
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION release_adopted_rows, note_missed_rows TO countersign_relay, countersign_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_adoption TO countersign_operator;
GRANT INSERT, UPDATE (state, reason), DELETE ON outbox_adopted_row TO countersign_operator;
GRANT EXECUTE ON FUNCTION capture_insert, install_capture, remove_capture, queue_unpublished_rows, lock_adopted_rows,
                          slot_copy_name, was_adopted_relation, adopted_table, rename_queued_column, queued_row_ids, uncaptured_rows,
                          define_queue_function, set_capture_mode, acknowledge_missed_rows, lower_queue_floor, audit_adoption
   TO countersign_operator;
GRANT SELECT, INSERT, UPDATE ON outbox_adoption_source TO countersign_operator;
GRANT SELECT, INSERT, DELETE ON outbox_former_partition TO countersign_operator;

-- Topic tracking and subscriptions. Operators read response excerpts only through `failed_attempts`, which is audited.
GRANT SELECT, INSERT, UPDATE ON outbox_topic TO countersign_relay;
GRANT SELECT, UPDATE (cluster_id, topic_id, end_offsets), DELETE ON outbox_handover TO countersign_relay;
GRANT SELECT, INSERT, UPDATE ON inbox_subscription TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_partition TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_awaited_topic TO countersign_consumer;
GRANT UPDATE (cluster_id, topic_id) ON inbox_replay TO countersign_consumer;
GRANT EXECUTE ON FUNCTION audit_offset_change, start_subscription, pin_id_rule TO countersign_consumer;
GRANT EXECUTE ON FUNCTION inbox_epoch, inbox_lost_progress, require_inbox_epoch, track_skipped_range, resume_partition,
                          resume_replay_partition, save_checkpoints, previous_topics, complete_topic_move
   TO countersign_consumer;
GRANT UPDATE (checkpoints) ON inbox_replay TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_skipped_range TO countersign_consumer;
GRANT SELECT ON inbox_skipped_range TO countersign_reader, countersign_operator;
GRANT SELECT (original_topic) ON inbox_hold TO countersign_reader, countersign_operator;
GRANT SELECT ON outbox_topic, outbox_acknowledgement, outbox_handover, inbox_subscription, inbox_partition,
                inbox_missed_event, inbox_bulk_item
   TO countersign_reader, countersign_operator;
-- `inbox_missed_event` calls it with the privileges of the view's reader. It reads only its argument.
GRANT EXECUTE ON FUNCTION envelope_tenant TO countersign_reader, countersign_operator;
GRANT SELECT (attempts, retry_at, original_cluster_id, original_topic_id, original_partition, original_offset)
   ON inbox_hold TO countersign_reader, countersign_operator;
GRANT INSERT, DELETE ON outbox_handover TO countersign_operator;
GRANT INSERT ON inbox_bulk_item TO countersign_operator;
GRANT UPDATE (revision, found_cluster_id, accepted_cluster_id) ON inbox_subscription TO countersign_operator;
GRANT UPDATE (truncated, next_offset, reason, reset_revision) ON inbox_partition TO countersign_operator;
GRANT EXECUTE ON FUNCTION failed_attempts TO countersign_operator;
GRANT EXECUTE ON FUNCTION retry_details, receive_only_consumers TO countersign_reader, countersign_operator;

-- The health and the controls of subscriptions. Only these functions change their tables.
GRANT SELECT ON inbox_pause, inbox_stored_record TO countersign_consumer, countersign_reader, countersign_operator;
-- Locking a row through the view needs the privilege to update a column.
GRANT UPDATE (retry_at) ON inbox_stored_record TO countersign_operator;
GRANT SELECT ON inbox_failed_record TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION subscription_health TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION note_incident, change_group_prefix TO countersign_consumer;
GRANT EXECUTE ON FUNCTION save_delivery_counts TO countersign_consumer;
GRANT SELECT ON inbox_delivery_count TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION set_subscription_pause, hold_record, skip_record TO countersign_operator;
GRANT SELECT ON inbox_decision TO countersign_consumer;
GRANT EXECUTE ON FUNCTION remember_decision, forget_decisions TO countersign_consumer;

-- Cutovers. The relay reads them to report one whose runner has died.
GRANT SELECT ON cutover TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION cutover_runner_alive TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT, UPDATE ON cutover TO countersign_operator;
GRANT EXECUTE ON FUNCTION enter_cutover, commit_cutover TO countersign_operator;

-- NATS executors own their two tables, which hold payloads, and see nothing of the outbox.
DO $$
BEGIN
    IF to_regrole('countersign_executor') IS NOT NULL THEN
        GRANT USAGE ON SCHEMA countersign TO countersign_executor;
        GRANT SELECT, INSERT, UPDATE, DELETE ON interaction_operation TO countersign_executor;
        GRANT SELECT, INSERT, DELETE ON interaction_entry TO countersign_executor;
    END IF;
END $$;
-- Managed connectors. The relay monitors them; only operators create, activate and remove them.
GRANT SELECT ON outbox_cdc_connector, outbox_cdc_topic, outbox_cdc_pending, outbox_cdc_proof
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION cdc_server, cdc_is_active, cdc_drift, cdc_checkpoint, cdc_confirm, cdc_report_gap
   TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION cdc_blockers, cdc_publication, cdc_register, cdc_record_slot, cdc_reconfigure, cdc_activate,
                          cdc_begin_retirement, cdc_finish_retirement, cdc_backfill
   TO countersign_operator;
-- Preflight reports an unfinished import of layout 1.
GRANT SELECT ON layout1_import TO countersign_relay, countersign_operator;

-- Polled tables. The operator who owns the table reads its view; the working tables hold ids and hashes only.
GRANT SELECT ON outbox_polled_row TO countersign_operator;
GRANT SELECT, INSERT, DELETE ON outbox_polled_plan TO countersign_operator;
GRANT EXECUTE ON FUNCTION row_columns, column_type, polled_view, polled_obstacles, plan_polled_rows, import_polled_rows,
                          import_polled_row, drop_polled_rows, release_polled_rows, switch_polled_table, capture_polled_row,
                          fence_poller, polled_trigger_function, install_polled_capture, remove_polled_capture
   TO countersign_operator;
GRANT EXECUTE ON FUNCTION enter_cutover, commit_cutover, append_sentinel, sentinel_status TO countersign_operator;

-- Topic verifications. Operators request them; the relay runs them, because that needs payloads.
GRANT SELECT ON outbox_verification, outbox_verification_item TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT (report_id, destination, topic, since, last_position, requested_by) ON outbox_verification TO countersign_operator;
GRANT UPDATE (state, topic_exists, finished_at, run, attempts, lease_until, error, events, records, found, missing, different,
              expired, compacted, other_topic)
   ON outbox_verification TO countersign_relay;
GRANT INSERT, DELETE ON outbox_verification_item TO countersign_relay;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_verification_expected TO countersign_relay;
GRANT EXECUTE ON FUNCTION numbers, position_at, batch_page_end, delivered_positions TO countersign_relay;

-- Event history. Its own tables are reached only through these functions, none of which returns a payload.
GRANT EXECUTE ON FUNCTION index_history TO countersign_relay;
GRANT EXECUTE ON FUNCTION search_events, matching_events, consumer_outcomes, event_failures, open_writers, writers_ended
   TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION record_dead_letter TO countersign_consumer;
GRANT SELECT ON outbox_erased_event TO countersign_operator;

-- Erasures. Operators delete only through `step_erasure`, which checks the audit log for both operators.
GRANT SELECT ON outbox_erasure, outbox_erased_event, outbox_erased_offset, outbox_contract_retention
   TO countersign_reader, countersign_operator;
GRANT INSERT (erasure_id, aggregate_id, aggregate_sha256, aggregate_type, tenant_scope, requested_by, reference),
      UPDATE (state, approved_by, applied_by, aggregate_id)
   ON outbox_erasure TO countersign_operator;
GRANT EXECUTE ON FUNCTION advance_erasure, step_erasure, finish_erasure, erasure_row_key, is_erasable_row, publish_retention
   TO countersign_operator;
GRANT EXECUTE ON FUNCTION is_erased TO countersign_consumer;

-- Database copies and retired subscriptions. Only these functions change their tables.
GRANT SELECT ON inbox_group, outbox_former_store TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION own_group, unchecked_groups, check_group, refusing_group TO countersign_relay, countersign_consumer;
GRANT EXECUTE ON FUNCTION mark_served, unjoined_groups, unserved_subscriptions TO countersign_relay;
GRANT EXECUTE ON FUNCTION refusing_group, is_in_service, claim_groups, detach_outbox, is_served, retire_subscription
   TO countersign_operator;

-- Republishing. Only its functions change these tables.
GRANT SELECT ON outbox_republish, outbox_republish_key TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION select_republish, republish_batch TO countersign_operator;

-- Reconciliation. Only its functions change its tables.
GRANT SELECT ON outbox_acknowledged_batch TO countersign_relay, countersign_reader, countersign_operator;
GRANT SELECT ON outbox_discrepancy, inbox_filter TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION reconciliation_status, stalled_accounts TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION reconcile, observe_log, record_unexplained, record_cleanup_rules, cleanup_rules, journal_end TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_unexplained_contents TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_filter, peer_contracts TO countersign_consumer;
GRANT USAGE ON SEQUENCE logical_clock TO countersign_relay, countersign_consumer, countersign_operator;
GRANT EXECUTE ON FUNCTION batch_scan_end TO countersign_relay;
GRANT UPDATE (worker, oldest_incarnation) ON outbox_verification TO countersign_relay;
GRANT EXECUTE ON FUNCTION matches_discrepancy, open_discrepancies, repair_discrepancies, acknowledge_discrepancies, waive_verifications
   TO countersign_operator;

-- Bad deploys. Operators get payloads to validate only in a transaction that has audited a compensation.
GRANT EXECUTE ON FUNCTION failing_contracts TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION compensation_candidates, envelopes_to_validate, join_writers, has_cdc_guard, replace_event, select_expired
   TO countersign_operator;

-- The two-person rule.
GRANT SELECT, INSERT, UPDATE (pairwise, seen_at, claim) ON operator_identity TO countersign_operator;

-- Scheduled events. Operators read a payload only through `scheduled_document`, which is audited.
GRANT EXECUTE ON FUNCTION cancel_scheduled, try_schedule, try_cancel_scheduled,
    schedule(anycompatible, text, text, text, integer, text, timestamptz, text, text, text, text, text, text),
    schedule(anycompatible, text, text, jsonb, integer, text, timestamptz, text, text, text, text, text, text)
   TO countersign_business;
GRANT EXECUTE ON FUNCTION cancel_by_key, try_schedule_by_key, try_cancel_by_key,
    schedule_by_key(text, anycompatible, text, text, text, integer, timestamptz, text, text, text, text, text, text),
    schedule_by_key(text, anycompatible, text, text, jsonb, integer, timestamptz, text, text, text, text, text, text)
   TO countersign_business;
GRANT EXECUTE ON FUNCTION release_scheduled, schedule_stall TO countersign_relay;
GRANT SELECT (number, due_at, attempt_at, payload_version, event_id, contract_id, destination, tenant_scope, aggregate_type, aggregate_id, failure,
              schedule_key, created_by)
   ON outbox_scheduled TO countersign_reader, countersign_operator;
GRANT DELETE ON outbox_scheduled TO countersign_operator;
GRANT EXECUTE ON FUNCTION scheduled_document, send_scheduled_now TO countersign_operator;

-- Retired contracts.
GRANT SELECT (retired_reason) ON outbox_route TO countersign_operator;
GRANT EXECUTE ON FUNCTION set_retirement TO countersign_operator;
GRANT EXECUTE ON FUNCTION is_retired TO countersign_relay, countersign_reader, countersign_operator;

$countersign_step$,
    (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
       FROM (SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', 'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL) AS missing),
    ' CURRENT_USER', 'g');
    INSERT INTO countersign.installation (source_digest, catalog_digest) VALUES ('b2e64a68c935a1968f9c1be86091bc0e73263cafe2c3df11a1681d187115e1af', (
-- A digest of the schema's functions with their settings, and of the privileges of PUBLIC and our roles. It is independent of OIDs and
-- ownership, so a complete dump and restore keeps it. It leaves out the trigger functions that are generated for adopted tables.
WITH installed AS (
    SELECT * FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND NOT starts_with(proname, 'queue_insert_')
), object (name, acl) AS (
    SELECT nspname::text, nspacl FROM pg_namespace WHERE nspname = 'countersign'
    UNION ALL
    SELECT relname, relacl FROM pg_class WHERE relnamespace = 'countersign'::regnamespace
    UNION ALL
    SELECT relname || '.' || attname, attacl FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
     WHERE relnamespace = 'countersign'::regnamespace
    UNION ALL
    SELECT proname || '()', coalesce(proacl, acldefault('f', proowner)) FROM installed
), fact (line) AS (
    SELECT concat_ws(' ', name, grantee::regrole, privilege_type) FROM object, aclexplode(acl)
     WHERE grantee = 0 OR grantee::regrole::text ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
    UNION
    -- The roles are optional. If one is created later, its privileges are still to be granted.
    SELECT rolname::text FROM pg_roles WHERE rolname ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
    UNION
    -- A dump may quote and space a setting's list differently.
    SELECT concat(proname, prosrc, prosecdef, provolatile, translate(array_to_string(proconfig, ';'), '" ', '')) FROM installed
)
SELECT encode(sha256(convert_to(string_agg(line, E'\n' ORDER BY line COLLATE "C"), 'UTF8')), 'hex') FROM fact

    )) ON CONFLICT (only_row) DO UPDATE SET source_digest = excluded.source_digest, catalog_digest = excluded.catalog_digest;
END IF;
EXECUTE $countersign_step$
-- Restores the rows that migrations insert and a schema-only dump omits. Returns a row if any was missing.
WITH gate AS (
    INSERT INTO outbox_gate (only_row) VALUES (true) ON CONFLICT DO NOTHING RETURNING 1
), parts AS (
    INSERT INTO outbox_part (part) SELECT generate_series(0, 7) ON CONFLICT DO NOTHING RETURNING 1
), sessions AS (
    INSERT INTO command_session (session, actor, profile, capacity)
    VALUES ('operators', 'outbox', 'urn:countersign:operators#1', 9007199254740991) ON CONFLICT DO NOTHING RETURNING 1
), host AS (
    INSERT INTO command_host (only_row) VALUES (true) ON CONFLICT DO NOTHING RETURNING 1
)
SELECT 'restored the initial rows' WHERE EXISTS (TABLE gate UNION TABLE parts UNION TABLE sessions UNION TABLE host);

-- A contract that was published while the gate row was missing has no route. The gate's trigger derives it.
DO $$
BEGIN
    IF (SELECT count(*) FROM outbox_route) < (SELECT count(*) FROM outbox_contract) THEN
        UPDATE outbox_gate SET epoch = epoch;
    END IF;
END $$

$countersign_step$;
PERFORM set_config(key, value, true) FROM jsonb_each_text(caller_settings) WHERE value IS NOT NULL;
END $countersign$