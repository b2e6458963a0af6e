-- Adopts the table of a hand-written poller, through a view that maps its rows and their statuses. A `plan` is the JSON
-- form of `application_core::adopt::Plan`.
--
-- A view can run any code, so no function that reads one has our owner's privileges. Those that join whole tables
-- forbid nested loops, because the working tables have no statistics yet.
--
-- Entry points, and their callers:
-- - `countersign adopt` calls, in order: `polled_obstacles`, `plan_polled_rows` and `import_polled_rows` for the
--   history, `install_polled_capture`, the two import functions for the rest, and `switch_polled_table`.
-- - `drop_polled_rows` and `remove_polled_capture`: an abort or a removal.
-- - `capture_polled_row` and `fence_poller`: the table's triggers.
--
-- Terms:
-- - An adopted table is an application's own outbox table, whose inserts become events. Its `mapping` is the JSON form
--   of `application_core::adopt::Mapping`, and says which column is what.
-- - An adopted table's queue is its rows in `outbox_adopted_row`, in the order of `number`. A row is WAITING,
--   QUARANTINED because it cannot become an event, or BLOCKED behind such a row of its key.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - An adoption is HOLDING during the import, and ACTIVE after the switch, which lets the relay send the imported rows.
--   Its mode is `queue` (the trigger only queues rows) or `inline` (it appends them where it can).
-- - The view gives each row a `status`: PENDING, FAILED (to be retried), DEAD (given up), IN_FLIGHT or PUBLISHED. The
--   mapping's `rowColumn` of the view and `tableColumn` of the table identify the row.
-- - A parked event waits in `outbox_parked`, outside the relay's queue, and blocks the later events of its key.
-- - The fence is the trigger that stops the poller from changing rows.
-- - CS001 is the SQLSTATE of a rejected row or request. `refuse` raises it, with the reason in DETAIL.
-- - `position >> 16 & 7` is the partition of `outbox_waiting`, the queue of pending events, that holds a position.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the SQL text of a subquery for the view's rows. Its columns are the id (`row_key`, and `row_id` as text),
-- `status`, `sort_key` (the poller's order), the row's hash (`row_sha256`), and the row itself (`whole`).
CREATE OR REPLACE FUNCTION polled_view(plan jsonb) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT format('(SELECT v.%1$I AS row_key, v.%1$I::text COLLATE "C" AS row_id, v.status::text, v.sort_key, '
                  'sha256(convert_to(ROW(v.*)::text, ''UTF8'')) AS row_sha256, v.*::%2$s AS whole FROM %2$s v)',
                  plan #>> '{mapping,view,rowColumn}', (plan #>> '{mapping,view,name}')::regclass)
$$;

-- Returns the type of a column, or null if there is no such column.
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
    view    jsonb := plan #> '{mapping,view}';
    route   jsonb := plan #> '{mapping,route}';
    id_type text := column_type(plan ->> 'table', view ->> 'tableColumn');
BEGIN
    IF (column_type(view ->> 'name', view ->> 'rowColumn') = id_type) IS NOT TRUE THEN
        RETURN NEXT format('view %s must have a column %I with the value and type of column %I of %s',
                           view ->> 'name', view ->> 'rowColumn', view ->> 'tableColumn', plan ->> 'table');
        RETURN;
    ELSIF NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = (plan ->> 'table')::regclass),
                                   'CREATE') THEN
        RETURN NEXT format('the database user needs CREATE on the schema of %s, for the trigger''s function',
                           plan ->> 'table');
    END IF;

    -- Every status must be known. This check and the next report at most five values.
    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows with the unknown status %%s; '
                      'map them to PENDING, FAILED, DEAD, PUBLISHED or IN_FLIGHT',
                      $1, count(*), coalesce(to_json(left(status, 64))::text, 'null'))
          FROM %1$s v WHERE (status IN ('PENDING', 'FAILED', 'DEAD', 'PUBLISHED', 'IN_FLIGHT')) IS NOT TRUE
         GROUP BY status LIMIT 5
    $query$, polled_view(plan)) USING view ->> 'name';

    -- Every row's topic must be in the plan. The CASE repeats `routed_topic`.
    RETURN QUERY EXECUTE format($query$
        SELECT format('view %%s has %%s rows for the topic %%s, which is not in the plan; '
                      'add it with `adopt plan --topic`, or change the view',
                      $1, sum(count), coalesce(to_json(left(topic, 249))::text, 'null'))
          FROM (SELECT CASE WHEN value ~ ('^(?:' || $2 || ')$') THEN regexp_replace(value, $2, $3)
                            ELSE value END AS topic, count
                  FROM (SELECT (whole).%2$I::text AS value, count(*) FROM %1$s v GROUP BY 1) AS seen) AS routed
         WHERE ($4 ? topic) IS NOT TRUE GROUP BY topic LIMIT 5
    $query$, polled_view(plan), route #>> '{field,column}')
    USING view ->> 'name', route ->> 'pattern', route ->> 'replacement', plan #> '{mapping,topics}';

    -- The view's rows must have distinct ids, each of one row of the table.
    RETURN QUERY EXECUTE format($query$
        SELECT format('each row of view %%s must be one row of %%s, which is not so for the id %%s',
                      $1, $2, quote_nullable(v.row_id))
          FROM %1$s v LEFT JOIN %2$s t ON t.%3$I = v.row_key GROUP BY v.row_id HAVING count(t.%3$I) <> 1 LIMIT 1
    $query$, polled_view(plan), (plan ->> 'table')::regclass, view ->> 'tableColumn')
    USING view ->> 'name', plan ->> 'table';
END $$;

-- Appends one row in the state that its status maps to. None is sent yet:
-- - READY is parked until the switch.
-- - EXHAUSTED and HOLD are failed events, which stay parked until an operator decides.
-- - LEGACY_RECORDED_UNVERIFIED is history without evidence of delivery. It is not parked, and blocks nothing.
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

    -- Take the new event out of the relay's queue again. It is there only if the relay is the publisher.
    SELECT * INTO event FROM outbox_event WHERE event_id = id;
    DELETE FROM outbox_waiting
     WHERE part = event.position >> 16 & 7 AND lane = event.lane AND position = event.position;
    IF NOT FOUND THEN
        PERFORM refuse('the relay is not the publication authority');
    END IF;
    IF status <> 'PUBLISHED' THEN
        INSERT INTO outbox_parked (partition_key_text, position, blocks)
        VALUES (event.partition_key_text, event.position, true);
    END IF;

    -- Only an event that is not simply pending has a delivery row. `head` returns its envelope without the payload.
    IF state <> 'READY' THEN
        header := head(event.envelope_bytes);
        INSERT INTO outbox_delivery (position, state, certainty, failure_class, reason, contract_id, destination,
                                     tenant_scope, aggregate_id)
        VALUES (event.position, state, CASE WHEN failed THEN 'INDETERMINATE' END,
                CASE WHEN failed THEN 'UNKNOWN_PROVIDER_FAILURE' END,
                CASE WHEN failed
                     THEN format('the poller left this row %s; it may or may not have reached Kafka', status) END,
                event.contract_id, header ->> 'logicalDestination', 'system', header #>> '{aggregate,id}');
    END IF;
    INSERT INTO outbox_polled_row VALUES (row_id, event.position, status, row_sha256, event.envelope_sha256);
END $$;

-- Forgets imported rows, and returns their number. While the cutover has not passed its point of no return
-- (`committed`), their events are deleted too.
CREATE OR REPLACE FUNCTION drop_polled_rows(row_ids text[]) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = on SET enable_seqscan = off
AS $$
    WITH dropped AS (
        DELETE FROM outbox_polled_row WHERE row_id = ANY (row_ids) RETURNING position
    ), undone AS (
        -- No row after that point, so the deletes below do nothing.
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

-- Fills `outbox_polled_plan` with the rows that a pass must import, and returns their number. The history pass takes
-- the PUBLISHED rows, while the poller runs. The final pass takes every row that is neither imported nor queued by the
-- trigger, after dropping the imported rows that have changed or gone since, 5,000 per call.
CREATE OR REPLACE FUNCTION plan_polled_rows(plan jsonb, history boolean) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT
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
           AND NOT EXISTS (SELECT FROM outbox_adopted_row q
                            WHERE q.adoption = $2 AND q.row_id = v.row_id COLLATE "default")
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
    -- Build the expressions for what `row_columns` returns: each column as text or null, under the same settings.
    -- Calling that function would plan a statement for every row.
    SELECT array_agg(attname),
           string_agg(format('CASE num_nulls((whole).%1$I) WHEN 0 THEN concat((whole).%1$I) END', attname), ',')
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
        -- `row_id` is set only while a row is being imported, so that an error of the view itself names no row.
        row_id := source.row_id;
        PERFORM import_polled_row(mapping, source.row_id, source.row_sha256, source.columns);
        row_id := NULL;
    END LOOP;
EXCEPTION WHEN SQLSTATE 'CS001' OR data_exception OR program_limit_exceeded THEN
    GET STACKED DIAGNOSTICS failure = PG_EXCEPTION_DETAIL, code = RETURNED_SQLSTATE;

    -- The server's own messages may quote a value.
    RAISE EXCEPTION '% of view % cannot be imported',
        coalesce('row ' || quote_literal(left(row_id, 256)), 'a row'), mapping #>> '{view,name}'
        USING ERRCODE = 'CS001',
              DETAIL = CASE code WHEN 'CS001' THEN failure
                                 ELSE format('a column cannot be converted (SQLSTATE %s)', code) END;
END $$;

-- Takes a new row from a polled table's trigger. `columns` is null, and `code` may be an SQLSTATE, if the view did not
-- return it. While the import runs, the row is queued under its id, which keeps it out of the import.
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
    IF is_copied_row() THEN
        RETURN;
    ELSIF problem IS NULL AND current_setting('transaction_isolation') = 'read committed' THEN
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
-- inserted. The trigger's second argument is the adoption's name.
CREATE OR REPLACE FUNCTION fence_poller() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- A row has only the lower 32 bits of its transaction's id. An id that is half their range ahead is an older one.
    xid_range CONSTANT bigint := 1::bigint << 32;
    own_xid   bigint := pg_current_xact_id()::text::bigint;
    ahead     bigint := (old.xmin::text::bigint - own_xid) & (xid_range - 1);
BEGIN
    IF TG_OP = 'DELETE' AND NOT EXISTS (SELECT FROM outbox_adoption WHERE name = TG_ARGV[1] AND state = 'HOLDING') THEN
        RETURN old;
    END IF;
    -- A visible row of a transaction in progress is this transaction's, or one of its savepoints'.
    IF ahead < xid_range / 2 THEN
        IF pg_xact_status((own_xid + ahead)::text::xid8) = 'in progress' THEN
            RETURN CASE TG_OP WHEN 'DELETE' THEN old ELSE new END;
        END IF;
    END IF;
    RAISE EXCEPTION '% on % is not allowed: Countersign publishes this table', TG_OP, TG_ARGV[1]
        USING ERRCODE = 'restrict_violation', HINT = 'Stop the poller. See the guide "Migrating from a poller".';
END $$;

-- Returns the name of the function of a polled table's trigger, which is in the table's schema.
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
    adopted  text := plan ->> 'table';
    view     jsonb := plan #> '{mapping,view}';
    function text := polled_trigger_function(adopted);
BEGIN
    EXECUTE format('LOCK TABLE %s IN EXCLUSIVE MODE', adopted::regclass);
    -- The body's placeholders: 1, the view; 2, its id column; 3, the table; 4, its id column; 5, the key column.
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
    PERFORM countersign.capture_polled_row(TG_ARGV[0], countersign_id, countersign_columns ->> %5$L,
                                           countersign_columns, countersign_code);
    RETURN NULL;
END$body$, (view ->> 'name')::regclass, view ->> 'rowColumn', adopted::regclass, view ->> 'tableColumn',
        plan #>> '{mapping,key,column}'));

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

-- Removes the trigger and its function, and returns the WAL position of the removal. The fence goes too, unless
-- `keep_fence` is true because the rows' statuses are out of date, and the poller would send them again.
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
CREATE OR REPLACE FUNCTION release_polled_rows(adopted text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_nestloop = off
AS $$
DECLARE
    missing text := (SELECT min(i.row_id) FROM outbox_polled_row i LEFT JOIN outbox_event e USING (position)
                      WHERE e.envelope_sha256 IS DISTINCT FROM i.envelope_sha256);
BEGIN
    IF missing IS NOT NULL THEN
        RAISE EXCEPTION 'the event of row % was changed or deleted during the import', quote_literal(missing)
            USING ERRCODE = 'CS001';
    END IF;
    -- A row in `outbox_release` makes maintenance return a key's parked events to the queue, from the start (0).
    INSERT INTO outbox_release (partition_key_text, destination, done_to)
    SELECT DISTINCT e.partition_key_text, c.destination, 0
      FROM outbox_polled_row i JOIN outbox_event e USING (position)
      JOIN outbox_contract c USING (contract_id, payload_version)
     WHERE i.status IN ('PENDING', 'FAILED')
        ON CONFLICT (partition_key_text) DO UPDATE SET done_to = 0;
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
    IF (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the import', adopted USING ERRCODE = 'CS001';
    END IF;

    -- Rows that the trigger has queued are not part of the import. `differs` is the first id that is
    -- changed or missing.
    EXECUTE format($query$
        SELECT count(v.row_id) AS in_view, count(i.row_id) AS imported,
               min(coalesce(v.row_id, i.row_id)) FILTER (WHERE v.row_sha256 IS DISTINCT FROM i.row_sha256) AS differs
          FROM (SELECT row_id, row_sha256 FROM %s v
                 WHERE NOT EXISTS (SELECT FROM outbox_adopted_row q
                                    WHERE q.adoption = $1 AND q.row_id = v.row_id COLLATE "default")) AS v
          FULL JOIN outbox_polled_row i ON i.row_id = v.row_id
    $query$, polled_view(plan)) INTO compared USING adopted;

    IF compared.differs IS NOT NULL OR compared.in_view <> compared.imported THEN
        RAISE EXCEPTION 'view % has % rows and % were imported; row % differs', plan #>> '{mapping,view,name}',
                        compared.in_view, compared.imported, quote_nullable(compared.differs)
            USING ERRCODE = 'CS001',
                  DETAIL = 'the view must return the same values each time, and the table must not change '
                           'behind the fence. Run `countersign cutover abort`, fix the cause and apply again';
    END IF;

    PERFORM release_polled_rows(adopted);
    UPDATE outbox_adoption SET state = 'ACTIVE' WHERE name = adopted;
    RETURN (SELECT coalesce(jsonb_object_agg(status, count), '{}')
              FROM (SELECT status, count(*) FROM outbox_polled_row GROUP BY 1) AS counted);
END $$;
