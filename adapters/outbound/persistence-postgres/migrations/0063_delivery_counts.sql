-- The last hour of each subscription's deliveries, for the console's charts.
SET LOCAL search_path = countersign, pg_temp;

-- A member numbers its own minutes, so a repeated write replaces its row and the member's clock does not matter.
CREATE TABLE inbox_delivery_count (
    consumer_id text COLLATE "C",
    member      bigint,
    minute      bigint,
    started_at  timestamptz NOT NULL,
    applied     bigint NOT NULL,
    failed      bigint NOT NULL,
    PRIMARY KEY (consumer_id, member, minute)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX inbox_delivery_count_by_age ON inbox_delivery_count (started_at);
