-- Captures the inserts into an adopted table with a trigger, and manages that trigger. An adopted table is an
-- application's own outbox table, whose rows become events. The trigger fires at commit, in one of two modes:
-- - `inline`: `capture_insert` appends the row as an event, and queues it only if that is not possible.
-- - `queue`: a function that `define_queue_function` generates queues every row.
-- Queued rows wait in `outbox_adopted_row` until the relay's job `release_adopted_rows` appends them.
--
-- The first half of this file is what the trigger runs; start at `capture`. The second half, from `adoption_triggers`
-- on, is what the command `countersign adopt` calls to install, change and remove the trigger.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An adoption is a table's row in `outbox_adoption`. The argument `adopted` is its name, which is the table's
--   qualified name at the time. It is ACTIVE once the relay has taken over from the table's former publisher. Its
--   `mapping` is a JSON object that says which column is the key, which the payload, and so on.
-- - A polled table is one that a hand-written poller used to publish. Its mapping has a `view`, and
--   R__06_debezium_polled.sql gives its trigger another function.
-- - `columns` is a row as a JSON object, {column: text or null}.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a row of any table or view as `columns`. The SET clauses keep the texts independent of the session, and in
-- the form that logical decoding produces.
CREATE OR REPLACE FUNCTION row_columns(source anyelement) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    column_names     text[];
    text_expressions text;
    columns          jsonb;
BEGIN
    -- Each expression means `column::text`, with two precautions. `concat` calls only the type's output function,
    -- whereas a cast could run the table owner's code with our privileges. `num_nulls` tests the value itself, whereas
    -- IS NULL would also accept a composite whose fields are all null.
    SELECT array_agg(attname),
           string_agg(format('CASE num_nulls(($1).%1$I) WHEN 0 THEN concat(($1).%1$I) END', attname), ',')
      INTO column_names, text_expressions
      FROM pg_attribute
     WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = pg_typeof(source)) AND attnum > 0 AND NOT attisdropped;

    EXECUTE format('SELECT jsonb_object($2, ARRAY[%s])', text_expressions) INTO columns USING source, column_names;
    RETURN columns;
END $$;

-- Returns the SQL text of an expression that computes what `row_columns` does. `source` is the SQL text for a row of
-- `relation`, such as `new`.
--
-- A query on `pg_attribute` would see the columns of the transaction's snapshot, which may be outdated. This therefore
-- probes each column number with built-in functions, which see the current columns.
CREATE OR REPLACE FUNCTION columns_expression(relation oid, source text) RETURNS text LANGUAGE plpgsql STABLE
AS $$
DECLARE
    column_name      text;
    column_names     text[] := '{}';
    text_expressions text[] := '{}';
BEGIN
    -- PostgreSQL allows at most 1,600 columns.
    FOR column_number IN 1..1600 LOOP
        -- `object_names` is {schema, table, column}, or null after the last column.
        column_name := (pg_identify_object_as_address('pg_class'::regclass, relation, column_number)).object_names[3];
        EXIT WHEN column_name IS NULL;
        -- The privilege does not matter here. The result is null for a dropped column.
        CONTINUE WHEN has_column_privilege(relation, column_number::smallint, 'SELECT') IS NULL;

        column_names := column_names || column_name;
        text_expressions := text_expressions || format(
            'CASE num_nulls(%1$s.%2$s) WHEN 0 THEN concat(%1$s.%2$s) END',
            source,
            -- Always quoted: %I would leave a PL/pgSQL keyword, such as `loop`, without quotes.
            '"' || replace(column_name, '"', '""') || '"');
    END LOOP;
    RETURN format('jsonb_object(%L::text[], ARRAY[%s]::text[])', column_names, array_to_string(text_expressions, ', '));
END $$;

