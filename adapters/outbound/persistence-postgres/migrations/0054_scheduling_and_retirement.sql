-- Events that enter the outbox later, and contract versions that accept no more appends.
SET LOCAL search_path = countersign, pg_temp;

-- `number` is drawn from `outbox_position`, and is the envelope's sequence. `attempt_at` is when the runner next reads the
-- row: `due_at`, later if it had to wait, or null in a detached copy.
CREATE TABLE outbox_scheduled (
    number          bigint      NOT NULL,
    due_at          timestamptz NOT NULL,
    attempt_at      timestamptz,
    payload_version integer     NOT NULL,
    event_id        text COLLATE "C" PRIMARY KEY,
    contract_id     text COLLATE "C" NOT NULL,
    destination     text COLLATE "C" NOT NULL,
    tenant_scope    text COLLATE "C" NOT NULL,
    aggregate_type  text        NOT NULL,
    aggregate_id    text COLLATE "C" NOT NULL,
    traceparent     text,
    tracestate      text,
    schema_sha256   text,
    envelope_bytes  bytea       NOT NULL,
    envelope_sha256 bytea       NOT NULL,
    created_by      text        NOT NULL DEFAULT session_user,
    failure         text
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX outbox_scheduled_attempt ON outbox_scheduled (attempt_at, due_at, number);
CREATE INDEX outbox_scheduled_due ON outbox_scheduled (due_at, number);
CREATE INDEX outbox_scheduled_aggregate ON outbox_scheduled (aggregate_id, tenant_scope, aggregate_type, destination, due_at, number);

ALTER TABLE outbox_route ADD retired_reason text;
