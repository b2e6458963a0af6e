-- Makes `outbox_aggregate_lock` an ordinary table.
SET LOCAL search_path = countersign, pg_temp;
