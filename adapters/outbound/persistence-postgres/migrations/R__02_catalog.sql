-- Publishes destinations and contracts. To publish them is to store them in the database, so that appends can use them.
--
-- Entry points, and their callers:
-- - `publish_binding`, `publish_contract_as`, `require_sequence`, `set_aggregate_lock` and `require_validation`: the
--   command `countersign contracts publish`.
-- - `publish_destination` and `publish_contract`: their shorter forms, for users' own SQL.
-- - `hold_appends`: every change that must not run beside an append, such as a freeze.
-- - `route`: a trigger on the gate, the destinations and the contracts.
--
-- Terms:
-- - A contract is a versioned event type with a schema, and belongs to a destination.
-- - A destination's binding is its topic, number of partitions, wire format and record key. `bound` is a destination's
--   stored row, and `wanted` the row that it is to become.
-- - A route (`outbox_route`) is the one row in which an append finds all the rules for a contract version.
-- - The gate (`outbox_gate`) is the one row that says whether appends are frozen (rejected), and which system
--   publishes: the authority. POLLING_V2 is the relay.
-- - A lane is the queue of one topic partition. Pending events wait there (`outbox_waiting`). A parked event waits
--   outside it (`outbox_parked`), because it has failed or its key is blocked.
-- - An envelope is the JSON document that holds an event's payload and metadata, and is the default wire format. The
--   events of a tombstone contract are sent with a null value.
-- - A capability level says which wire options a release can render: 1 adds declared headers, and 2 the formats of a
--   schema registry. A destination's level never falls.
-- - A relay is running while its lease (`outbox_worker.lease_until`) has not expired.
-- - Our SQLSTATEs are CS001 (the request is rejected, with the reason in DETAIL) and CS003 (`hold_appends` timed out).
-- - A rule number, such as A6, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Waits for every transaction that has appended, then blocks appends until the caller's transaction ends (rule A6).
-- The ALTER SEQUENCE changes nothing, but conflicts with the lock that an append's `nextval` holds. A queued lock
-- request blocks new appends, so it is made in short attempts, which grow from 250 ms to 2 s and let appends through
-- for 0.1 s in between. Raises CS003 if the next attempt would pass 90% of `lock_timeout`, so with a `lock_timeout` of
-- 0 it makes only one: endless attempts would block appends nearly all the time while one transaction stays open.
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
                    DETAIL = coalesce((SELECT string_agg(coalesce('session ' || pid, 'a prepared transaction'), ', ')
                                         FROM pg_locks
                                        WHERE relation = 'outbox_position'::regclass AND granted),
                                      'they have now ended; try again');
            END IF;
        END;
        PERFORM pg_sleep(0.1);
        patience := least(patience * 1.5, 2000);
    END LOOP;
END $$;

-- Returns a hash that is equal for equal JSON, whatever its formatting and order of members. Each value is hashed with
-- a letter for its type. The client libraries compute it too; shared-contract/golden/README.md specifies it.
CREATE OR REPLACE FUNCTION json_sha256(value jsonb) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT SET search_path FROM CURRENT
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

