-- Makes Citus commit in two phases when a user's transaction writes to Countersign's tables. It does nothing on other
-- servers. Citus does not count the coordinator's plain tables as participants, so triggers add a write to an empty
-- table that it does count. The caller replaces the placeholder in the loop with citus_unguarded.sql.
DO $guard$
DECLARE
    target record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'citus') THEN
        RETURN;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('countersign.citus_guard')) THEN
        -- Without a primary key, a publication FOR ALL TABLES would reject the DELETE.
        CREATE TABLE IF NOT EXISTS countersign.citus_guard (only_row boolean PRIMARY KEY);
        SET LOCAL citus.enable_ddl_propagation = on;
        PERFORM citus_add_local_table_to_metadata('countersign.citus_guard');
        SET LOCAL citus.enable_ddl_propagation = off;
    END IF;
    CREATE OR REPLACE FUNCTION countersign.require_two_phase_commit() RETURNS trigger
        LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET citus.enable_local_execution = on
    AS $$
    BEGIN
        DELETE FROM countersign.citus_guard WHERE only_row;
        RETURN NULL;
    END $$;
    REVOKE ALL ON FUNCTION countersign.require_two_phase_commit FROM PUBLIC;
    FOR target IN
@UNGUARDED@
    LOOP
        EXECUTE format('CREATE OR REPLACE TRIGGER citus_guard BEFORE %s ON countersign.%I '
                       'FOR EACH STATEMENT EXECUTE FUNCTION countersign.require_two_phase_commit()', target.operations, target.name);
        EXECUTE format('ALTER TABLE countersign.%I ENABLE ALWAYS TRIGGER citus_guard', target.name);
    END LOOP;
END $guard$
