-- Turns the rows of an adopted table into events, as Debezium's outbox router would, and manages the table's trigger.
-- In the mode `inline` the trigger appends each row at commit. In the mode `queue` it only queues the row.
--
-- Entry points, and their callers:
-- - `capture_insert`, or the function that `define_queue_function` creates: the table's trigger. Start at `capture`.
-- - `row_event` and `append_row`: the release of queued rows.
-- - `install_capture`, `remove_capture`, `set_capture_mode` and the other functions after them: `countersign adopt`.
-- - `note_missed_rows` and `unadopted_tables`: the relay's check of adopted tables.
--
-- Terms:
-- - An adopted table is an application's own outbox table, whose inserts become events. Its `mapping` is the JSON form
--   of `application_core::adopt::Mapping`, and says which column is what.
-- - An adopted table's queue is its rows in `outbox_adopted_row`, in the order of `number`. A row is WAITING,
--   QUARANTINED because it cannot become an event, or BLOCKED behind such a row of its key.
-- - An adoption (`outbox_adoption`) is HOLDING while the former publisher's rows must go first, then ACTIVE, and
--   RETURNING while its queue drains after the trigger was removed. `adopted` is its name: the qualified table name.
-- - A polled table is an adopted table whose mapping has a `view`; see R__06_debezium_polled.sql.
-- - `columns` is a row as a JSON object of texts. An event of the `record` format has a whole Kafka record as its
--   payload: key, value and headers.
-- - A route (`outbox_route`) has the append rules of a contract version. A mapping's `route` is something else: the
--   column and the regular expression that select the topic.
-- - CS001 is the SQLSTATE of a rejected row or request. The reason is in the message or DETAIL.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a row of any table or view as {column: text or null}, in the text form that logical decoding produces.
-- `concat` calls only the type's output function, whereas a cast could run the table owner's code with our privileges.
-- `num_nulls` tests the value itself, whereas IS NULL would also accept a composite whose fields are all null.
CREATE OR REPLACE FUNCTION row_columns(source anyelement) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    names   text[];
    texts   text;
    columns jsonb;
BEGIN
    SELECT array_agg(attname),
           string_agg(format('CASE num_nulls(($1).%1$I) WHEN 0 THEN concat(($1).%1$I) END', attname), ',')
      INTO names, texts
      FROM pg_attribute
     WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = pg_typeof(source)) AND attnum > 0 AND NOT attisdropped;
    EXECUTE format('SELECT jsonb_object($2, ARRAY[%s])', texts) INTO columns USING source, names;
    RETURN columns;
END $$;

-- Returns SQL text that computes `row_columns` for the variable `source`, a row of this table. The functions that it
-- calls see the current columns, whereas a query on the catalog would see those of the transaction's snapshot.
CREATE OR REPLACE FUNCTION columns_expression(relation oid, source text) RETURNS text LANGUAGE plpgsql STABLE
AS $$
DECLARE
    name  text;
    names text[] := '{}';
    texts text[] := '{}';
BEGIN
    -- A table has at most 1,600 columns.
    FOR number IN 1..1600 LOOP
        name := (pg_identify_object_as_address('pg_class'::regclass, relation, number)).object_names[3];
        EXIT WHEN name IS NULL;
        CONTINUE WHEN has_column_privilege(relation, number::smallint, 'SELECT') IS NULL; -- dropped
        names := names || name;
        texts := texts || format('CASE num_nulls(%1$s.%2$s) WHEN 0 THEN concat(%1$s.%2$s) END', source,
                                 '"' || replace(name, '"', '""') || '"');
    END LOOP;
    RETURN format('jsonb_object(%L::text[], ARRAY[%s]::text[])', names, array_to_string(texts, ', '));
END $$;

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

-- Appends a row and returns the event id. Errors: those of `append` and `row_event`.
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

    -- The usual case, or a record that is too large however it is measured: `append` decides.
    IF route.open IS NOT TRUE OR record_bytes(event.payload) > route.maximum_payload_bytes THEN
        RETURN append(event.contract, event.aggregate, payload, event_id => event.id);
    END IF;

    -- Only the escaping exceeds the limit, so append with a copy of the route that allows this size.
    route.maximum_payload_bytes := octet_length(payload);
    built := build_event_row(event.contract, event.aggregate, payload, event.id, route);
    PERFORM store_events(ARRAY[built]);
    RETURN built.event_id;
