-- Publishes destinations: stores each named target of events in the database, so that appends can use it.
--
-- Entry points, and their callers:
-- - `publish_binding` and `require_validation`: the command `countersign contracts publish`.
-- - `publish_destination`: a shorter form, for users' own SQL.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A destination's binding is its topic, number of partitions, wire format and record key. `bound` is a destination's
--   stored row, and `wanted` the row that it is to become.
-- - A capability level says which wire options a release can render: 1 adds declared headers, and 2 the formats of a
--   schema registry. A destination's level never falls.
--
-- CS001 is our SQLSTATE for a rejected request. A rule number, such as A6, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- A function of earlier releases, whose `publish_binding` calls it until this file replaces that.
DROP FUNCTION IF EXISTS require_format_support;

-- Returns whether a relay has begun to send a batch of a destination, under this binding revision or a later one.
-- `OFFSET 0` keeps the subquery apart, which forces an index lookup for each lane.
CREATE OR REPLACE FUNCTION has_batches(name text, revision integer) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM outbox_lane l WHERE l.destination = name AND l.binding_revision >= has_batches.revision
                      AND EXISTS (SELECT FROM outbox_window w WHERE w.lane = l.lane OFFSET 0))
$$;

-- Returns whether a destination may have sent an event to its current topic. That is so if one of its lanes has settled
-- a batch since a relay last saw an earlier topic. Times are ticks of a logical clock. Old batches lack a tick and
-- count as tick 1, so they qualify only if there was no earlier topic.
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
                  -- An earlier topic has another name, or is an earlier lifetime (`incarnation`) of this one.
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

    -- Each optional setting is the given one, or else the stored one, or else the default.
    bound.format := coalesce(format, bound.format, 'envelope');
    -- The `record` format always takes the key from the payload, and no other format can.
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

    -- The first conditions are about `wanted` alone. A relay is running while its lease has not expired.
    RETURN CASE
    WHEN level < wanted.capability_level THEN
        'it has settings that this release does not support; publish with the latest release'
    WHEN wanted.format NOT IN ('envelope', 'payload', 'cloudevents', 'cloudevents-structured', 'record', 'avro',
                               'protobuf', 'json-schema')
      OR (wanted.key_source NOT IN ('hash', 'aggregate-id') AND wanted.format <> 'record') THEN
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
     AND (has_batches(bound.destination, revision => 1) OR EXISTS (SELECT FROM outbox_waiting WHERE lane = ANY (lanes))
          OR EXISTS (TABLE outbox_parked) OR EXISTS (TABLE outbox_legal_hold))
     AND EXISTS (SELECT FROM outbox_event WHERE lane = ANY (lanes) AND key_hash IS NOT NULL) THEN
        format('the partitioner cannot change from %s to %s while the destination has stored events, '
               'which would keep their partitions; use a new destination', bound.partitioner, wanted.partitioner)

    -- An event's format and key are fixed when it is appended. A failed event is parked too.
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

-- Audits the change of an existing destination. The format and the `options` are listed only if they have changed.
CREATE OR REPLACE FUNCTION audit_binding_change(bound outbox_destination, wanted outbox_destination, options jsonb)
    RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    details json := json_build_object('topic', wanted.topic, 'partitions', wanted.partitions,
                                      'maximumPayloadBytes', wanted.maximum_payload_bytes, 'tenants', wanted.tenants);
BEGIN
    IF (wanted.format, wanted.key_source) <> (bound.format, bound.key_source) THEN
        details := details::jsonb || jsonb_build_object('format', wanted.format, 'key', wanted.key_source);
    END IF;
    IF (wanted.partitioner, wanted.header_revision, wanted.normalizes_request_ids)
       IS DISTINCT FROM (bound.partitioner, bound.header_revision, bound.normalizes_request_ids) THEN
        details := details::jsonb || (options - 'headers')
            || jsonb_build_object('headerRevision', wanted.header_revision);
    END IF;

    INSERT INTO outbox_audit (operator, act, subject, details)
    VALUES ('local:' || session_user, 'bind_destination', bound.destination, details);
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
BEGIN
    -- An unchanged destination does not hold up appends.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF bound IS NOT DISTINCT FROM
       wanted_binding(bound, topic, partitions, maximum_payload_bytes, tenants, format, key, options) THEN
        RETURN bound.binding_revision;
    END IF;

    -- Wait for the open transactions that have appended, and block new appends until the caller commits.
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

    -- Store the declared headers under their hash, by which events refer to them.
    INSERT INTO outbox_header_set (revision, headers) SELECT wanted.header_revision, options -> 'headers'
     WHERE options -> 'headers' <> '{}'
        ON CONFLICT DO NOTHING;
    IF bound.destination IS NOT NULL THEN
        PERFORM audit_binding_change(bound, wanted, options);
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

    -- Create a new binding's lanes, one for each partition.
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
AS $$
    SELECT publish_binding(destination, topic, partitions, maximum_payload_bytes, tenants, format => NULL, key => NULL)
$$;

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
