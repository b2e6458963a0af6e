-- An event's earlier failures, for its timeline. The trigger `remember_failure` writes them, and `event_failures` reads them.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE outbox_delivery ADD IF NOT EXISTS failures jsonb;
