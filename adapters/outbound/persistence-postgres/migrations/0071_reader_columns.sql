-- Takes the commands' inputs, outputs and states from the role that cannot read payloads. R__12_privileges.sql grants
-- it the other columns. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- The roles are optional.
DO $$
BEGIN
    IF to_regrole('countersign_reader') IS NOT NULL THEN
        REVOKE SELECT ON command_session, command_update FROM countersign_reader;
    END IF;
END $$;