-- Returns `json_sha256` of a schema's text, or null if it has none, as when it is not JSON.
CREATE OR REPLACE FUNCTION schema_identity(schema text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN json_sha256(schema::jsonb);
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END $$;

-- Fill in that hash for the routes that predate the column.
UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
 WHERE (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version) AND r.schema_json_sha256 IS NULL;

-- Derives `outbox_route` from the gate, destinations and contracts. Calls are serialized so that a contract published
-- during a freeze is frozen too.
CREATE OR REPLACE FUNCTION route() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    -- `first_lane` is null unless the relay publishes. `key_part` is the contract's part of the ordering key.
    -- `wire_format` (FORMAT or FORMAT@HEADERS), `key_source` and `partitioner` are null for the defaults.
    MERGE INTO outbox_route r USING (
        SELECT c.contract_id, c.payload_version, g.admission = 'OPEN' AND stored.retired_reason IS NULL AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part,
               CASE WHEN d.header_revision IS NOT NULL THEN d.format || '@' || d.header_revision
                    WHEN (d.format, d.key_source, c.tombstone) <> ('envelope', 'hash', false) THEN d.format
               END AS wire_format,
               nullif(d.key_source, 'hash') AS key_source, d.requires_validation,
               nullif(d.partitioner, 'murmur2') AS partitioner, d.normalizes_request_ids, c.ordered
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
          LEFT JOIN outbox_route stored USING (contract_id, payload_version)
    ) AS now ON r.contract_id = now.contract_id AND r.payload_version = now.payload_version
    WHEN NOT MATCHED THEN
        INSERT (contract_id, payload_version, open, first_lane, partitions, maximum_payload_bytes, tenants,
                destination, aggregate_type, schema_sha256, key_part, wire_format, key_source, requires_validation,
                partitioner, normalizes_request_ids, locks_aggregates)
        VALUES (now.*)
    -- Only changed rows are written, because an update fails the appends that have an older snapshot.
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants, r.wire_format,
                      r.key_source, r.requires_validation, r.partitioner, r.normalizes_request_ids)
                     IS DISTINCT FROM
                     (now.open, now.first_lane, now.partitions, now.maximum_payload_bytes, now.tenants, now.wire_format,
                      now.key_source, now.requires_validation, now.partitioner, now.normalizes_request_ids) THEN
        UPDATE SET open = now.open, first_lane = now.first_lane, partitions = now.partitions,
                   maximum_payload_bytes = now.maximum_payload_bytes, tenants = now.tenants,
                   wire_format = now.wire_format, key_source = now.key_source,
                   requires_validation = now.requires_validation, partitioner = now.partitioner,
                   normalizes_request_ids = now.normalizes_request_ids;

    -- A new contract's route also gets the hash of its schema.
    UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
     WHERE TG_OP = 'INSERT' AND r.schema_json_sha256 IS NULL
       AND (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version);
    RETURN NULL;
END $$;

-- A function of earlier releases, whose `publish_binding` calls it until this file replaces that.
DROP FUNCTION IF EXISTS require_format_support;

-- Returns whether a relay has begun to send a batch of a destination, under this binding revision or a later one.
-- `OFFSET 0` keeps the subquery apart, which forces an index lookup for each lane.
CREATE OR REPLACE FUNCTION has_batches(name text, revision integer) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM outbox_lane l WHERE l.destination = $1 AND l.binding_revision >= $2
                      AND EXISTS (SELECT FROM outbox_window w WHERE w.lane = l.lane OFFSET 0))
$$;

-- Returns whether a destination may have sent an event to its topic: it has a batch from after a relay last saw another
-- topic, or an earlier lifetime of this one. A tick is a value of the logical clock, which old batches lack.
CREATE OR REPLACE FUNCTION has_used_topic(name text) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (
        SELECT FROM outbox_lane l,
               LATERAL (SELECT w.tick FROM outbox_window w WHERE w.lane = l.lane AND w.phase = 'SETTLED'
                         ORDER BY w.last_position DESC LIMIT 1) AS newest
         WHERE l.destination = name
           AND coalesce(newest.tick, 1) > (
               SELECT coalesce(max(t.last_seen_tick), 0)
                 FROM outbox_topic t JOIN outbox_destination d USING (destination)
                WHERE t.destination = name
                  AND (t.topic <> d.topic COLLATE "C"
                       OR t.incarnation < (SELECT max(incarnation) FROM outbox_topic WHERE destination = name))))
$$;

