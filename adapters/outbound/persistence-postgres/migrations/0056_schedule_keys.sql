-- Schedule keys: an application's own name for a pending scheduled event.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_scheduled ADD IF NOT EXISTS schedule_key text COLLATE "C";
CREATE UNIQUE INDEX IF NOT EXISTS outbox_scheduled_key ON outbox_scheduled (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL;
