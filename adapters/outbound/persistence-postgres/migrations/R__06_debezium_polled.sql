-- Takes over (adopts) an application's own outbox table from the hand-written poller that publishes it. The existing
-- rows are imported as events, and a trigger captures the new ones.
--
-- The user supplies a view of the table, which gives each row a `sort_key` (the poller's order) and a `status`:
-- PENDING, FAILED (to be retried), DEAD (given up), IN_FLIGHT or PUBLISHED. A view can run any code, so no function
-- that reads one has our owner's privileges.
--
-- `countersign adopt` performs these steps. The table's row in `outbox_adoption` is HOLDING until the last one.
-- 1. `polled_obstacles` checks the view.
-- 2. `plan_polled_rows` and `import_polled_rows` import the history (the PUBLISHED rows), while the poller runs.
-- 3. `install_polled_capture` creates two triggers. One queues new rows (`capture_polled_row`). The other is the fence,
--    which stops the poller from changing rows (`fence_poller`).
-- 4. The two functions of step 2 import the remaining rows.
-- 5. `switch_polled_table`, "the switch", makes the adoption ACTIVE, and lets the relay send the imported rows.
-- `drop_polled_rows` and `remove_polled_capture` undo the steps. `outbox_polled_row` lists the imported rows.
--
-- The argument `plan` is the JSON form of the Rust type `Plan`. This file reads these members:
--   table                                  The table's qualified name, which other functions take as `adopted`.
--   mapping.view.name                      The view's qualified name.
--   mapping.view.rowColumn, .tableColumn   The column that identifies a row, in the view and in the table.
--   mapping.id.column, mapping.key.column  The view's columns with the event id and the record key.
--   mapping.route, mapping.topics          The rule that computes a row's topic, and the allowed topics.
--
-- CS001 is our SQLSTATE for a rejected row or request. `refuse` raises it, with the reason in DETAIL. Functions that
-- join whole tables set `enable_nestloop = off`, because the working tables have no statistics yet.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the SQL text of a subquery that reads the view under fixed column names:
-- - `row_key` is the row's id in its own type, and `row_id` is the same as text.
-- - `status` and `sort_key` are the view's.
-- - `row_sha256` is a hash of the whole row, which shows whether it has changed, and `whole` is the row itself.
CREATE OR REPLACE FUNCTION polled_view(plan jsonb) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format('(SELECT v.%1$I AS row_key, '
                          'v.%1$I::text COLLATE "C" AS row_id, '
                          'v.status::text, v.sort_key, '
                          'sha256(convert_to(ROW(v.*)::text, ''UTF8'')) AS row_sha256, '
                          'v.*::%2$s AS whole '
                     'FROM %2$s v)',
                  plan #>> '{mapping,view,rowColumn}',
                  (plan #>> '{mapping,view,name}')::regclass)
$$;

-- Returns the type of a column without a modifier such as its length (-1), or null if there is no such column.
CREATE OR REPLACE FUNCTION column_type(relation text, name text) RETURNS text
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format_type(atttypid, -1) FROM pg_attribute
     WHERE attrelid = to_regclass(relation) AND attname = name AND attnum > 0
$$;

-- Lists the reasons why the view's rows cannot be imported without a guess. It reads every row.
CREATE OR REPLACE FUNCTION polled_obstacles(plan jsonb) RETURNS SETOF text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    table_name      text := plan ->> 'table';
    table_id_column text := plan #>> '{mapping,view,tableColumn}';
    view_name       text := plan #>> '{mapping,view,name}';
    view_id_column  text := plan #>> '{mapping,view,rowColumn}';
    route           jsonb := plan #> '{mapping,route}';
BEGIN
    -- The view must identify the table's rows. The other checks depend on that.
    IF (column_type(view_name, view_id_column) = column_type(table_name, table_id_column)) IS NOT TRUE THEN
        RETURN NEXT format('view %s must have a column %I with the value and type of column %I of %s',
                           view_name, view_id_column, table_id_column, table_name);
        RETURN;
    END IF;

    IF NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = table_name::regclass), 'CREATE') THEN
        RETURN NEXT format('the database user needs CREATE on the schema of %s, for the trigger''s function',
                           table_name);
    END IF;

    -- Every status must be known. This check and the next report at most five values, cut to a readable length. In
    -- these templates, a doubled percent sign is a placeholder of the message, which the query itself formats.
    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows with the unknown status %%s; '
                      'map them to PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT',
                      $1, count(*), coalesce(to_json(left(status, 64))::text, 'null'))
          FROM %1$s v
         WHERE (status IN ('PENDING', 'FAILED', 'DEAD', 'PUBLISHED', 'IN_FLIGHT')) IS NOT TRUE
         GROUP BY status LIMIT 5
    $query$, polled_view(plan))
    USING view_name;

    -- Every row's topic must be one of the allowed topics ($4). The query counts the rows by the value of their routing
    -- column. A value that matches the whole pattern ($2) gets the replacement ($3), as in `routed_topic`.
    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows for the topic %%s, which is not in the plan; '
                      'add it with `adopt plan --topic`, or change the view',
                      $1, sum(row_count), coalesce(to_json(left(topic, 249))::text, 'null'))
          FROM (SELECT CASE WHEN value ~ ('^(?:' || $2 || ')$') THEN regexp_replace(value, $2, $3)
                            ELSE value END AS topic,
                       row_count
                  FROM (SELECT (whole).%2$I::text AS value, count(*) AS row_count
                          FROM %1$s v GROUP BY 1) AS by_value) AS routed
         WHERE ($4 ? topic) IS NOT TRUE
         GROUP BY topic LIMIT 5
    $query$, polled_view(plan), route #>> '{field,column}')
    USING view_name, route ->> 'pattern', route ->> 'replacement', plan #> '{mapping,topics}';

    -- The view's rows must have distinct ids, each of one row of the table.
    RETURN QUERY EXECUTE format($query$
        SELECT format('each row of view %%s must be one row of %%s, which is not so for the id %%s',
                      $1, $2, quote_nullable(v.row_id))
          FROM %1$s v LEFT JOIN %2$s t ON t.%3$I = v.row_key
         GROUP BY v.row_id HAVING count(t.%3$I) <> 1 LIMIT 1
    $query$, polled_view(plan), table_name::regclass, table_id_column)
    USING view_name, table_name;
