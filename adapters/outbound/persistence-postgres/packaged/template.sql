-- The statement that the Python and Java packages run. They replace the placeholder with the name and the text of each
-- file in `migrations/` and `src/migrate/`. It writes the same history as `countersign migrate`, applies only what is
-- missing, and restores the caller's settings, because the migration tool continues in the same transaction.
DO $countersign$
DECLARE
    files jsonb := jsonb_object(ARRAY[@FILES@]::text[]);
    caller_settings jsonb := (
        SELECT jsonb_object_agg(setting, current_setting(setting, true))
          FROM unnest(ARRAY['role', 'search_path', 'client_min_messages', 'lock_timeout', 'statement_timeout',
                            'idle_in_transaction_session_timeout', 'transaction_timeout', 'citus.enable_ddl_propagation',
                            'standard_conforming_strings']) AS setting);
    definitions text := (
        SELECT string_agg(value, '' ORDER BY key COLLATE "C") FROM jsonb_each_text(files) WHERE starts_with(key, 'R__'));
    step    record;
    applied bytea;
    catalog text;
    missing_grantee text;
BEGIN
    IF current_setting('server_version_num')::integer < 160000 OR current_setting('server_encoding') <> 'UTF8' THEN
        RAISE EXCEPTION 'Countersign needs PostgreSQL 16 or later and a database with ENCODING UTF8';
    END IF;
    IF to_regclass('countersign.outbox_delivery_attempt_observation') IS NOT NULL THEN
        RAISE EXCEPTION 'schema countersign holds a layout 1 outbox; run `countersign migrate` for the next step';
    END IF;
    EXECUTE substr(files ->> 'begin', strpos(files ->> 'begin', E'\nSET LOCAL'));
    EXECUTE files ->> 'old_relays';
    -- As in `src/migrate/roles.rs`: a grant to a role that could not be created goes to the schema's owner.
    SELECT coalesce('(?<=TO|,)[[:space:]]+countersign_(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')
      INTO missing_grantee FROM unnest(ARRAY['business', 'relay', 'consumer', 'operator', 'reader']) AS name
     WHERE to_regrole('countersign_' || name) IS NULL;

    FOR step IN SELECT key AS name, value AS sql, left(key, 4)::bigint AS version, sha384(convert_to(value, 'UTF8')) AS checksum
                  FROM jsonb_each_text(files) WHERE key ~ '^[0-9]{4}_' ORDER BY version
    LOOP
        SELECT checksum INTO applied FROM countersign.migration WHERE version = step.version;
        IF NOT FOUND THEN
            IF strpos(step.sql, 'CREATE ROLE') > 0 THEN
                step.sql := replace(step.sql, 'OR unique_violation THEN', 'OR unique_violation OR insufficient_privilege THEN');
            END IF;
            -- The schema exists, and this statement would demand CREATE on the database.
            step.sql := replace(step.sql, 'CREATE SCHEMA IF NOT EXISTS countersign;', '');
            -- A receipts-only schema has these objects already.
            IF step.version = 2 THEN
                step.sql := replace(step.sql, 'CREATE FUNCTION refuse', 'CREATE OR REPLACE FUNCTION refuse');
            ELSIF step.version = 21 THEN
                step.sql := regexp_replace(step.sql, '(?<=ADD COLUMN|CREATE TABLE|CREATE INDEX) ', ' IF NOT EXISTS ', 'g');
            END IF;
            EXECUTE regexp_replace(step.sql, missing_grantee, ' CURRENT_USER', 'g');
            INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
            VALUES (step.version, substr(step.name, 6), true, step.checksum, 0);
        ELSIF applied <> step.checksum THEN
            RAISE EXCEPTION 'migration % was applied with different content; use the build that created this schema', step.name;
        END IF;
    END LOOP;

    -- A later release keeps its own functions and privileges.
    IF NOT EXISTS (SELECT FROM countersign.migration WHERE version > step.version) THEN
        EXECUTE replace(files ->> 'citus_guard', '@UNGUARDED@', files ->> 'citus_unguarded');
        EXECUTE regexp_replace(definitions, missing_grantee, ' CURRENT_USER', 'g');
        EXECUTE files ->> 'catalog_digest' INTO STRICT catalog;
        INSERT INTO countersign.installation (source_digest, catalog_digest)
        VALUES (encode(sha256(convert_to(definitions, 'UTF8')), 'hex'), catalog)
            ON CONFLICT (only_row) DO UPDATE SET source_digest = excluded.source_digest, catalog_digest = excluded.catalog_digest;
    END IF;
    EXECUTE files ->> 'seed';
    PERFORM set_config(key, value, true) FROM jsonb_each_text(caller_settings) WHERE value IS NOT NULL;
EXCEPTION WHEN duplicate_table OR duplicate_function OR duplicate_object OR duplicate_column THEN
    RAISE EXCEPTION 'schema countersign does not match its migration history: %', SQLERRM USING ERRCODE = SQLSTATE,
        HINT = 'After a restore without data, run `countersign migrate`. If tables were dropped, restore the database.';
END $countersign$