-- Returns whether the current insert copies a row into a new database, as a restore or logical replication does under
-- the replication role `replica`. The row's event is copied too, so the trigger ignores it.
CREATE OR REPLACE FUNCTION is_copied_row() RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    -- A database is new if Countersign has not run on it. `outbox_served_instance.instance` identifies the last one on
    -- which it has, as START_TIME/DATABASE_OID/TABLE_OID. `database_objects()` returns those two OIDs for this one.
    RETURN current_setting('session_replication_role') = 'replica'
       AND NOT EXISTS (SELECT FROM outbox_served_instance WHERE substring(instance FROM '/(.*)') = database_objects());
END $$;

-- Appends a row as an event, or queues it if it cannot be appended now. A row is also queued if an earlier row of its
-- key is, which keeps the key's order. A rejected row never fails the application's transaction.
CREATE OR REPLACE FUNCTION capture(adopted text, key text, columns jsonb) RETURNS void LANGUAGE plpgsql
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    hashed_key     bytea := sha256(convert_to(key, 'UTF8'));
    active_mapping jsonb;
BEGIN
    -- Two kinds of transaction always queue. Above READ COMMITTED, the snapshot could miss a queued row of this key,
    -- and under SERIALIZABLE the reads would add conflicts. Under the role `replica`, the outbox's own triggers do not
    -- fire.
    IF current_setting('transaction_isolation') = 'read committed'
       AND current_setting('session_replication_role') <> 'replica' THEN
        BEGIN
            SELECT mapping INTO active_mapping FROM outbox_adoption
             WHERE name = adopted AND state = 'ACTIVE'
               AND NOT EXISTS (SELECT FROM outbox_adopted_row WHERE adoption = adopted AND key_hash = hashed_key);
            IF FOUND THEN
                PERFORM append_row(active_mapping, columns);
                RETURN;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            -- Queue the row below. `release_adopted_rows` tries again, and records the reason if it persists.
            NULL;
        END;
    END IF;

    INSERT INTO outbox_adopted_row (adoption, key_hash, columns) VALUES (adopted, hashed_key, capture.columns);
END $$;

-- Captures a new row, as the trigger of an adopted table in the mode `inline`. The trigger's arguments are the
-- adoption's name (TG_ARGV[0]) and the name of the key column (TG_ARGV[1]). The trigger is deferred, because only at
-- commit does a writer hold all its row locks, which order the events of one key.
CREATE OR REPLACE FUNCTION capture_insert() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    columns jsonb;
BEGIN
    IF is_copied_row() THEN
        RETURN NULL;
    END IF;

    EXECUTE 'SELECT ' || columns_expression(TG_RELID, source => '($1)') INTO columns USING new;
    PERFORM capture(adopted => TG_ARGV[0], key => columns ->> TG_ARGV[1], columns => columns);
    RETURN NULL;
END $$;

-- Creates or replaces the trigger function of a table in the mode `queue` and returns it, or drops it if `relation` is
-- null. The trigger has the same arguments as for `capture_insert`.
CREATE OR REPLACE FUNCTION define_queue_function(adopted text, relation regclass) RETURNS regproc
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET client_min_messages = warning
AS $$
DECLARE
    -- The hash gives each adoption a function name of its own, within the length limit of an identifier.
    function_name CONSTANT text :=
        'countersign.queue_insert_' || left(encode(sha256(convert_to(adopted, 'UTF8')), 'hex'), 12);

    -- The generated function reads the row with a static expression (%2$s), which saves planning a statement for each
    -- row. Once the table's columns have changed, it leaves `captured` null and falls back to a dynamic statement:
    -- - An added column has the number %1$s, for which `has_column_privilege` then stops returning null. The number is
    --   that of the root table, because a partition can number its columns differently.
    -- - A dropped or renamed column makes the static expression fail, which the exception block ignores.
    body_template CONSTANT text := $body$
DECLARE
    captured jsonb;
