-- Sets up an application's test database, so that its tests can append and receive without the binary.
--
-- Entry points, and their callers:
-- - `prepare_test_database` and `next_test_event`: the test helpers of the client libraries.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A receipt (`inbox_receipt`) records that a consumer has applied an event id.
SET LOCAL search_path = countersign, pg_temp;

-- Fails unless this database is marked for tests, and marks one that has nothing to lose. The mark is a comment,
-- because a receipts-only schema has no table for it.
CREATE OR REPLACE FUNCTION require_test_database(has_events boolean) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    mark    constant text := 'test database';
    marking constant text := format('COMMENT ON TABLE countersign.inbox_receipt IS %L', mark);
BEGIN
    IF obj_description('inbox_receipt'::regclass, 'pg_class') = mark THEN
        RETURN;
    ELSIF has_events OR EXISTS (TABLE inbox_receipt) THEN
        RAISE EXCEPTION 'database % has events or receipts, and is not marked as a test database, so nothing was '
                        'deleted; check the URL. If it is for tests only, mark it with: %', current_database(), marking
            USING ERRCODE = 'CS001';
    END IF;

    EXECUTE marking;
END $$;

-- Deletes all events and receipts, and publishes the contracts that are missing, with default destinations. `files`
-- maps the file names of a contracts directory to their text. Only the schema's owner may call it. Returns the number
-- of contracts that it published.
CREATE OR REPLACE FUNCTION prepare_test_database(files json) RETURNS integer
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    file      record;
    settings  jsonb;
    published integer := 0;
BEGIN
    -- A relay leaves rows for its workers and for the batches that it has sent.
    IF EXISTS (TABLE outbox_worker) OR EXISTS (TABLE outbox_window) THEN
        RAISE EXCEPTION 'a relay has run on this database, so it is not treated as a test database; '
                        'use one for tests only'
            USING ERRCODE = 'CS001';
    END IF;
    PERFORM require_test_database(EXISTS (TABLE outbox_event) OR EXISTS (TABLE outbox_scheduled));

    DELETE FROM outbox_event;
    DELETE FROM outbox_waiting;
    DELETE FROM outbox_aggregate_lock;
    DELETE FROM outbox_scheduled;
    DELETE FROM outbox_contract_use;
    DELETE FROM inbox_receipt;
    DELETE FROM inbox_receipt_horizon;

    -- Each file CONTRACT.vVERSION.schema.json has its settings in CONTRACT.vVERSION.toml. U+FEFF is a byte order mark.
    FOR file IN
        -- The pattern's groups are the name without its extension (1), the contract (2) and the version (3).
        SELECT name[1] || '.toml' AS toml, name[2] AS contract, name[3]::integer AS version,
               ltrim(value, E'\uFEFF') AS schema
          FROM json_each_text(files), regexp_match(key, E'^((.+)\\.v([0-9]+))\\.schema\\.json$') AS name
         WHERE name IS NOT NULL
           AND NOT EXISTS (SELECT FROM outbox_contract
                            WHERE contract_id = name[2] AND payload_version = name[3]::integer)
         ORDER BY contract, version
    LOOP
        -- A contract's TOML file is flat, and these settings are strings, so it suffices to match `name = "value"` at
        -- the start of each line.
        SELECT jsonb_object_agg(pair[1], pair[2]) INTO settings
          FROM regexp_matches(ltrim(files ->> file.toml, E'\uFEFF'),
                              E'^\\s*([\\w-]+)\\s*=\\s*["'']([^"'']*)', 'gn') AS pair;
        IF (settings ?& '{destination,aggregate}') IS NOT TRUE THEN
            RAISE EXCEPTION '% is missing, or does not set destination and aggregate', file.toml
                USING ERRCODE = 'CS001';
        END IF;

        IF NOT EXISTS (SELECT FROM outbox_destination WHERE destination = settings ->> 'destination') THEN
            PERFORM publish_binding(
                destination => settings ->> 'destination', topic => settings ->> 'destination', partitions => 1,
                maximum_payload_bytes => 1000000, tenants => 'optional', format => NULL, key => NULL,
                options => '{"normalizesRequestIds": true}');
        END IF;

        PERFORM publish_contract(
            file.contract, file.version,
            destination => settings ->> 'destination',
            aggregate_type => settings ->> 'aggregate',
            ordered => (settings ->> 'ordering') IS DISTINCT FROM 'none',
            requeue_horizon => '7 days', sensitivity => 'internal', schema => file.schema);
        PERFORM require_sequence(file.contract, file.version,
                                 required => (settings ->> 'sequence') IS NOT DISTINCT FROM 'required');
        PERFORM set_aggregate_lock(file.contract, file.version,
                                   enabled => (settings ->> 'aggregate-lock') IS DISTINCT FROM 'off');
        published := published + 1;
    END LOOP;
    RETURN published;
END $$;

-- Returns the oldest event of these contracts, or with '*' of any, for which a consumer has no receipt, as a worker
-- would get it. When none is left, it moves scheduled events into the outbox in their order: the due ones, or with
-- `scheduled` all. Returns no row at the end.
CREATE OR REPLACE FUNCTION next_test_event(consumer text, contracts text[], scheduled boolean)
    RETURNS TABLE (headers text, body bytea) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    next_id text;
BEGIN
    IF obj_description('inbox_receipt'::regclass, 'pg_class') IS DISTINCT FROM 'test database' THEN
        RAISE EXCEPTION 'database % is not marked as a test database, so no handler was run; check the URL, and '
                        'prepare the database with the test helper of your library first', current_database()
            USING ERRCODE = 'CS001';
    END IF;

    LOOP
        RETURN QUERY
        SELECT json_strip_nulls(json_build_object('webhook-id', e.event_id, 'countersign-attempt', '1',
                                                  'traceparent', e.traceparent, 'tracestate', e.tracestate))::text,
               e.envelope_bytes
          FROM outbox_event e
         WHERE filter_accepts(contracts, e.contract_id)
           AND NOT EXISTS (SELECT FROM inbox_receipt r WHERE (r.consumer_id, r.event_id) = (consumer, e.event_id))
         ORDER BY e.position LIMIT 1;
        EXIT WHEN FOUND;

        SELECT event_id INTO next_id FROM outbox_scheduled
         WHERE isfinite(attempt_at) AND (scheduled OR due_at <= clock_timestamp())
         ORDER BY due_at, number LIMIT 1 FOR UPDATE;
        EXIT WHEN NOT FOUND;
        PERFORM move_scheduled(ARRAY[next_id]);
    END LOOP;
END $$;
