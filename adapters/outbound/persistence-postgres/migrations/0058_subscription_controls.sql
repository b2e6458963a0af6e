-- Lets operators see, pause and repair a failing subscription. No table is rewritten; one index scans `inbox_hold`.
SET LOCAL search_path = countersign, pg_temp;

-- A subscription's latest pause. It is in force while `resumed_at` is null.
CREATE TABLE inbox_pause (
    consumer_id text COLLATE "C" PRIMARY KEY,
    paused_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    resumed_at  timestamptz
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The problems that a subscription's members have reported, and that do not stall it. See `note_incident`.
CREATE TABLE inbox_incident (
    consumer_id text COLLATE "C",
    code        text COLLATE "C",
    detail      text NOT NULL,
    occurrences bigint NOT NULL DEFAULT 1,
    noted_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, code)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The `group-prefix` with which a subscription last ran. One that has never had a prefix has no row.
CREATE TABLE inbox_group_prefix (
    consumer_id text COLLATE "C" PRIMARY KEY,
    prefix      text
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Null for the skips of earlier releases.
ALTER TABLE inbox_consumption ADD skipped boolean;

ALTER TABLE inbox_hold ADD held_by_operator boolean NOT NULL DEFAULT false;
CREATE INDEX inbox_hold_retrying ON inbox_hold (stored_at) WHERE retry_at IS NOT NULL;

-- The result of `republish_reordering`.
ALTER TABLE outbox_republish ADD out_of_order jsonb NOT NULL DEFAULT '{}';
