-- Appends call `mark_unverified` instead, because evaluating this trigger's condition cost each of them 3%. Under another
-- authority the trigger stays, for appends that are still running the previous function.
SET LOCAL search_path = countersign, pg_temp;

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_gate WHERE authority <> 'POLLING_V2') THEN
        DROP TRIGGER IF EXISTS record_unverified ON outbox_event;
    END IF;
END $$;