BEGIN
    IF current_setting('session_replication_role') = 'replica' AND countersign.is_copied_row() THEN
        RETURN NULL;
    END IF;
    BEGIN
        -- Null unless a column was added.
        IF has_column_privilege(coalesce(pg_partition_root(TG_RELID)::oid, TG_RELID),
                                %1$s::smallint, 'SELECT') IS NULL THEN
            captured := %2$s;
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
END$body$;

    next_column_number integer;
    function_body      text;
BEGIN
    IF relation IS NULL THEN
        EXECUTE format('DROP FUNCTION IF EXISTS %s()', function_name);
        RETURN NULL;
    END IF;

    next_column_number := (SELECT relnatts + 1 FROM pg_class WHERE oid = relation);
    function_body := format(body_template, next_column_number, columns_expression(relation, source => 'new'));
    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER '
                   'SET search_path = pg_catalog, pg_temp '
                   'SET DateStyle = ISO SET TimeZone = ''UTC'' SET bytea_output = hex AS %L',
                   function_name, function_body);

    -- Creating a trigger needs EXECUTE on its function, so only operators can attach this one to a table.
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', function_name);
    IF to_regrole('countersign_operator') IS NOT NULL THEN
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO countersign_operator', function_name);
    END IF;
    RETURN function_name;
END $$;

-- Lists the triggers of an adoption. `inherited` marks their copies on partitions.
--
-- Callers detect a damaged adoption with `bool_and(enabled) IS NOT TRUE`, which holds in three cases:
-- - A trigger is disabled: its row has `enabled` false.
-- - There is no trigger at all: this returns no row, so `bool_and` is null.
-- - The table was renamed and took its trigger along, and a new table has its name: the new table gets a disabled row.
CREATE OR REPLACE FUNCTION adoption_triggers(adopted text)
    RETURNS TABLE (relation regclass, name name, enabled boolean, inherited boolean)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH installed AS (
        SELECT t.tgrelid::regclass AS relation,
               t.tgname AS name,
               t.tgenabled IN ('O', 'A') AS enabled, -- ENABLE or ENABLE ALWAYS
               t.tgparentid <> 0 AS inherited
          FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
         -- A polled table's function is outside our schema, so its trigger is recognized by name.
         WHERE (p.pronamespace = 'countersign'::regnamespace OR t.tgname = 'countersign_adopt')
           -- The first argument is the adoption's name, even if the table was renamed. A zero byte ends each argument.
           AND position(convert_to(adopted, 'UTF8') || E'\\000'::bytea IN t.tgargs) = 1
    )
    TABLE installed
    UNION ALL
    -- The new table of the third case. It counts as inherited, so that callers find no trigger of its own to drop. The
    -- catalogs are joined because `to_regclass` needs USAGE on the table's schema.
    SELECT c.oid, NULL AS name, false AS enabled, true AS inherited
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = (parse_ident(adopted))[1]::name AND c.relname = (parse_ident(adopted))[2]::name
       AND c.relkind IN ('r', 'p') -- an ordinary or a partitioned table
       -- There are triggers, and all of them are on other tables.
       AND (SELECT bool_and(installed.relation <> c.oid) FROM installed)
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
    target           regclass := coalesce(adopted_table(adopted), adopted::regclass);
    is_polled        boolean := key_column IS NULL;
    is_inline        boolean := EXISTS (SELECT FROM outbox_adoption WHERE name = adopted AND capture_mode = 'inline');
    -- In the form of `pg_trigger.tgargs`, where a zero byte ends each argument.
    wanted_arguments bytea := convert_to(adopted, 'UTF8') || E'\\000'::bytea
                              || convert_to(key_column, 'UTF8') || E'\\000'::bytea;
    trigger_name     name;
    trigger_function regproc;
