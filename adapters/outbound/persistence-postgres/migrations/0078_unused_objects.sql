-- Drops what only 0.1.9 or older uses. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_worker DROP IF EXISTS knows_formats;

DROP FUNCTION IF EXISTS mark_served;
DROP FUNCTION IF EXISTS pause_copied_subscriptions;
