-- Stores each relay process's findings, so that `countersign status` can read them from any machine.
SET LOCAL search_path = countersign, pg_temp;

-- `token` is that of the process's row in `outbox_worker`, whose lease shows that the process is alive. `ages` has the
-- age in seconds of each finding at `reported_at`. `blocked` means that a finding stops the relay.
CREATE TABLE outbox_process (
    token       bytea    NOT NULL PRIMARY KEY,
    name        text     NOT NULL,
    version     text     NOT NULL,
    blocked     boolean  NOT NULL,
    findings    jsonb    NOT NULL,
    ages        bigint[] NOT NULL,
    reported_at timestamptz NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