END $$;

-- Imports one row of the view, given in `columns` as {column: text or null}. Its event is not sent yet, and has the
-- state that the row's status maps to:
-- - READY is parked until the switch. A parked event waits in `outbox_parked`, outside the relay's queue, and blocks
--   the later events of its key.
-- - EXHAUSTED and HOLD are failed events, which stay parked until an operator decides.
-- - LEGACY_RECORDED_UNVERIFIED is history without evidence of delivery. It is not parked, and blocks nothing.
CREATE OR REPLACE FUNCTION import_polled_row(mapping jsonb, row_id text, row_sha256 bytea, columns jsonb) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    status      text := columns ->> 'status';
    state       text := CASE status
                            WHEN 'PENDING'   THEN 'READY'
                            WHEN 'FAILED'    THEN 'READY' -- Its retry is due at the switch.
                            WHEN 'DEAD'      THEN 'EXHAUSTED'
                            WHEN 'IN_FLIGHT' THEN 'HOLD'
                            -- This status only says that the poller's send returned.
                            WHEN 'PUBLISHED' THEN 'LEGACY_RECORDED_UNVERIFIED'
                        END;
    is_failed   boolean := state IN ('EXHAUSTED', 'HOLD');
    wanted_id   text := columns ->> (mapping #>> '{id,column}');
    appended_id text;
    event       outbox_event;
    header      json;
BEGIN
    IF state IS NULL THEN
        PERFORM refuse(format('its status %s is unknown', coalesce(to_json(left(status, 64))::text, 'null')));
    END IF;

    -- Append the event. `append_row` generates another id if the row's is invalid or taken, which an import forbids.
    appended_id := append_row(mapping, columns);
    IF appended_id IS DISTINCT FROM wanted_id THEN
        PERFORM refuse('its id must be unique among all events, with 1 to 96 characters of A-Z a-z 0-9 . _ : -; '
                       'give the view another id, and the table''s as row_id');
    END IF;
    SELECT * INTO event FROM outbox_event WHERE event_id = appended_id;

    -- Take it out of the relay's queue again. It is there only if the relay is the publisher. The queue is a ring of
    -- eight table partitions (`part`), each of which takes 2^16 consecutive positions (event numbers) in turn.
    DELETE FROM outbox_waiting
     WHERE part = (event.position >> 16) & 7 AND lane = event.lane AND position = event.position;
    IF NOT FOUND THEN
        PERFORM refuse('the relay is not the publication authority');
    END IF;

    IF status <> 'PUBLISHED' THEN
        INSERT INTO outbox_parked (partition_key_text, position, blocks)
        VALUES (event.partition_key_text, event.position, true);
    END IF;

    -- Record any state but READY, which needs no row. `head` returns the event's JSON without the payload. An adopted
    -- row has no tenant, which is stored as 'system'.
    IF state <> 'READY' THEN
        header := head(event.envelope_bytes);
        INSERT INTO outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                     tenant_scope, aggregate_id)
        VALUES (event.position, state,
                CASE WHEN is_failed THEN 'INDETERMINATE' END,
                CASE WHEN is_failed THEN 'UNKNOWN_PROVIDER_FAILURE' END,
                CASE WHEN is_failed
                     THEN format('the poller left this row %s; it may or may not have reached Kafka', status) END,
                event.contract_id, header ->> 'logicalDestination', 'system', header #>> '{aggregate,id}');
    END IF;

    -- Remember both hashes, so that the switch can check that neither the row nor its event has changed.
    INSERT INTO outbox_polled_row (row_id, position, status, row_sha256, envelope_sha256)
    VALUES (row_id, event.position, status, row_sha256, event.envelope_sha256);
END $$;

-- Forgets imported rows, and returns their number. Their events are deleted too, unless the adoption has passed its
-- point of no return, which its row in the table `cutover` records as `committed`. The settings select index lookups,
-- even if the caller has turned nested loops off.
CREATE OR REPLACE FUNCTION drop_polled_rows(row_ids text[]) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = on SET enable_seqscan = off
AS $$
    WITH dropped AS (
        DELETE FROM outbox_polled_row WHERE row_id = ANY (row_ids) RETURNING position
    ), revocable AS (
        -- This has no row after the point of no return, so the deletes below then do nothing.
        SELECT ARRAY(TABLE dropped) AS positions
         WHERE EXISTS (SELECT FROM cutover WHERE state IN ('RUNNING', 'ABORTING') AND NOT committed)
    ), delete_parked AS (
        DELETE FROM outbox_parked USING revocable WHERE position = ANY (positions)
    ), delete_pending AS (
        -- An event is in the relay's queue only if an operator requeued it during the import.
        DELETE FROM outbox_waiting w USING outbox_event_lane e, revocable
         WHERE e.position = ANY (positions) AND (w.lane, w.position) = (e.lane, e.position)
    ), delete_placements AS (
        DELETE FROM outbox_placement USING revocable WHERE position = ANY (positions)
    ), delete_deliveries AS (
        DELETE FROM outbox_delivery USING revocable WHERE position = ANY (positions)
    ), delete_events AS (
        DELETE FROM outbox_event USING revocable WHERE position = ANY (positions)
    )
    SELECT count(*) FROM dropped
$$;

-- Fills `outbox_polled_plan` with the ids of the rows to import, numbered in the poller's order, and returns their
-- number. `history` is true for step 2, which takes only PUBLISHED rows, and false for step 4, which takes the rest.
CREATE OR REPLACE FUNCTION plan_polled_rows(plan jsonb, history boolean) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    planned bigint;
BEGIN
    -- The poller has run since step 2. Drop the imported rows that have changed or gone, in batches of 5,000.
    IF NOT history THEN
        EXECUTE format($query$
            SELECT count(drop_polled_rows(row_ids))
              FROM (SELECT array_agg(row_id) AS row_ids
                      FROM (SELECT row_id, row_number() OVER () / 5000 AS batch
                              FROM outbox_polled_row imported
                             WHERE NOT EXISTS (
                                   -- OFFSET 0 computes the hashes first, so that the join does not spill whole rows.
                                   SELECT FROM (SELECT row_id, row_sha256 FROM %s v OFFSET 0) AS hashed
                                    WHERE hashed.row_id = imported.row_id
                                      AND hashed.row_sha256 = imported.row_sha256)) AS stale
                     GROUP BY batch) AS batches
        $query$, polled_view(plan));
    END IF;

    -- Plan the rows that are neither imported already nor queued by the trigger.
    DELETE FROM outbox_polled_plan;
    EXECUTE format($query$
        INSERT INTO outbox_polled_plan (number, row_id)
        SELECT row_number() OVER (ORDER BY sort_key, row_key), row_id FROM %s v
         WHERE (NOT $1 OR status = 'PUBLISHED')
           AND NOT EXISTS (SELECT FROM outbox_polled_row imported WHERE imported.row_id = v.row_id)
           AND NOT EXISTS (SELECT FROM outbox_adopted_row queued
                            WHERE queued.adoption = $2 AND queued.row_id = v.row_id COLLATE "default")
    $query$, polled_view(plan))
    USING history, plan ->> 'table';
    GET DIAGNOSTICS planned = ROW_COUNT;
    RETURN planned;
END $$;

-- Imports the planned rows with the numbers `first` to `last`. Repeating it changes nothing. `history` is that of
-- `plan_polled_rows`. The SET clauses keep the columns' texts independent of the session.
CREATE OR REPLACE FUNCTION import_polled_rows(plan jsonb, history boolean, first bigint, last bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    mapping          jsonb := plan -> 'mapping';
    view_name        text := mapping #>> '{view,name}';
    column_names     text[];
    text_expressions text;
    rows_query       text;
    source           record;
    -- Set only while a row is being imported, so that an error of the view itself names no row.
    current_row_id   text;
    error_detail     text;
BEGIN
    -- Build an expression for each column's text or null, as `row_columns` does and explains. Calling that function
    -- would plan a statement for every row.
    SELECT array_agg(attname),
           string_agg(format('CASE num_nulls((whole).%1$I) WHEN 0 THEN concat((whole).%1$I) END', attname), ',')
      INTO column_names, text_expressions
      FROM pg_attribute WHERE attrelid = view_name::regclass AND attnum > 0 AND NOT attisdropped;

    -- The planned rows that are not imported yet. `OFFSET 0` keeps a subquery apart, which forces an index lookup for
    -- each row. The planned id is cast back to the type of the view's id for that lookup.
    rows_query := format($query$
        SELECT planned.row_id, v.row_sha256, jsonb_object($4, ARRAY[%1$s]) AS columns
          FROM outbox_polled_plan planned
         CROSS JOIN LATERAL (SELECT * FROM %2$s v WHERE v.row_key = planned.row_id::%3$s OFFSET 0) AS v
         WHERE planned.number BETWEEN $2 AND $3 AND (NOT $1 OR v.status = 'PUBLISHED')
           AND NOT EXISTS (SELECT FROM outbox_polled_row imported WHERE imported.row_id = planned.row_id OFFSET 0)
         ORDER BY planned.number
    $query$, text_expressions, polled_view(plan), column_type(view_name, mapping #>> '{view,rowColumn}'));

    FOR source IN EXECUTE rows_query USING history, first, last, column_names LOOP
        current_row_id := source.row_id;
        PERFORM import_polled_row(mapping, source.row_id, source.row_sha256, source.columns);
        current_row_id := NULL;
    END LOOP;
EXCEPTION WHEN SQLSTATE 'CS001' OR data_exception OR program_limit_exceeded THEN
    -- Name the row. Only our own reasons are passed on, because the server's messages may quote a value.
    GET STACKED DIAGNOSTICS error_detail = PG_EXCEPTION_DETAIL;
    RAISE EXCEPTION '% of view % cannot be imported',
        coalesce('row ' || quote_literal(left(current_row_id, 256)), 'a row'), view_name
        USING ERRCODE = 'CS001',
              DETAIL = CASE SQLSTATE WHEN 'CS001' THEN error_detail
                                     ELSE format('a column cannot be converted (SQLSTATE %s)', SQLSTATE) END;
END $$;

-- Takes a new row from the table's trigger. `columns` is the view's row. It is null if the view lacks the row, or has
-- failed with the SQLSTATE `code`. The row goes one of three ways:
-- - It is passed to `capture`, which appends it if it can, if the adoption is ACTIVE and in the mode `inline`.
-- - It is queued in `outbox_adopted_row` as WAITING, for the relay to append. Its id there keeps it out of the import.
-- - It is queued as QUARANTINED, for an operator to decide, if it has a problem.
CREATE OR REPLACE FUNCTION capture_polled_row(adopted text, row_id text, key text, columns jsonb, code text)
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    problem text := CASE
        WHEN columns IS NULL THEN format('the view %s; fix it, insert the row again and discard this one',
                                         coalesce('failed with SQLSTATE ' || code, 'does not contain the row'))
        WHEN columns ->> 'status' IS DISTINCT FROM 'PENDING'
            THEN format('it was inserted with the status %s, not PENDING; retry it to publish it, or discard it',
                        coalesce(to_json(left(columns ->> 'status', 64))::text, 'null')) END;
BEGIN
    -- A restore or logical replication copies the row's event too.
    IF is_copied_row() THEN
        RETURN;
    END IF;

    -- The conditions are nested so that stricter isolation levels, under which `capture` only queues, read no table.
    IF problem IS NULL AND current_setting('transaction_isolation') = 'read committed' THEN
        IF EXISTS (SELECT FROM outbox_adoption
                    WHERE name = adopted AND state = 'ACTIVE' AND capture_mode = 'inline') THEN
            PERFORM capture(adopted, key, columns);
            RETURN;
        END IF;
    END IF;

    INSERT INTO outbox_adopted_row (adoption, state, key_hash, row_id, reason, columns)
    VALUES (adopted, CASE WHEN problem IS NULL THEN 'WAITING' ELSE 'QUARANTINED' END, sha256(convert_to(key, 'UTF8')),
            coalesce(row_id, 'null'), problem, coalesce(columns, '{}'));
END $$;

-- Rejects the poller's updates and, until the switch, all deletes. A transaction may still change a row that it
-- inserted. The adoption's name is the trigger's second argument, because `adoption_triggers` would take a trigger that
-- has it as its first for the one that captures rows.
CREATE OR REPLACE FUNCTION fence_poller() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    adopted   CONSTANT text := TG_ARGV[1];
    -- `xmin` has only the lower 32 bits of the id of the transaction that wrote the row, so ids are compared modulo
    -- 2^32. `xid_lead` is how far that id is ahead of ours. A lead of half the range or more means that it is older.
    xid_range CONSTANT bigint := 1::bigint << 32;
    own_xid   bigint := pg_current_xact_id()::text::bigint;
    xid_lead  bigint := (old.xmin::text::bigint - own_xid) & (xid_range - 1);
BEGIN
    -- After the switch, the application may delete old rows.
    IF TG_OP = 'DELETE' AND NOT EXISTS (SELECT FROM outbox_adoption WHERE name = adopted AND state = 'HOLDING') THEN
        RETURN old;
    END IF;

    -- Allow a change to this transaction's own row. Its savepoints have later ids, so equal ids are not enough. But a
    -- visible row whose writer is still in progress can only be ours.
    IF xid_lead < xid_range / 2 THEN
        IF pg_xact_status((own_xid + xid_lead)::text::xid8) = 'in progress' THEN
            RETURN CASE TG_OP WHEN 'DELETE' THEN old ELSE new END;
        END IF;
    END IF;

    RAISE EXCEPTION '% on % is not allowed: Countersign publishes this table', TG_OP, adopted
        USING ERRCODE = 'restrict_violation', HINT = 'Stop the poller. See the guide "Migrating from a poller".';
END $$;

-- Returns the name of the function of the table's capture trigger. It is in the table's schema, and ends with a short
-- hash of the table's name.
CREATE OR REPLACE FUNCTION polled_trigger_function(adopted text) RETURNS text
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format('%s.countersign_adopt_%s', relnamespace::regnamespace,
                  left(encode(sha256(convert_to(adopted, 'UTF8')), 'hex'), 12))
      FROM pg_class WHERE oid = to_regclass(adopted)
$$;

-- Waits for the table's writers and for a poller's row locks, then installs or repairs the fence and the trigger.
-- Returns the WAL position after which the trigger sees every insert. The trigger's function belongs to the caller, who
-- owns the table, and reads each new row from the view at commit.
CREATE OR REPLACE FUNCTION install_polled_capture(plan jsonb) RETURNS pg_lsn
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    adopted       text := plan ->> 'table';
    view          jsonb := plan #> '{mapping,view}';
    function_name text := polled_trigger_function(adopted);
    function_body text;

    -- The trigger's function reads the new row through the view. An error of the view is passed on as a code, so that
    -- it does not fail the application's transaction. The prefix keeps the variables apart from the user's columns.
    body_template CONSTANT text := $body$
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
    PERFORM countersign.capture_polled_row(TG_ARGV[0], countersign_id, countersign_columns ->> %5$L,
                                           countersign_columns, countersign_code);
    RETURN NULL;
END$body$;
BEGIN
    EXECUTE format('LOCK TABLE %s IN EXCLUSIVE MODE', adopted::regclass);

    -- Create the trigger's function.
    function_body := format(body_template,
                            (view ->> 'name')::regclass,      -- %1$s
                            view ->> 'rowColumn',             -- %2$I
                            adopted::regclass,                -- %3$s
                            view ->> 'tableColumn',           -- %4$I
                            plan #>> '{mapping,key,column}'); -- %5$L
    EXECUTE format('CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER '
                   'SET search_path = pg_catalog, pg_temp AS %L', function_name, function_body);
    EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', function_name);

    -- Create the fence.
    EXECUTE format('CREATE OR REPLACE TRIGGER countersign_fence BEFORE UPDATE OR DELETE ON %s '
                   'FOR EACH ROW EXECUTE FUNCTION fence_poller(''fence'', %L)', adopted::regclass, adopted);

    -- Create the capture trigger unless the table has it. `remove_capture` drops one that a renamed table took along.
    IF NOT EXISTS (SELECT FROM adoption_triggers(adopted) WHERE relation = adopted::regclass AND NOT inherited) THEN
        PERFORM remove_capture(adopted);
        EXECUTE format('CREATE CONSTRAINT TRIGGER countersign_adopt AFTER INSERT ON %s DEFERRABLE INITIALLY DEFERRED '
                       'FOR EACH ROW EXECUTE FUNCTION %s(%L)', adopted::regclass, function_name, adopted);
    END IF;

    -- Without a key column, this only enables the trigger and returns the WAL position.
    RETURN install_capture(adopted, key_column => NULL);
END $$;

-- Removes the trigger and its function, and returns the WAL position of the removal. The fence goes too, unless
-- `keep_fence` is true because the rows' statuses are out of date, and the poller would send them again.
CREATE OR REPLACE FUNCTION remove_polled_capture(adopted text, keep_fence boolean) RETURNS pg_lsn
    LANGUAGE plpgsql SET search_path FROM CURRENT SET client_min_messages = warning
AS $$
DECLARE
    removed_at_lsn pg_lsn := remove_capture(adopted);
BEGIN
    IF to_regprocedure(polled_trigger_function(adopted) || '()') IS NOT NULL THEN
        EXECUTE format('DROP FUNCTION %s', polled_trigger_function(adopted));
    END IF;
    IF NOT keep_fence AND to_regclass(adopted) IS NOT NULL THEN
        EXECUTE format('DROP TRIGGER IF EXISTS countersign_fence ON %s', adopted::regclass);
    END IF;
    RETURN removed_at_lsn;
END $$;

-- Completes the import at the switch, so that the relay starts to send the imported events that are pending.
CREATE OR REPLACE FUNCTION release_polled_rows(adopted text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    damaged_row_id text;
BEGIN
    -- Every imported event must still exist, with the hash that it had.
    SELECT min(i.row_id) INTO damaged_row_id
      FROM outbox_polled_row i LEFT JOIN outbox_event e USING (position)
     WHERE e.envelope_sha256 IS DISTINCT FROM i.envelope_sha256;
    IF damaged_row_id IS NOT NULL THEN
        RAISE EXCEPTION 'the event of row % was changed or deleted during the import', quote_literal(damaged_row_id)
            USING ERRCODE = 'CS001';
    END IF;

    -- A row in `outbox_release` makes the relay's maintenance job return a key's parked events to the queue, from the
    -- first one on (`done_to` 0). Later rows of the key wait behind them.
    INSERT INTO outbox_release (partition_key_text, destination, done_to)
    SELECT DISTINCT e.partition_key_text, c.destination, 0
      FROM outbox_polled_row i JOIN outbox_event e USING (position)
      JOIN outbox_contract c USING (contract_id, payload_version)
     WHERE i.status IN ('PENDING', 'FAILED')
        ON CONFLICT (partition_key_text) DO UPDATE SET done_to = 0;

    -- Audit each row that the poller may or may not have sent.
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'hold_in_flight_row', e.event_id,
           json_build_object('table', adopted, 'certainty', 'INDETERMINATE')
      FROM outbox_polled_row i JOIN outbox_event e USING (position) WHERE i.status = 'IN_FLIGHT' ORDER BY position;
END $$;

-- Compares every row of the view with what was imported, in one snapshot, and activates the adoption. Returns the
-- number of rows by status. Inserts continue meanwhile: a new row and its place in the queue commit together.
CREATE OR REPLACE FUNCTION switch_polled_table(plan jsonb) RETURNS jsonb LANGUAGE plpgsql SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    adopted  text := plan ->> 'table';
    compared record;
BEGIN
    -- `bool_and` is null if there is no trigger.
    IF (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the import', adopted USING ERRCODE = 'CS001';
    END IF;

    -- Rows that the trigger has queued are not part of the import. `first_difference` is the lowest id of a row that
    -- has changed, or that only one side has.
    EXECUTE format($query$
        SELECT count(v.row_id) AS in_view,
               count(i.row_id) AS imported,
               min(coalesce(v.row_id, i.row_id)) FILTER (WHERE v.row_sha256 IS DISTINCT FROM i.row_sha256)
                   AS first_difference
          FROM (SELECT row_id, row_sha256 FROM %s v
                 WHERE NOT EXISTS (SELECT FROM outbox_adopted_row q
                                    WHERE q.adoption = $1 AND q.row_id = v.row_id COLLATE "default")) AS v
          FULL JOIN outbox_polled_row i ON i.row_id = v.row_id
    $query$, polled_view(plan)) INTO compared USING adopted;

    IF compared.first_difference IS NOT NULL OR compared.in_view <> compared.imported THEN
        RAISE EXCEPTION 'view % has % rows and % were imported; row % differs', plan #>> '{mapping,view,name}',
                        compared.in_view, compared.imported, quote_nullable(compared.first_difference)
            USING ERRCODE = 'CS001',
                  DETAIL = 'the view must return the same values each time, and the table must not change '
                           'behind the fence. Run `countersign cutover abort`, fix the cause and apply again';
    END IF;

    PERFORM release_polled_rows(adopted);
    UPDATE outbox_adoption SET state = 'ACTIVE' WHERE name = adopted;
    RETURN (SELECT coalesce(jsonb_object_agg(status, row_count), '{}')
              FROM (SELECT status, count(*) AS row_count FROM outbox_polled_row GROUP BY status) AS counted);
END $$;
