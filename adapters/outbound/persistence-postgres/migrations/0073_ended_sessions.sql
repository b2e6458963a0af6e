-- Lets every replica reject a token with which an operator has signed out of the console. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- `digest` is a hash of the token. A row is deleted once the token has expired.
CREATE TABLE IF NOT EXISTS operator_ended_session (
    digest     bytea NOT NULL PRIMARY KEY,
    expires_at timestamptz NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
