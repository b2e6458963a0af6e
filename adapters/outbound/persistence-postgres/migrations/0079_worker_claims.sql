-- Lets `serve` notice a dead worker before its handler's time limit. `inbox_request` gets no column, because a running
-- handler keeps that table from being altered.
SET LOCAL search_path = countersign, pg_temp;

-- The state of a claimed request that changes while its handler runs. Under REPEATABLE READ, an update of the request
-- itself would make the handler's transaction fail.
CREATE TABLE inbox_claim (
    token       uuid PRIMARY KEY,
    -- When `serve` last looked for the handler's transaction.
    checked_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- When the claim lapses without another sign of life. Null if it lasts until the handler's deadline.
    alive_until timestamptz,
    -- How often the event has been offered again after a serialization failure or a deadlock.
    conflicts   smallint NOT NULL DEFAULT 0,
    -- The contracts that its worker handles.
    contracts   text[]
) WITH (fillfactor = 50, vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- The clean-up has deleted the requests that expired before this time, and does not read their index entries again.
CREATE TABLE inbox_request_sweep (
    only_row    boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    swept_until timestamptz NOT NULL
);
CREATE INDEX inbox_request_expiry ON inbox_request (expires_at);

-- A worker that finds a contract's row locked adds another, so that it never waits for a frozen one.
ALTER TABLE inbox_handler
    ADD id uuid NOT NULL DEFAULT gen_random_uuid(),
    DROP CONSTRAINT inbox_handler_pkey,
    ADD PRIMARY KEY (consumer_id, contract_id, id);
