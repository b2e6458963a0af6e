-- Drops what only 0.1.8 or older uses. No table is rewritten.
--
-- The functions of 0.1.9 stay installed until the `R__` files replace them, in a later transaction. They write
-- `outbox_worker.knows_formats`, so only a later release can drop that column.
SET LOCAL search_path = countersign, pg_temp;

DROP TRIGGER IF EXISTS refuse_outdated_worker ON outbox_worker;
DROP VIEW IF EXISTS inbox_missed_event;
ALTER TABLE outbox_development DROP IF EXISTS offset_base;

-- The roles are optional.
DO $$
BEGIN
    IF to_regrole('countersign_operator') IS NOT NULL THEN
        REVOKE SELECT (knows_formats) ON outbox_worker FROM countersign_operator;
    END IF;
END $$;

DROP FUNCTION IF EXISTS has_pending_command;
DROP FUNCTION IF EXISTS pin_id_rule;
DROP FUNCTION IF EXISTS record_unexplained;
DROP FUNCTION IF EXISTS refuse_outdated_worker;
DROP FUNCTION IF EXISTS relay_events;
DROP FUNCTION IF EXISTS settle_command;
DROP FUNCTION IF EXISTS tidy;
