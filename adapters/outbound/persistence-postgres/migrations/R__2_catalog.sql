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
        SELECT c.contract_id, c.payload_version, g.admission = 'OPEN' AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part,
               CASE WHEN (d.format, d.key_source, c.tombstone) <> ('envelope', 'hash', false) THEN d.format END AS wire_format,
               nullif(d.key_source, 'hash') AS key_source, d.requires_validation
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
    ) AS now ON r.contract_id = now.contract_id AND r.payload_version = now.payload_version
    WHEN NOT MATCHED THEN INSERT (contract_id, payload_version, open, first_lane, partitions, maximum_payload_bytes,
        tenants, destination, aggregate_type, schema_sha256, key_part, wire_format, key_source, requires_validation) VALUES (now.*)
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants, r.wire_format, r.key_source,
                      r.requires_validation)
       IS DISTINCT FROM (now.open, now.first_lane, now.partitions, now.maximum_payload_bytes, now.tenants,
                         now.wire_format, now.key_source, now.requires_validation) THEN UPDATE
     SET open = now.open, first_lane = now.first_lane, partitions = now.partitions,
         maximum_payload_bytes = now.maximum_payload_bytes, tenants = now.tenants,
         wire_format = now.wire_format, key_source = now.key_source, requires_validation = now.requires_validation;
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

-- Binds a destination to a topic and a wire format, and returns the binding revision. A null `format` or `key` keeps
-- the published one. A new topic, partition count or format creates new lanes, which start when the old ones are
-- drained. Any change waits for open appends (A6).
CREATE OR REPLACE FUNCTION publish_binding(
    destination text, topic text, partitions integer, maximum_payload_bytes integer, tenants text, format text, key text
) RETURNS integer LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    bound   outbox_destination;
    next    integer;
    details json := json_build_object('topic', topic, 'partitions', partitions,
                                      'maximumPayloadBytes', maximum_payload_bytes, 'tenants', tenants);
BEGIN
    IF format NOT IN ('envelope', 'payload', 'cloudevents', 'cloudevents-structured', 'record')
       OR key NOT IN ('hash', 'aggregate-id') AND format IS DISTINCT FROM 'record' THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL = destination
            || ': format must be envelope, payload, cloudevents, cloudevents-structured or record, and key must be hash or aggregate-id';
    END IF;
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    IF (bound.topic, bound.partitions, bound.maximum_payload_bytes, bound.tenants)
       IS NOT DISTINCT FROM (topic, partitions, maximum_payload_bytes, tenants)
       AND coalesce(format = bound.format, true) AND coalesce(bound.key_source IN (key, 'record'), true) THEN
        RETURN bound.binding_revision;
    END IF;
    PERFORM hold_appends();
    PERFORM correct_clock_step();
    -- Read again: a concurrent call may have changed the binding.
    SELECT * INTO bound FROM outbox_destination d WHERE d.destination = destination;
    format := coalesce(format, bound.format, 'envelope');
    key := CASE format WHEN 'record' THEN 'record' ELSE coalesce(key, nullif(bound.key_source, 'record'), 'hash') END;
    IF (format, key) <> (coalesce(bound.format, 'envelope'), coalesce(bound.key_source, 'hash')) THEN
        details := details::jsonb || jsonb_build_object('format', format, 'key', key);
        PERFORM require_format_support(destination);
    END IF;
    IF bound.destination IS NOT NULL THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'bind_destination', destination, details);
    END IF;
    IF (bound.topic, bound.partitions, bound.format, bound.key_source) IS NOT DISTINCT FROM (topic, partitions, format, key) THEN
        UPDATE outbox_destination d SET maximum_payload_bytes = maximum_payload_bytes, tenants = tenants
         WHERE d.destination = destination;
        RETURN bound.binding_revision;
    END IF;
    -- Another key would move an aggregate to another partition, where its events could overtake earlier ones.
    IF bound.key_source <> key AND bound.topic = topic THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL =
            format('%s: changing the record key from %s to %s needs a new topic, because events in %s would lose their order',
                   destination, bound.key_source, key, bound.topic);
    -- A failed event is parked too.
    ELSIF (bound.format, bound.key_source) <> (format, key) AND (
        EXISTS (SELECT FROM outbox_waiting w JOIN outbox_lane l ON l.lane = w.lane WHERE l.destination = destination)
        OR EXISTS (SELECT FROM outbox_parked p JOIN outbox_event_lane e ON e.position = p.position
                     JOIN outbox_lane l ON l.lane = e.lane WHERE l.destination = destination)) THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL =
            format('%s: the format and key cannot change while events are pending, parked or failed; wait for their '
                   'delivery and resolve the failed ones, with `countersign outbox freeze` if appends keep arriving',
                   destination);
    -- Pending events are assigned to the old partitions.
    ELSIF (bound.topic <> topic OR bound.partitions > partitions)
       AND EXISTS (SELECT FROM outbox_waiting w JOIN outbox_lane l ON l.lane = w.lane WHERE l.destination = destination) THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL =
            format('%s: events are still pending for topic %s with %s partitions; wait until they are delivered, '
                   'and if the topic has lost partitions, add them back first',
                   destination, bound.topic, bound.partitions);
    -- A relay reads its topics at startup.
    ELSIF bound.topic <> topic AND EXISTS (SELECT FROM outbox_worker w
                                            WHERE w.lease_until > clock_timestamp() AND can_serve(w.destinations, destination)) THEN
        RAISE EXCEPTION 'cannot change the destination' USING ERRCODE = 'CS001', DETAIL =
            format('%s: relays are running that send to topic %s; stop them first', destination, bound.topic);
    END IF;
    next := coalesce((SELECT max(lane) + 1 FROM outbox_lane), 0);
    INSERT INTO outbox_destination AS d (destination, binding_revision, topic, partitions, first_lane,
                                         maximum_payload_bytes, tenants, format, key_source)
    VALUES (destination, 1, topic, partitions, next, maximum_payload_bytes, tenants, format, key)
    ON CONFLICT ON CONSTRAINT outbox_destination_pkey DO UPDATE
       SET binding_revision = d.binding_revision + 1, topic = excluded.topic, partitions = excluded.partitions,
           first_lane = excluded.first_lane, maximum_payload_bytes = excluded.maximum_payload_bytes,
           tenants = excluded.tenants, format = excluded.format, key_source = excluded.key_source
    RETURNING * INTO bound;
    INSERT INTO outbox_lane (lane, destination, binding_revision, partition)
    SELECT next + number, destination, bound.binding_revision, number FROM generate_series(0, partitions - 1) AS number;
    RETURN bound.binding_revision;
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
BEGIN
    -- Even an update of no row would lock the routes, through its trigger.
    IF EXISTS (SELECT FROM outbox_destination WHERE destination = name AND requires_validation <> required) THEN
        UPDATE outbox_destination SET requires_validation = required WHERE destination = name;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'require_validation', name, json_build_object('required', required));
    END IF;
END $$;
