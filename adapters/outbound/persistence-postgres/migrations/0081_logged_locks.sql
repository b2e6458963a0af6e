-- Makes `outbox_aggregate_lock` an ordinary table. While it was unlogged, a crash freed the locks of a prepared
-- transaction, and a Debezium connector that publishes our tables by name could not create its publication.
SET LOCAL search_path = countersign, pg_temp;

-- This rewrites the table, which the relay keeps small.
ALTER TABLE outbox_aggregate_lock SET LOGGED;
