-- Turns a row of an adopted table into an event. An adopted table is an application's own outbox table, which Debezium
-- or a poller used to publish. The event's payload describes the Kafka record that Debezium's outbox router would have
-- sent for the row, so that consumers see no difference:
--
--   {"key": "order-1", "value": "the row's payload", "headers": [["id", "4711"]], "timestamp": 1700000000000}
--
-- Entry points: `append_row` and `row_event`, for the table's trigger, the release of queued rows, and the import of a
-- poller's rows. Start at `row_event`.
--
-- Two arguments recur:
-- - `columns` is the row, as a JSON object that maps each column's name to its text or null.
-- - `mapping` says how a row becomes a record. It is the JSON form of the Rust type `Mapping`. A field, below, is an
--   object that names a column and its conversion; see `field_text`.
--     id, key, payload, timestamp   The fields for the event id and the record's key, value and optional timestamp.
--     headers                       [{name, field}]: the record's headers.
--     route                         {field, pattern, replacement}: the rule that computes the topic.
--     topics                        {topic: contract}: the allowed topics, each with its event type.
--     encoding                      Optional. It tells the relay how to serialize the value.
--     envelope                      Optional. The fields that the relay puts into the value beside the payload.
--
-- A row that cannot be published raises our SQLSTATE CS001, with the reason in DETAIL, or a data exception.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a JSON string as Kafka's JsonConverter writes it. That differs from `to_json` in two ways: the hexadecimal
-- digits of an escape are upper case, and a character above U+FFFF is escaped as a UTF-16 surrogate pair.
CREATE OR REPLACE FUNCTION converter_string(value text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
BEGIN
    -- Most values have no control character and none above U+FFFF.
    IF value !~ E'[\\x01-\\x1f\\U00010000-\\U0010ffff]' COLLATE "C" THEN
        RETURN to_json(value);
    END IF;

    DECLARE
        first_supplementary CONSTANT integer := x'10000'::integer;
        high_surrogate      CONSTANT integer := x'D800'::integer;
        low_surrogate       CONSTANT integer := x'DC00'::integer;
        -- The control characters that JSON escapes with a letter: backspace, tab, LF, form feed and CR.
        short_escapes       CONSTANT integer[] := '{8,9,10,12,13}';
    BEGIN
        RETURN '"' || string_agg(
                   CASE
                       -- Each surrogate carries ten bits, so it has 1,024 values.
                       WHEN code >= first_supplementary
                           THEN E'\\u' || upper(to_hex(high_surrogate + (code - first_supplementary) / 1024))
                             || E'\\u' || upper(to_hex(low_surrogate + (code - first_supplementary) % 1024))
                       WHEN code < ascii(' ') AND code <> ALL (short_escapes)
                           THEN E'\\u' || upper(lpad(to_hex(code), 4, '0'))
                       -- Any other character is as `to_json` writes it, without the surrounding quotes.
                       ELSE left(substr(to_json(letter)::text, 2), -1)
                   END, '' ORDER BY place) || '"'
          FROM string_to_table(value, NULL) WITH ORDINALITY AS letters (letter, place), ascii(letter) AS code;
    END;
END $$;

-- Returns one column as Debezium represents it. `field` has these members:
-- - `column`: the column's name. `default`: the optional text that replaces a null.
-- - `kind`: Debezium's representation of the column's type. `text` and `number` need no conversion. The others are
--   `boolean`; `date`, `millis` and `micros`, which count from the Unix epoch; and `zoned`, which is ISO 8601 in UTC.
-- - `digits`: the optional number of digits in a second's fraction. It selects the variants that are described below.
-- - `json`: if present, the value is written as Kafka's JsonConverter would, with the field's `schema` if it has one.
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

            -- With `digits`, these two are written as Kafka's SimpleHeaderConverter writes a `java.util.Date`. It
            -- takes a value in the epoch's first day for a time of day, and one at midnight for a date.
            WHEN kind IN ('date', 'millis') AND field ? 'digits' THEN
                to_char(value::timestamp,
                        CASE WHEN value::timestamp < '1970-01-02' THEN 'HH24:MI:SS.MS"Z"'
                             WHEN value::timestamp::time < '00:00:00.001' THEN 'YYYY-MM-DD'
                             ELSE 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"' END)

            -- Days, milliseconds or microseconds since the epoch. With `digits`, `micros` counts nanoseconds.
            WHEN kind = 'date' THEN (value::date - date '1970-01-01')::text
            WHEN kind = 'millis' THEN floor(extract(epoch FROM value::timestamp) * 1000)::bigint::text
            WHEN kind = 'micros' AND field ? 'digits' THEN (extract(epoch FROM value::timestamp) * 1e9)::bigint::text
            WHEN kind = 'micros' THEN (extract(epoch FROM value::timestamp) * 1e6)::bigint::text

            -- Without `digits`, the column has no time zone, and its text only needs ISO punctuation.
            WHEN kind = 'zoned' AND NOT (field ? 'digits') THEN replace(value, ' ', 'T') || 'Z'
            -- The pattern FFn writes n digits of the fraction, and is omitted for 0. `to_char` returns null for an
            -- infinite time, which keeps its text.
            WHEN kind = 'zoned' THEN
                coalesce(to_char(value::timestamptz AT TIME ZONE 'UTC',
                                 'YYYY-MM-DD"T"HH24:MI:SS'
                                 || coalesce('.FF' || nullif(field ->> 'digits', '0'), '')
                                 || '"Z"'),
                         value)
        END;
    END IF;

    IF field ? 'json' THEN
        -- Only these two kinds are JSON strings. The text of the others is valid JSON already.
        value := CASE WHEN value IS NULL THEN 'null'
                      WHEN kind IN ('text', 'zoned') THEN countersign.converter_string(value)
                      ELSE value END;
        IF field ->> 'schema' IS NOT NULL THEN
            value := '{"schema":{' || (field ->> 'schema') || '},"payload":' || value || '}';
        END IF;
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

-- Converts a row to the arguments of `append`. It runs with its caller's search path.
-- - `contract` is the event type that the mapping names for the row's topic.
-- - `aggregate` is the id of the entity that the event is about. It is normally the row's key.
-- - `payload` is the record, as shown at the top of this file.
-- - `id` is the row's id if that is valid and unused, and otherwise null, so that `append` generates one.
CREATE OR REPLACE FUNCTION row_event(
    mapping jsonb, columns jsonb, OUT contract text, OUT aggregate text, OUT payload jsonb, OUT id text
) LANGUAGE plpgsql
AS $$
DECLARE
    routing_value   text := field_text(columns, mapping #> '{route,field}');
    topic           text := routed_topic(mapping -> 'route', routing_value);
    headers         jsonb := '[]';
    envelope_values jsonb := '[]';
    timestamp_text  text;
BEGIN
    -- Find the contract. The error quotes at most 249 characters, the longest name of a Kafka topic.
    contract := mapping -> 'topics' ->> topic;
    IF contract IS NULL THEN
        RAISE EXCEPTION 'the row was rejected' USING ERRCODE = 'CS001', DETAIL =
            CASE WHEN topic IS NULL
                 THEN format('column %I, which selects the topic, is null', mapping #>> '{route,field,column}')
                 ELSE 'topic ' || to_json(left(topic, 249)) || ' is not in the plan' END;
    END IF;

    -- Build the record. Each header is a [name, value] pair, wrapped in a second array so that `||` does not splice it.
    FOR i IN 0..jsonb_array_length(mapping -> 'headers') - 1 LOOP
        headers := headers || jsonb_build_array(jsonb_build_array(
            mapping -> 'headers' -> i -> 'name',
            field_text(columns, mapping -> 'headers' -> i -> 'field')));
    END LOOP;
    payload := jsonb_build_object('key', field_text(columns, mapping -> 'key'),
                                  'value', field_text(columns, mapping -> 'payload'),
                                  'headers', headers);

    -- Add its timestamp, converted to Unix milliseconds.
    IF mapping ? 'timestamp' THEN
        timestamp_text := field_text(columns, mapping -> 'timestamp');
        payload := payload || jsonb_build_object('timestamp',
            CASE mapping #>> '{timestamp,kind}'
                WHEN 'zoned' THEN floor(extract(epoch FROM timestamp_text::timestamptz) * 1000)::bigint
                WHEN 'micros' THEN timestamp_text::bigint / 1000
                ELSE timestamp_text::bigint
            END);
    END IF;

    -- Add its encoding. With `envelope`, the relay also needs the routing value and the values of those fields.
    IF mapping ? 'envelope' THEN
        FOR i IN 0..jsonb_array_length(mapping -> 'envelope') - 1 LOOP
            envelope_values := envelope_values || jsonb_build_array(field_text(columns, mapping -> 'envelope' -> i));
        END LOOP;
        payload := payload || jsonb_build_object('encoding',
            (mapping -> 'encoding') || jsonb_build_object('route', routing_value, 'values', envelope_values));
    ELSIF mapping ? 'encoding' THEN
        payload := payload || jsonb_build_object('encoding', mapping -> 'encoding');
    END IF;

    -- Choose the aggregate id. `append` requires one that `is_visible`: up to 256 bytes of visible characters.
    aggregate := columns ->> (mapping #>> '{key,column}');
    IF aggregate IS NULL THEN
        aggregate := gen_random_uuid()::text;
    ELSIF NOT is_visible(aggregate) THEN
        aggregate := 'sha256:' || encode(sha256(convert_to(aggregate, 'UTF8')), 'hex');
    END IF;

    -- Choose the event id. A valid one has up to 96 characters of A-Z a-z 0-9 . _ : -, and no stored or scheduled event
    -- may have it already.
    id := columns ->> (mapping #>> '{id,column}');
    IF NOT is_token(id, maximum => 96)
       OR EXISTS (SELECT FROM outbox_event WHERE event_id = id)
       OR is_scheduled(id) THEN
        id := NULL;
    END IF;
END $$;

-- Estimates the size in bytes of the Kafka record that a payload describes: the JSON text of everything but the value,
-- plus the value as it is sent.
CREATE OR REPLACE FUNCTION record_bytes(payload jsonb) RETURNS integer LANGUAGE sql STABLE
AS $$
    SELECT octet_length((payload - 'value')::text) + coalesce(
        CASE
            -- A binary value is stored as two characters per byte.
            WHEN payload #>> '{encoding,converter}' = 'bytes' THEN octet_length(payload ->> 'value') / 2
            -- The JSON converter sends a quoted and escaped string, unless it is told to `expand` it into JSON.
            WHEN payload #>> '{encoding,converter}' = 'json' AND NOT ((payload -> 'encoding') ? 'expand')
                THEN octet_length((payload -> 'value')::text)
            ELSE octet_length(payload ->> 'value')
        END, 0)
$$;

-- Appends a row and returns the event id. Unlike `append`, it does not lock the aggregate, so it waits for no other
-- writer. Errors: those of `append` and `row_event`.
--
-- `outbox_route` has the append rules of each contract version, and is unrelated to the mapping's `route`. Its size
-- limit is meant for the record that is sent, but an append applies it to the payload, in which escaping has enlarged
-- the value. If only the escaping exceeds the limit, this appends with a copy of the rules that allows the payload.
CREATE OR REPLACE FUNCTION append_row(mapping jsonb, columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    event        record := row_event(mapping, columns);
    payload_text text := event.payload;
    -- Set only if the payload exceeds the limit. While it is null, `build_event_row` reads the rules itself.
    rules        outbox_route;
    built        outbox_event;
BEGIN
    -- Payloads of up to 4,096 bytes skip this lookup. So do stricter isolation levels, whose snapshot may have outdated
    -- rules. An adopted row always becomes an event of version 1.
    IF octet_length(payload_text) > 4096 AND current_setting('transaction_isolation') = 'read committed' THEN
        -- `nextval` takes a lock that makes changes to the rules wait, so it comes before they are read.
        PERFORM nextval('outbox_position');
        SELECT * INTO rules FROM outbox_route
         WHERE contract_id = event.contract AND payload_version = 1
           AND octet_length(payload_text) > maximum_payload_bytes;
    END IF;

    -- `open` is true if the rules were found and accept appends. The conditions are nested because preparing the second
    -- one is costly.
    IF rules.open THEN
        IF record_bytes(event.payload) <= rules.maximum_payload_bytes THEN
            rules.maximum_payload_bytes := octet_length(payload_text);
        END IF;
    END IF;

    built := build_event_row(event.contract, event.aggregate, payload_text, event.id, known => rules);
    PERFORM store_events(ARRAY[built]);
    RETURN built.event_id;
END $$;
