-- Turns a row of an adopted table into an event, with the Kafka record that Debezium's outbox router would have sent.
--
-- Entry points, and their callers:
-- - `append_row` and `row_event`: the table's trigger, the release of queued rows, and the import of a poller's rows.
--   Start at `row_event`.
--
-- Terms:
-- - An adopted table is an application's own outbox table, whose inserts become events. Its `mapping` is the JSON form
--   of `application_core::adopt::Mapping`, and says which column is what.
-- - `columns` is a row as a JSON object of texts. An event of the `record` format has a whole Kafka record as its
--   payload: key, value and headers.
-- - A contract is a versioned event type. An aggregate is the entity that an event is about, such as one order.
-- - A route (`outbox_route`) has the append rules of a contract version. A mapping's `route` is something else: the
--   column and the regular expression that select the topic.
-- - CS001 is the SQLSTATE of a rejected row or request. The reason is in the message or DETAIL.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a JSON string as Kafka's JsonConverter writes it: with upper-case escapes, and surrogate pairs escaped.
CREATE OR REPLACE FUNCTION converter_string(value text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    IF value !~ E'[\\x01-\\x1f\\U00010000-\\U0010ffff]' COLLATE "C" THEN
        RETURN to_json(value);
    END IF;
    -- A surrogate pair is 0xD800 - 64 (55232) plus the high bits, and 0xDC00 (56320) plus the low ten. The five listed
    -- control characters have short escapes, which `to_json` writes.
    RETURN '"' || string_agg(CASE
               WHEN code > 65535 THEN E'\\u' || upper(to_hex(55232 + (code >> 10))) || E'\\u'
                                  || upper(to_hex(56320 + (code & 1023)))
               WHEN code < 32 AND code NOT IN (8, 9, 10, 12, 13) THEN E'\\u' || upper(lpad(to_hex(code), 4, '0'))
               ELSE left(substr(to_json(letter)::text, 2), -1)
           END, '' ORDER BY place) || '"'
      FROM string_to_table(value, NULL) WITH ORDINALITY AS letters (letter, place), ascii(letter) AS code;
END $$;

-- Returns one column as Debezium represents it. `field` is a part of the mapping, with these members:
-- - `column`, its `kind` of value, and the `default` that replaces a null.
-- - `digits`: if present, it selects another form of a date or time. For `zoned`, it is the digits after the second.
-- - `json`: if present, the value is written as the JSON converter would, inside a wrapper if there is a `schema`.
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
            WHEN kind = 'micros'  THEN (extract(epoch FROM value::timestamp)
                                        * CASE WHEN field ? 'digits' THEN 1e9 ELSE 1e6 END)::bigint::text
            WHEN kind = 'zoned' AND NOT field ? 'digits' THEN replace(value, ' ', 'T') || 'Z'
            WHEN kind = 'zoned'   THEN coalesce(to_char(value::timestamptz AT TIME ZONE 'UTC',
                'YYYY-MM-DD"T"HH24:MI:SS' || coalesce('.FF' || nullif(field ->> 'digits', '0'), '') || '"Z"'), value)
        END;
    END IF;

    IF field ? 'json' THEN
        value := coalesce(CASE WHEN kind IN ('text', 'zoned') THEN countersign.converter_string(value) ELSE value END,
                          'null');
        value := coalesce('{"schema":{' || (field ->> 'schema') || '},"payload":' || value || '}', value);
    END IF;
    RETURN value;
END $$;

-- Returns the topic for a value of the routing column. Like Kafka's RegexRouter, it leaves a value unchanged
-- unless all of it matches.
CREATE OR REPLACE FUNCTION routed_topic(route jsonb, value text) RETURNS text LANGUAGE sql IMMUTABLE
AS $$
    SELECT CASE WHEN value ~ ('^(?:' || (route ->> 'pattern') || ')$')
                THEN regexp_replace(value, route ->> 'pattern', route ->> 'replacement') ELSE value END
$$;

-- Converts a row to the arguments of `append`, for an event of the `record` format. It runs with its caller's search
-- path. Errors: CS001 or class 22 for a row that cannot be published.
-- - `contract` is the contract that the mapping names for the row's topic.
-- - `aggregate` is the row's key, its hash if it is not a valid aggregate id, or a random UUID if it is null.
-- - `id` is the row's id if that is valid and unused, and otherwise null, so that `append` generates one.
CREATE OR REPLACE FUNCTION row_event(
    mapping jsonb, columns jsonb, OUT contract text, OUT aggregate text, OUT payload jsonb, OUT id text
) LANGUAGE plpgsql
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

    -- The message is cut at 249 characters, the longest name of a Kafka topic.
    IF contract IS NULL THEN
        RAISE EXCEPTION 'the row was rejected' USING ERRCODE = 'CS001', DETAIL = coalesce(
            'topic ' || to_json(left(topic, 249)) || ' is not in the plan',
            format('column %I, which selects the topic, is null', mapping #>> '{route,field,column}'));
    END IF;

    -- Build the record: headers as [name, value] pairs, key, value, and a timestamp in milliseconds.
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

    -- `encoding` tells the relay how to serialize the value. `envelope` lists further columns that go with it.
    IF mapping ? 'envelope' THEN
        FOR i IN 0..jsonb_array_length(mapping -> 'envelope') - 1 LOOP
            fields := fields || jsonb_build_array(field_text(columns, mapping -> 'envelope' -> i));
        END LOOP;
        payload := payload || jsonb_build_object(
            'encoding', mapping -> 'encoding' || jsonb_build_object('route', route, 'values', fields));
    ELSIF mapping ? 'encoding' THEN
        payload := payload || jsonb_build_object('encoding', mapping -> 'encoding');
    END IF;

    IF aggregate IS NULL OR NOT is_visible(aggregate) THEN
        aggregate := coalesce('sha256:' || encode(sha256(convert_to(aggregate, 'UTF8')), 'hex'),
                              gen_random_uuid()::text);
    END IF;
    IF NOT is_token(id, 96) OR EXISTS (SELECT FROM outbox_event WHERE event_id = id) OR is_scheduled(id) THEN
        id := NULL;
    END IF;
END $$;

-- Returns the size in bytes of the key, value and headers that a `record` payload is sent as. A binary value is stored
-- as two characters per byte. A value that is expanded to JSON counts as its text.
CREATE OR REPLACE FUNCTION record_bytes(payload jsonb) RETURNS integer LANGUAGE sql STABLE
AS $$
    SELECT octet_length((payload - 'value')::text) + coalesce(CASE
        WHEN payload #>> '{encoding,converter}' = 'bytes' THEN octet_length(payload ->> 'value') / 2
        WHEN payload #>> '{encoding,converter}' = 'json' AND NOT payload -> 'encoding' ? 'expand'
            THEN octet_length((payload -> 'value')::text)
        ELSE octet_length(payload ->> 'value') END, 0)
$$;

-- Appends a row and returns the event id. Unlike `append`, it does not lock the aggregate, so it waits for no other
-- writer. Errors: those of `append` and `row_event`.
CREATE OR REPLACE FUNCTION append_row(mapping jsonb, columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    event   record := row_event(mapping, columns);
    payload text := event.payload;
    route   outbox_route;
    built   outbox_event;
BEGIN
    -- `append` limits the stored payload, in which the value is escaped, but the limit is meant for the record that is
    -- sent. `route` is found only for a payload over that limit, and one of up to 4,096 bytes skips the lookup.
    IF octet_length(payload) > 4096 AND current_setting('transaction_isolation') = 'read committed' THEN
        -- `nextval` takes a lock that makes changes to the route wait, so it comes first, as in `build_event`.
        PERFORM nextval('outbox_position');
        SELECT * INTO route FROM outbox_route WHERE contract_id = event.contract AND payload_version = 1
           AND octet_length(payload) > maximum_payload_bytes;
    END IF;

    -- If only the escaping exceeds the limit, append with a copy of the route that allows this size. The conditions
    -- are apart because preparing the second one is costly.
    IF route.open THEN
        IF record_bytes(event.payload) <= route.maximum_payload_bytes THEN
            route.maximum_payload_bytes := octet_length(payload);
        END IF;
    END IF;

    built := build_event_row(event.contract, event.aggregate, payload, event.id, route);
    PERFORM store_events(ARRAY[built]);
    RETURN built.event_id;
END $$;
