-- Sets up the transaction of one migration step. Nothing here outlives the transaction, so a pooler may be in between.
SET LOCAL search_path = countersign, pg_temp;
SET LOCAL client_min_messages = warning;
-- Released migrations have backslashes in plain strings.
SET LOCAL standard_conforming_strings = on;
SET LOCAL statement_timeout = 0;
SET LOCAL idle_in_transaction_session_timeout = '60s';
SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout';

-- Concurrent runs take turns. The key is "cntrsign" in ASCII.
SET LOCAL lock_timeout = '15min';
SELECT pg_advisory_xact_lock(x'636e74727369676e'::bigint);
-- Appends queue behind a lock request, so give up soon and retry. Autovacuum yields after one second.
SET LOCAL lock_timeout = '2s';

DO $$
DECLARE
    name text;
BEGIN
    IF EXISTS (SELECT FROM pg_extension WHERE extname = 'citus') THEN
        name := CASE WHEN current_setting('citus.use_citus_managed_tables', true) = 'on' THEN 'use_citus_managed_tables'
                     WHEN current_setting('citus.enable_schema_based_sharding', true) = 'on' AND to_regnamespace('countersign') IS NULL
                     THEN 'enable_schema_based_sharding' END;
        IF name IS NOT NULL THEN
            RAISE EXCEPTION 'citus.% is on, but Countersign needs plain tables on the coordinator; run ALTER ROLE % SET citus.% = off, and migrate again',
                name, quote_ident(session_user), name;
        ELSIF EXISTS (SELECT FROM pg_dist_schema WHERE schemaid = to_regnamespace('countersign')) THEN
            RAISE EXCEPTION 'schema countersign uses Citus''s schema-based sharding; run SELECT citus_schema_undistribute(''countersign''), and migrate again';
        ELSIF (SELECT groupid FROM pg_dist_local_group) <> 0 THEN
            RAISE EXCEPTION 'this server is a Citus worker; connect to the coordinator';
        ELSIF (SELECT min(groupid) FROM pg_dist_node) > 0 THEN
            RAISE EXCEPTION 'Citus''s metadata lacks the coordinator; run SELECT citus_set_coordinator_host(HOST, PORT), and migrate again';
        END IF;
        -- The workers get neither the functions nor their grants.
        SET LOCAL citus.enable_ddl_propagation = off;
    END IF;

    -- Roles belong to the server: a dump does not contain them, and a run in another database may be creating them.
    -- Without CREATEROLE, the missing ones are left out and the schema's owner does their work.
    FOREACH name IN ARRAY ARRAY['business', 'relay', 'consumer', 'operator', 'reader', 'session', 'executor'] LOOP
        BEGIN
            IF to_regrole('countersign_' || name) IS NULL THEN
                EXECUTE format('CREATE ROLE countersign_%s NOLOGIN', name);
            END IF;
        EXCEPTION WHEN duplicate_object OR unique_violation OR insufficient_privilege THEN
            NULL;
        END;
    END LOOP;

    IF to_regnamespace('countersign') IS NULL THEN
        CREATE SCHEMA countersign;
    END IF;
    -- SECURITY DEFINER functions need all objects to have one owner, whichever administrator runs this.
    PERFORM set_config('role', pg_get_userbyid(relowner), true)
       FROM (SELECT relowner FROM pg_class
              WHERE relnamespace = to_regnamespace('countersign') AND relname IN ('outbox_event', 'inbox_receipt')
              ORDER BY relname DESC LIMIT 1) AS installed
      WHERE pg_has_role(relowner, 'SET');

    -- The layout of sqlx's migrator, which earlier releases read this table with.
    IF to_regclass('countersign.migration') IS NULL THEN
        CREATE TABLE countersign.migration (
            version        bigint PRIMARY KEY,
            description    text NOT NULL,
            installed_on   timestamptz NOT NULL DEFAULT now(),
            success        boolean NOT NULL,
            checksum       bytea NOT NULL,
            execution_time bigint NOT NULL
        );
    END IF;
    -- A receipts-only schema has this row, which stops the releases that cannot extend it.
    IF EXISTS (SELECT FROM countersign.migration WHERE version = 1
                  AND checksum IN ('receipts 1', 'receipts 2', 'receipts 3', 'receipts 4', 'receipts 5')) THEN
        DELETE FROM countersign.migration WHERE version = 1;
    END IF;
END $$