BEGIN
    -- Look for a trigger that can stay: it has the function of the current mode, and the right arguments. Any trigger
    -- of a polled table can stay, because `install_polled_capture` manages its function.
    SELECT t.name INTO trigger_name
      FROM adoption_triggers(adopted) AS t JOIN pg_trigger ON (tgrelid, tgname) = (t.relation, t.name)
     WHERE t.relation = target
       AND (is_polled OR ((tgfoid = 'capture_insert'::regproc) = is_inline AND tgargs = wanted_arguments));

    IF NOT FOUND THEN
        PERFORM remove_capture(adopted);
        trigger_name := 'countersign_adopt';
        trigger_function := CASE WHEN is_inline THEN 'capture_insert'::regproc
                                 ELSE define_queue_function(adopted, target) END;
        EXECUTE format('CREATE CONSTRAINT TRIGGER %I AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L, %L)',
                       trigger_name, target, trigger_function, adopted, key_column);
    ELSIF NOT is_polled AND NOT is_inline THEN
        -- The trigger stays, but an earlier release may have generated its function.
        PERFORM define_queue_function(adopted, target);
    END IF;

    -- ALWAYS makes it fire under the role `replica` too, because Debezium and a poller also see those rows.
    EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', target, trigger_name);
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
    PERFORM define_queue_function(adopted, relation => NULL);
    RETURN pg_current_wal_insert_lsn();
END $$;

-- Audits a change to an adoption. A command passes its operator and justification in the setting `countersign.action`.
CREATE OR REPLACE FUNCTION audit_adoption(adopted text, details json, reason text DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, permission, reason_code, reason, reference, approval, act, subject, details)
    SELECT coalesce(action ->> 'operator', 'local:' || session_user),
           action ->> 'permission',
           action ->> 'reasonCode',
           coalesce(action ->> 'reason', audit_adoption.reason),
           action ->> 'reference',
           action ->> 'approval',
           'update_adoption', adopted, audit_adoption.details
      FROM CAST(nullif(current_setting('countersign.action', true), '') AS json) AS action
$$;

-- Switches an adopted table between the modes `queue` and `inline`. The caller must own the table. Inserts queue
-- behind the wait for the table's lock, so that wait is limited to 1.5 s.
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
    END IF;

    -- A polled table keeps its trigger, which reads the mode for each row.
    IF NOT (changed.mapping ? 'view') THEN
        PERFORM install_capture(adopted, key_column => changed.mapping #>> '{key,column}');
    END IF;
    PERFORM audit_adoption(adopted, json_build_object('captureMode', mode));
END $$;

-- Repairs the queued rows after a column was renamed, and returns the number of changed rows.
-- Two kinds of row need it:
-- - A row from before the rename has only the old name. Its value is copied to the new one.
-- - If the column is the key, a row from after the rename has a null `key_hash`, because the trigger still looked for
--   the old name. The hash is computed now.
CREATE OR REPLACE FUNCTION rename_queued_column(adopted text, old_name text, new_name text) RETURNS bigint
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    is_key       boolean;
    changed_rows bigint;
BEGIN
    -- Keep `release_adopted_rows` from reading the queue until this transaction ends.
    PERFORM lock_adopted_rows();
    SELECT mapping #>> '{key,column}' = new_name INTO is_key FROM outbox_adoption WHERE name = adopted;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'table % is not adopted; use the name that `countersign adopt status` shows', adopted
            USING ERRCODE = 'CS001';
    END IF;

    UPDATE outbox_adopted_row
       -- The right operand of `||` wins, so a row that has the new name keeps its value.
       SET columns = jsonb_build_object(new_name, columns -> old_name) || columns,
           key_hash = CASE WHEN is_key
                           THEN sha256(convert_to(coalesce(columns -> new_name, columns -> old_name) #>> '{}', 'UTF8'))
                           ELSE key_hash END
     WHERE adoption = adopted
       AND CASE WHEN columns ? new_name THEN is_key -- from after the rename
                ELSE columns ? old_name END;        -- from before it
    GET DIAGNOSTICS changed_rows = ROW_COUNT;

    PERFORM audit_adoption(adopted, json_build_object('renamedColumn', old_name, 'to', new_name, 'rows', changed_rows));
    RETURN changed_rows;
END $$;
