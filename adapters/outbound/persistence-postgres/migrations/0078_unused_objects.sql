-- Drops what only 0.1.9 or older uses. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_worker DROP IF EXISTS knows_formats;

DROP FUNCTION IF EXISTS mark_served;
DROP FUNCTION IF EXISTS pause_copied_subscriptions;

-- A new database does not have these privileges.
DO $$
DECLARE
    unused record;
BEGIN
    FOR unused IN
        SELECT * FROM (VALUES ('claim_groups', 'countersign_operator'), ('envelope_tenant', 'countersign_operator'),
                              ('envelope_tenant', 'countersign_reader')) AS privilege (routine, grantee)
         WHERE to_regproc(routine) IS NOT NULL AND to_regrole(grantee) IS NOT NULL
    LOOP
        EXECUTE format('REVOKE EXECUTE ON FUNCTION %I FROM %I', unused.routine, unused.grantee);
    END LOOP;
END $$;
