-- Finds the rows that an adoption has not captured: those inserted while its trigger was missing or disabled, and those
-- of new outbox tables that have no trigger.
--
-- Entry points, and their callers:
-- - `note_missed_rows` and `unadopted_tables`: the relay's check of adopted tables.
-- - `origin_only_adoptions`: `preflight`, and `adopt apply`.
-- - `uncaptured_rows` and `acknowledge_missed_rows`: `countersign adopt`, and operators' own SQL.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A captured row waits in `outbox_adopted_row` until it becomes an event. `columns` is the row as a JSON object.
-- - An adoption (`outbox_adoption`) is ACTIVE once the relay publishes its table. `adopted` is its name: the qualified
--   table name. Its `source` describes the Debezium connector that used to publish the table.
-- - `adoption_triggers` lists an adoption's triggers. `bool_and(enabled) IS NOT TRUE` means that one is disabled, or
--   that there is none.
SET LOCAL search_path = countersign, pg_temp;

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

    -- The ids come from the table's view, if the mapping has one, and otherwise from the table.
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
-- that were `known` then, as {schemas: {include, exclude}, tables: {include, exclude}, known: [name]}.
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
           AND n.nspname <> 'countersign' AND NOT ((lists -> 'known') ? t.name)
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

-- Lists the adoptions whose trigger works, but not under the role `replica`. ENABLE TRIGGER without ALWAYS has that
-- effect, and shows as `tgenabled` O, for "origin".
CREATE OR REPLACE FUNCTION origin_only_adoptions() RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT a.name FROM outbox_adoption a, adoption_triggers(a.name) AS t
      LEFT JOIN pg_trigger ON (tgrelid, tgname) = (t.relation, t.name)
     WHERE a.state = 'ACTIVE' GROUP BY a.name HAVING bool_and(t.enabled) AND bool_or(tgenabled = 'O') ORDER BY 1
$$;

-- Enable the triggers of earlier releases ALWAYS, if this user owns their tables. A table that is read through a view
-- has no key column to pass.
DO $$
BEGIN
    PERFORM install_capture(a.name,
                            key_column => CASE WHEN NOT (a.mapping ? 'view') THEN a.mapping #>> '{key,column}' END)
       FROM outbox_adoption a
      WHERE a.name IN (SELECT origin_only_adoptions())
        AND (SELECT bool_and(pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'USAGE'))
               FROM adoption_triggers(a.name) AS t JOIN pg_class ON oid = t.relation);
END $$;