END $$;

-- Appends a row, or queues it for `release_adopted_rows` if it cannot be appended now or its key has a queued row. A
-- rejected row never fails the application's transaction.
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

-- Captures a new row, as the trigger of an adopted table in the mode `inline`. Its arguments are the adoption's
-- name and the key column. It is deferred, because only at commit does a writer hold all its row locks, which order
-- the events of one key.
CREATE OR REPLACE FUNCTION capture_insert() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    columns jsonb;
BEGIN
    EXECUTE 'SELECT ' || columns_expression(TG_RELID, '($1)') INTO columns USING new;
    PERFORM capture(TG_ARGV[0], columns ->> TG_ARGV[1], columns);
    RETURN NULL;
END $$;

-- Creates or replaces the trigger function of a table in the mode `queue` and returns it, or drops it if `relation` is
-- null. The function has a static column list, which saves planning a statement for each row. Once the table's columns
-- have changed, it falls back to a dynamic statement.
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

    -- The body's two placeholders are the number that the table's next column would get, and the static column list.
    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER '
                   'SET search_path = pg_catalog, pg_temp '
                   'SET DateStyle = ISO SET TimeZone = ''UTC'' SET bytea_output = hex AS %L', function, format($body$
DECLARE
    captured jsonb;
BEGIN
    BEGIN
        -- Null unless a column was added.
        IF has_column_privilege(coalesce(pg_partition_root(TG_RELID)::oid, TG_RELID),
                                %s::smallint, 'SELECT') IS NULL THEN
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

-- Lists the triggers of an adoption. `inherited` marks their copies on partitions. They are found by their first
-- argument, so the table may have been renamed. If a table without a trigger has the adoption's name, it is
-- listed as disabled and inherited, with a null name. The catalogs are joined because `to_regclass` needs USAGE
-- on the table's schema.
-- Callers test `bool_and(enabled) IS NOT TRUE`, which means that a trigger is disabled or missing.
CREATE OR REPLACE FUNCTION adoption_triggers(adopted text)
    RETURNS TABLE (relation regclass, name name, enabled boolean, inherited boolean)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH installed AS (
        SELECT t.tgrelid::regclass, t.tgname, t.tgenabled IN ('O', 'A'), t.tgparentid <> 0
          FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
         WHERE (p.pronamespace = 'countersign'::regnamespace OR t.tgname = 'countersign_adopt')
           AND position(convert_to(adopted, 'UTF8') || E'\\000'::bytea IN t.tgargs) = 1
    )
    TABLE installed
    UNION ALL
    SELECT c.oid, NULL, false, true FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = (parse_ident(adopted))[1]::name AND c.relname = (parse_ident(adopted))[2]::name
       AND c.relkind IN ('r', 'p')
       AND (SELECT bool_and(tgrelid <> c.oid) FROM installed)
$$;

-- Returns the table that has an adoption's name, or else the renamed table that has its trigger.
CREATE OR REPLACE FUNCTION adopted_table(adopted text) RETURNS regclass LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce((SELECT oid::regclass FROM pg_class WHERE oid = to_regclass(adopted) AND relkind IN ('r', 'p')),
                    (SELECT relation FROM adoption_triggers(adopted) WHERE NOT inherited LIMIT 1))
$$;

-- Waits for the transactions that have written to the table, and creates or enables the trigger. One on a replaced
-- table, or for another key column or mode, is dropped. Inserts are blocked until the caller's transaction ends, so the
-- returned WAL position separates the rows that fire it from the others. `key_column` is null for a polled table.
CREATE OR REPLACE FUNCTION install_capture(adopted text, key_column text) RETURNS pg_lsn
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    target   regclass := coalesce(adopted_table(adopted), adopted::regclass);
    inline   boolean := EXISTS (SELECT FROM outbox_adoption WHERE name = adopted AND capture_mode = 'inline');
    existing name;
BEGIN
    -- Look for a trigger that already has the right function and arguments. `tgargs` ends each with a zero byte.
    SELECT name INTO existing FROM adoption_triggers(adopted) JOIN pg_trigger ON (tgrelid, tgname) = (relation, name)
     WHERE relation = target
       AND (key_column IS NULL
            OR (tgfoid = 'capture_insert'::regproc) = inline
               AND tgargs = convert_to(adopted, 'UTF8') || E'\\000'::bytea
                            || convert_to(key_column, 'UTF8') || E'\\000'::bytea);
    IF FOUND THEN
        EXECUTE format('ALTER TABLE %s ENABLE TRIGGER %I', target, existing);
    ELSE
        PERFORM remove_capture(adopted);
        EXECUTE format('CREATE CONSTRAINT TRIGGER countersign_adopt AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L, %L)', target,
                       CASE WHEN inline THEN 'capture_insert'::regproc ELSE define_queue_function(adopted, target) END,
                       adopted, key_column);
    END IF;
    RETURN pg_current_wal_insert_lsn();
END $$;

-- Drops an adoption's trigger and queue function, and returns the current WAL position. It locks no table if
-- there is no trigger.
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
CREATE OR REPLACE FUNCTION audit_adoption(adopted text, details json, reason text DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, permission, reason_code, reason, reference, approval, act, subject, details)
    SELECT coalesce(action ->> 'operator', 'local:' || session_user), action ->> 'permission', action ->> 'reasonCode',
           coalesce(action ->> 'reason', $3), action ->> 'reference', action ->> 'approval', 'update_adoption', $1, $2
      FROM CAST(nullif(current_setting('countersign.action', true), '') AS json) AS action
$$;

-- Switches an adopted table between the modes `queue` and `inline`. The caller must own the table. Inserts queue
-- behind the wait for the table's lock, so that wait is limited to 1.5 s. A polled table keeps its trigger, which
-- reads the mode for each row.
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
        RAISE EXCEPTION 'table % is not adopted, or its trigger needs repair; see `countersign adopt status`', adopted
            USING ERRCODE = 'CS001';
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
        RAISE EXCEPTION 'table % is not adopted; use the name that `countersign adopt status` shows', adopted
            USING ERRCODE = 'CS001';
    END IF;

    UPDATE outbox_adopted_row
       SET columns = jsonb_build_object(new_name, columns -> old_name) || columns,
           key_hash = CASE WHEN is_key
                           THEN sha256(convert_to(coalesce(columns -> new_name, columns -> old_name) #>> '{}', 'UTF8'))
                           ELSE key_hash END
     WHERE adoption = adopted AND CASE WHEN columns ? new_name THEN is_key ELSE columns ? old_name END;
    GET DIAGNOSTICS changed = ROW_COUNT;
    PERFORM audit_adoption(adopted, json_build_object('renamedColumn', old_name, 'to', new_name, 'rows', changed));
    RETURN changed;
END $$;

-- Lists the ids of an adoption's queued rows, for callers that may not read their other columns.
CREATE OR REPLACE FUNCTION queued_row_ids(adopted text) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT columns ->> (mapping #>> '{id,column}') FROM outbox_adopted_row JOIN outbox_adoption ON name = adoption
     WHERE name = adopted
$$;

-- Lists the ids of the table's rows that are neither events nor queued. They include rows from before the adoption
-- and those whose events are past retention. `reused_ids` says that an event with the same id proves nothing, and
-- is to be disregarded.
CREATE OR REPLACE FUNCTION uncaptured_rows(adopted text, reused_ids boolean DEFAULT false) RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    mapping jsonb := (SELECT a.mapping FROM outbox_adoption a WHERE name = adopted);
BEGIN
    IF mapping IS NULL THEN
        RAISE EXCEPTION 'table % is not adopted; use the name that `countersign adopt status` shows', adopted
            USING ERRCODE = 'CS001';
    END IF;
    RETURN QUERY EXECUTE format($query$
        SELECT id FROM (SELECT %I::text COLLATE "default" FROM %s) AS source (id)
         WHERE NOT EXISTS (SELECT FROM outbox_event WHERE event_id = source.id AND NOT $2)
           AND NOT EXISTS (SELECT FROM queued_row_ids($1) AS queued WHERE queued = source.id)
    $query$, mapping #>> '{id,column}', coalesce((mapping #>> '{view,name}')::regclass, adopted_table(adopted)))
    USING adopted, reused_ids;
END $$;

-- Records that a table may have missed rows, if its trigger is missing or disabled now.
CREATE OR REPLACE FUNCTION note_missed_rows(adopted text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE outbox_adoption SET missed_rows = true
     WHERE name = adopted AND state = 'ACTIVE' AND NOT missed_rows
       AND (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE
$$;

-- Clears the flag that `note_missed_rows` sets, and audits the reason. The trigger must work again. Only an operator
-- can decide this, because the application may have deleted the missed rows, and those that remain cannot be told from
-- rows that predate the adoption.
CREATE OR REPLACE FUNCTION acknowledge_missed_rows(adopted text, reason text) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF (length(trim(reason)) BETWEEN 1 AND 500) IS NOT TRUE THEN
        RAISE EXCEPTION 'the reason must have 1 to 500 characters' USING ERRCODE = 'CS001';
    END IF;
    UPDATE outbox_adoption SET missed_rows = false WHERE name = adopted;
    IF NOT FOUND OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'table % is not adopted, or its trigger needs repair; see `countersign adopt status`', adopted
            USING ERRCODE = 'CS001';
    END IF;
    PERFORM audit_adoption(adopted, json_build_object('missedRowsAcknowledged', true), trim(reason));
END $$;

-- Lists the outbox tables that a former Debezium connector would have read, and that have appeared since the adoption
-- was planned. Nothing publishes their rows. `lists` has the connector's include and exclude patterns, and the tables
-- that were `known` then.
CREATE OR REPLACE FUNCTION unadopted_tables() RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = on SET enable_hashjoin = on SET jit = off
AS $$
    WITH matched AS MATERIALIZED (
        -- New permanent tables that pass the patterns. An include pattern overrides an exclude pattern.
        SELECT c.oid, n.nspname, c.relname, a.mapping, a.source, s.lists
          FROM outbox_adoption a JOIN outbox_adoption_source s ON s.adoption = a.name,
               pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace,
               LATERAL (VALUES (n.nspname || '.' || c.relname)) AS t (name)
         WHERE a.state = 'ACTIVE' AND a.source IS NOT NULL AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p'
           AND n.nspname <> 'countersign' AND NOT lists -> 'known' ? t.name
           AND coalesce(n.nspname ~* (lists #>> '{schemas,include}'),
                        n.nspname !~* (lists #>> '{schemas,exclude}'), true)
           AND coalesce(t.name ~* (lists #>> '{tables,include}'), t.name !~* (lists #>> '{tables,exclude}'), true)
    ), uncaptured AS MATERIALIZED (
        -- Those without our trigger that look like an outbox table: they have the mapping's key and payload columns.
        SELECT * FROM matched m
         WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (m.oid, 'countersign_adopt'))
           AND ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = m.oid)
               @> ARRAY[mapping #>> '{key,column}', mapping #>> '{payload,column}']
    )
    -- A partition is reported as its root. Without an include pattern, a table must be in the connector's publication.
    SELECT (pg_identify_object('pg_class'::regclass, coalesce(pg_partition_root(m.oid)::oid, m.oid), 0)).identity
      FROM uncaptured m
     WHERE (lists #>> '{tables,include}' IS NOT NULL OR EXISTS (
                SELECT FROM pg_publication_tables
                 WHERE (pubname, schemaname, tablename) = (source ->> 'publication', m.nspname, m.relname)))
       -- A table that is named after an adopted partitioned one is taken for its detached or future partition.
       AND NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_class root ON root.oid = t.tgrelid
                         JOIN pg_namespace n ON n.oid = root.relnamespace
                        WHERE t.tgname = 'countersign_adopt' AND root.relkind = 'p' AND n.nspname = m.nspname
                          AND starts_with(m.relname, root.relname))
    EXCEPT SELECT name FROM outbox_adoption
$$;