-- Returns a destination's row with the arguments of `publish_binding` applied. `bound` is all nulls for a new
-- destination. `header_revision` is the start of the declared headers' hash, or null if none are declared.
CREATE OR REPLACE FUNCTION wanted_binding(
    INOUT bound outbox_destination, topic text, partitions integer, maximum_payload_bytes integer, tenants text,
    format text, key text, options jsonb
) LANGUAGE plpgsql STABLE
AS $$
BEGIN
    bound.topic := topic;
    bound.partitions := partitions;
    bound.maximum_payload_bytes := maximum_payload_bytes;
    bound.tenants := tenants;
    bound.format := coalesce(format, bound.format, 'envelope');
    bound.key_source := CASE bound.format WHEN 'record' THEN 'record'
                                         ELSE coalesce(key, nullif(bound.key_source, 'record'), 'hash') END;
    bound.partitioner := coalesce(options ->> 'partitioner', bound.partitioner, 'murmur2');
    bound.normalizes_request_ids := coalesce((options -> 'normalizesRequestIds')::boolean,
                                             bound.normalizes_request_ids, false);
    IF options -> 'headers' IS NOT NULL THEN
        bound.header_revision := left(countersign.json_sha256(nullif(options -> 'headers', '{}')), 12);
    END IF;

    bound.capability_level := greatest(bound.capability_level,
                                       CASE WHEN bound.format IN ('avro', 'protobuf', 'json-schema') THEN 2
                                            WHEN bound.header_revision IS NOT NULL THEN 1 ELSE 0 END);
END $$;

-- Returns why a caller with capability `level` cannot change a destination from `bound` to `wanted`, or null if it can.
CREATE OR REPLACE FUNCTION binding_obstacle(bound outbox_destination, wanted outbox_destination, level integer)
    RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT lane FROM outbox_lane WHERE destination = bound.destination);
BEGIN
    -- A new destination is compared with itself, so that the conditions about a change are false. With nulls they would
    -- be unknown, and their subqueries would still run.
    IF bound.destination IS NULL THEN
        bound := wanted;
        bound.capability_level := 0;
    END IF;

    RETURN CASE
    WHEN level < wanted.capability_level THEN
        'it has settings that this release does not support; publish with the latest release'
    WHEN wanted.format NOT IN ('envelope', 'payload', 'cloudevents', 'cloudevents-structured', 'record', 'avro',
                               'protobuf', 'json-schema')
      OR wanted.key_source NOT IN ('hash', 'aggregate-id') AND wanted.format <> 'record' THEN
        'format must be envelope, payload, cloudevents, cloudevents-structured, record, avro, protobuf or json-schema, '
        'and key must be hash or aggregate-id'
    WHEN wanted.partitioner <> 'murmur2'
     AND (wanted.partitioner NOT IN ('crc32', 'fnv1a') OR wanted.key_source = 'hash') THEN
        'partitioner must be murmur2, or else crc32 or fnv1a with the aggregate-id key or the record format'
    WHEN wanted.header_revision IS NOT NULL AND wanted.format = 'record' THEN
        'the record format takes its headers from the payload; remove the declared headers'
    WHEN wanted.capability_level > bound.capability_level
     AND EXISTS (SELECT FROM outbox_worker
                  WHERE lease_until > clock_timestamp() AND capability_level < wanted.capability_level) THEN
        'a relay of an earlier release is running and cannot send these records; upgrade it first'
    -- Another key would move an aggregate to another partition, where its events could overtake earlier ones.
    WHEN bound.key_source <> wanted.key_source AND bound.topic = wanted.topic THEN
        format('changing the record key from %s to %s needs a new topic, because events in %s would lose their order',
               bound.key_source, wanted.key_source, bound.topic)
    -- Events keep their `key_hash` when they are sent again or moved. The middle condition is a cheap test of whether
    -- there can be any, which saves a scan of the events while appends wait.
    WHEN bound.partitioner <> wanted.partitioner AND bound.key_source <> 'hash'
     AND (has_batches(bound.destination, 1) OR EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes))
          OR EXISTS (TABLE outbox_parked) OR EXISTS (TABLE outbox_legal_hold))
     AND EXISTS (SELECT FROM outbox_event WHERE lane = ANY (lanes) AND key_hash IS NOT NULL) THEN
        format('the partitioner cannot change from %s to %s while the destination has stored events, '
               'which would keep their partitions; use a new destination', bound.partitioner, wanted.partitioner)
    -- A failed event is parked too.
    WHEN (bound.format, bound.key_source) <> (wanted.format, wanted.key_source)
     AND (EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes))
          OR EXISTS (SELECT FROM outbox_parked p JOIN outbox_event_lane e ON e.position = p.position
                      WHERE e.lane = ANY (lanes))) THEN
        'the format and key cannot change while events are pending, parked or failed; wait for their '
        'delivery and resolve the failed ones, with `countersign outbox freeze` if appends keep arriving'
    -- Pending events are assigned to the old partitions.
    WHEN (bound.topic <> wanted.topic OR bound.partitions > wanted.partitions)
     AND EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes)) THEN
        format('events are still pending for topic %s with %s partitions; wait until they are delivered, '
               'and if the topic has lost partitions, add them back first', bound.topic, bound.partitions)
    -- A relay reads its topics at startup.
    WHEN bound.topic <> wanted.topic
     AND EXISTS (SELECT FROM outbox_worker
                  WHERE lease_until > clock_timestamp() AND can_serve(destinations, bound.destination)) THEN
        format('relays are running that send to topic %s; stop them first', bound.topic)
    -- Last come the rules for a destination whose broker is PostgreSQL, and for scheduled events.
    ELSE coalesce(broker_obstacle(bound, wanted), schedule_obstacle(bound, wanted))
    END;
