-- Captures the inserts into an adopted table with a trigger, and manages that trigger. In the mode `inline` the trigger
-- appends each row at commit. In the mode `queue` it only queues the row.
--
-- Entry points, and their callers:
-- - `capture_insert`, or the function that `define_queue_function` creates: the table's trigger. Start at `capture`.
-- - `install_capture`, `remove_capture`, `set_capture_mode` and `rename_queued_column`: `countersign adopt`.
--
-- Terms:
-- - An adopted table is an application's own outbox table, whose inserts become events. Its `mapping` is the JSON form
--   of `application_core::adopt::Mapping`, and says which column is what.
-- - An adopted table's queue is its rows in `outbox_adopted_row`, in the order of `number`. A row is WAITING,
--   QUARANTINED because it cannot become an event, or BLOCKED behind such a row of its key.
-- - An adoption (`outbox_adoption`) is HOLDING while the former publisher's rows must go first, then ACTIVE, and
--   RETURNING while its queue drains after the trigger was removed. `adopted` is its name: the qualified table name.
-- - A polled table is an adopted table whose mapping has a `view`; see R__06_debezium_polled.sql.
-- - `columns` is a row as a JSON object of texts.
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

-- Returns whether a row is being copied into a new database, as a restore or logical replication does under the role
-- `replica`. Its event is copied too, so the trigger ignores it. The trigger captures any other row under that role.
CREATE OR REPLACE FUNCTION is_copied_row() RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN current_setting('session_replication_role') = 'replica'
       AND NOT EXISTS (SELECT FROM outbox_served_instance WHERE substring(instance FROM '/(.*)') = database_objects());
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
    -- Under the role `replica`, the outbox's own triggers do not fire.
    IF current_setting('transaction_isolation') = 'read committed'
       AND current_setting('session_replication_role') <> 'replica' THEN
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
    IF is_copied_row() THEN
        RETURN NULL;
    END IF;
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
    IF current_setting('session_replication_role') = 'replica' AND countersign.is_copied_row() THEN
        RETURN NULL;
    END IF;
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
    IF FOUND AND key_column IS NOT NULL AND NOT inline THEN
        -- An earlier release may have defined the function.
        PERFORM define_queue_function(adopted, target);
    ELSIF NOT FOUND THEN
        existing := 'countersign_adopt';
        PERFORM remove_capture(adopted);
        EXECUTE format('CREATE CONSTRAINT TRIGGER countersign_adopt AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L, %L)', target,
                       CASE WHEN inline THEN 'capture_insert'::regproc ELSE define_queue_function(adopted, target) END,
                       adopted, key_column);
    END IF;

    -- Debezium and a poller also see the rows that are inserted under the role `replica`.
    EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', target, existing);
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
