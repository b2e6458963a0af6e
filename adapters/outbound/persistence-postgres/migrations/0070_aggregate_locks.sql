-- Lets `append` serialize an aggregate's writers. R__01_append_locks.sql has the rules. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- Only the row locks matter, which end with their transactions, so the rows need not survive a crash.
CREATE UNLOGGED TABLE IF NOT EXISTS outbox_aggregate_lock (
    id bigint PRIMARY KEY
) WITH (vacuum_truncate = off);

-- False for an unordered contract, and for one whose lock is turned off.
ALTER TABLE outbox_route ADD IF NOT EXISTS locks_aggregates boolean NOT NULL DEFAULT true;
UPDATE outbox_route r SET locks_aggregates = false FROM outbox_contract c
 WHERE (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version) AND NOT c.ordered;