END $$;

-- The signature of earlier releases, which would make calls ambiguous.
DROP FUNCTION IF EXISTS publish_binding(text, text, integer, integer, text, text, text);

-- Binds a destination to a topic and a wire format, and returns the binding revision. `options` may have `partitioner`,
-- `headers` and `normalizesRequestIds`. An absent option, or a null `format` or `key`, keeps the published one. `level`
-- is the caller's capability level. A new topic, partition count, format or key creates new lanes, which start when the
-- old ones are drained. Any change waits for open appends (rule A6).
CREATE OR REPLACE FUNCTION publish_binding(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text,
    format text, key text, options jsonb DEFAULT '{}', level integer DEFAULT 0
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
    -- An unchanged destination does not hold up appends.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF bound IS NOT DISTINCT FROM
       wanted_binding(bound, topic, partitions, maximum_payload_bytes, tenants, format, key, options) THEN
        RETURN bound.binding_revision;
    END IF;

    PERFORM hold_appends();
    -- If the clock was set back, the leases of stopped relays would still look current to the checks below.
    PERFORM correct_clock_step();

    -- Read again: a concurrent call may have changed the binding.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    wanted := wanted_binding(bound, topic, partitions, maximum_payload_bytes, tenants, format, key, options);
    obstacle := binding_obstacle(bound, wanted, level);
    IF obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'cannot change the destination'
            USING ERRCODE = 'CS001', DETAIL = destination || ': ' || obstacle;
    END IF;

    -- Add the changed options to the audit details, and store the declared headers. Only a change of an existing
    -- destination is audited.
    IF (wanted.format, wanted.key_source)
       <> (coalesce(bound.format, 'envelope'), coalesce(bound.key_source, 'hash')) THEN
        details := details::jsonb || jsonb_build_object('format', wanted.format, 'key', wanted.key_source);
    END IF;

    IF (wanted.partitioner, wanted.header_revision, wanted.normalizes_request_ids)
       IS DISTINCT FROM (bound.partitioner, bound.header_revision, bound.normalizes_request_ids) THEN
        details := details::jsonb || (options - 'headers')
            || jsonb_build_object('headerRevision', wanted.header_revision);
        INSERT INTO outbox_header_set SELECT wanted.header_revision, options -> 'headers'
         WHERE options -> 'headers' <> '{}'
            ON CONFLICT DO NOTHING;
    END IF;

    IF bound.destination IS NOT NULL THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'bind_destination', destination, details);
    END IF;

    -- A new binding gets the next revision, and lanes after all existing ones.
    IF (bound.topic, bound.partitions, bound.format, bound.key_source)
       IS DISTINCT FROM (topic, partitions, wanted.format, wanted.key_source) THEN
        wanted.binding_revision := coalesce(bound.binding_revision, 0) + 1;
        wanted.first_lane := coalesce((SELECT max(lane) + 1 FROM outbox_lane), 0);
    END IF;

    INSERT INTO outbox_destination (destination, binding_revision, topic, partitions, first_lane,
                                    maximum_payload_bytes, tenants, format, key_source, capability_level, partitioner,
                                    header_revision, normalizes_request_ids)
    VALUES (destination, wanted.binding_revision, topic, partitions, wanted.first_lane, maximum_payload_bytes, tenants,
            wanted.format, wanted.key_source, wanted.capability_level, wanted.partitioner, wanted.header_revision,
            wanted.normalizes_request_ids)
    ON CONFLICT ON CONSTRAINT outbox_destination_pkey DO UPDATE
       SET binding_revision = excluded.binding_revision, topic = excluded.topic, partitions = excluded.partitions,
           first_lane = excluded.first_lane, maximum_payload_bytes = excluded.maximum_payload_bytes,
           tenants = excluded.tenants, format = excluded.format, key_source = excluded.key_source,
           capability_level = excluded.capability_level, partitioner = excluded.partitioner,
           header_revision = excluded.header_revision, normalizes_request_ids = excluded.normalizes_request_ids;

    INSERT INTO outbox_lane (lane, destination, binding_revision, partition)
    SELECT wanted.first_lane + number, destination, wanted.binding_revision, number
      FROM generate_series(0, partitions - 1) AS number
     WHERE wanted.binding_revision IS DISTINCT FROM bound.binding_revision;

    -- If the broker was PostgreSQL, its subscriptions move to the topic that the destination has now.
    IF is_log(bound.topic) THEN
        PERFORM leave_log(destination);
    END IF;
    RETURN wanted.binding_revision;
