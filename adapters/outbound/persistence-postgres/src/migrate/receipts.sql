-- The last part of the PL/pgSQL block that `migrate --only receipts` runs (see receipts.rs). That installs no outbox,
-- but only the tables and functions with which an application deduplicates the events that it receives.

-- As in migration 80. Even with IF NOT EXISTS, every run would wait for the handlers' transactions.
IF NOT EXISTS (SELECT FROM pg_attribute WHERE (attrelid, attname) = ('inbox_receipt'::regclass, 'retention')) THEN
    ALTER TABLE inbox_receipt ADD retention interval NOT NULL DEFAULT '60 days';
END IF;

-- The client libraries' test helpers call this as the schema's owner. Without an outbox, there is nothing to publish.
CREATE OR REPLACE FUNCTION prepare_test_database(files json) RETURNS integer LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT require_test_database(false);
    DELETE FROM inbox_receipt;
    DELETE FROM inbox_receipt_horizon;
    SELECT 0
$$;

REVOKE ALL ON ALL FUNCTIONS IN SCHEMA countersign FROM PUBLIC;
REVOKE ALL ON ALL TABLES IN SCHEMA countersign FROM PUBLIC;
-- On a server without the role, the application connects as the schema's owner.
IF to_regrole('countersign_consumer') IS NOT NULL THEN
    GRANT USAGE ON SCHEMA countersign TO countersign_consumer;
    GRANT SELECT, INSERT, DELETE ON inbox_receipt TO countersign_consumer;
    GRANT SELECT, INSERT, UPDATE ON inbox_receipt_horizon TO countersign_consumer;
    GRANT EXECUTE ON FUNCTION receive, receive_in_transaction, purge_receipts, try_receive, fail_commit, refuse
       TO countersign_consumer;
END IF;

-- This is not the checksum of migration 1, so a release that does not know the row refuses before it changes anything.
INSERT INTO migration (version, description, success, checksum, execution_time) VALUES (1, 'receipts only', true, 'receipts 5', 0);
