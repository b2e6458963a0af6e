-- The tables through which `serve` passes events to workers. R__05_inbox_workers.sql has the functions.
SET LOCAL search_path = countersign, pg_temp;

-- One attempt to deliver one event. It is claimed at most once, so its token also fences the worker. The topic
-- or `inbox_hold` still has the record, so losing a row loses nothing.
CREATE TABLE inbox_request (
    token             uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    effect_generation bigint NOT NULL,
    offered_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- Before the claim, the end of an offer that `serve` renews. After it, the handler's deadline.
    expires_at        timestamptz NOT NULL DEFAULT clock_timestamp() + interval '2 seconds',
    time_limit        interval NOT NULL,
    is_claimed        boolean NOT NULL DEFAULT false,
    -- Null until the worker reports a failure.
    is_permanent      boolean,
    consumer_id       text COLLATE "C" NOT NULL,
    tenant_scope      text COLLATE "C" NOT NULL,
    event_id          text COLLATE "C" NOT NULL,
    contract_id       text COLLATE "C" NOT NULL,
    envelope_sha256   bytea NOT NULL,
    twin_hash         bytea,
    -- What a webhook request would have, without the signature. `headers` is a JSON object.
    headers           text NOT NULL,
    body              bytea NOT NULL,
    -- The handler's error, which may quote the payload.
    excerpt           text,
    UNIQUE (event_id, tenant_scope, consumer_id, effect_generation)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0,
        autovacuum_vacuum_threshold = 1000);
-- A claim reads only the last two seconds of this index, however many dead rows an old snapshot keeps.
CREATE INDEX inbox_request_offered ON inbox_request (consumer_id, expires_at) WHERE NOT is_claimed;

-- When a worker with a handler for the contract last asked for requests, to within five seconds. The contract '*'
-- stands for all.
CREATE TABLE inbox_handler (
    consumer_id text COLLATE "C",
    contract_id text COLLATE "C",
    seen_at     timestamptz NOT NULL,
    PRIMARY KEY (consumer_id, contract_id)
) WITH (fillfactor = 50, vacuum_truncate = off);

-- The contracts of a subscription that delivers to workers, and since when it has. Both are null for any other.
ALTER TABLE inbox_subscription ADD worker_contracts text[], ADD workers_since timestamptz;