END $$;

-- `publish_binding` without a change of format or key.
CREATE OR REPLACE FUNCTION publish_destination(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text DEFAULT 'optional'
) RETURNS integer LANGUAGE sql SET search_path FROM CURRENT
AS $$ SELECT publish_binding(destination, topic, partitions, maximum_payload_bytes, tenants, NULL, NULL) $$;

-- Publishes a contract version and returns the hash of its schema text. Idempotent; a published version cannot
-- change. `requeue_horizon` is how long after its append an event may be sent again, and `event_type` is the name
-- that consumers see.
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

    -- Whether it was inserted now or earlier, the stored version must equal the arguments.
    IF NOT EXISTS (
        SELECT FROM outbox_contract c
         WHERE (c.contract_id, c.payload_version) = (contract, version)
           AND (c.destination, c.aggregate_type, c.ordered, c.requeue_horizon, c.sensitivity, c.schema_sha256,
                c.event_type, c.tombstone)
               IS NOT DISTINCT FROM
               (destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, event_type, tombstone)
    ) THEN
        RAISE EXCEPTION 'cannot publish the contract' USING ERRCODE = 'CS001', DETAIL =
            format('%s version %s: already published with different content; publish the change as a new version',
                   contract, version);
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

-- Sets whether appends of a contract version need an explicit sequence (rule A10). A change is audited.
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

-- Sets whether appends of a contract version lock their aggregates (rule L4), which those of an unordered one never do.
-- A change is audited.
CREATE OR REPLACE FUNCTION set_aggregate_lock(contract text, version integer, enabled boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT enabled AND ordered INTO enabled FROM outbox_contract
     WHERE contract_id = contract AND payload_version = version;
    UPDATE outbox_route SET locks_aggregates = enabled
     WHERE contract_id = contract AND payload_version = version AND locks_aggregates <> enabled;
    IF FOUND THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'set_aggregate_lock', contract,
                json_build_object('payloadVersion', version, 'enabled', enabled));
    END IF;
END $$;

-- Sets whether appends to a destination need `schema_sha256`, which says that the writer has validated the payload
-- (rule A10). A change is audited.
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
