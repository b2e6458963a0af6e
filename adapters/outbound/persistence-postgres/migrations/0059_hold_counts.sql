-- Lets idle consumers notice changes to their stored records without reading them. One index scans `inbox_hold`.
SET LOCAL search_path = countersign, pg_temp;

-- The sums over a partition's rows are its number of stored records and a version. See `R__5_heartbeat.sql`.
CREATE TABLE inbox_hold_count (
    consumer_id       text COLLATE "C",
    effect_generation bigint,
    topic             text COLLATE "C",
    partition         integer,
    shard             uuid DEFAULT gen_random_uuid(),
    records           bigint NOT NULL,
    changes           bigint NOT NULL DEFAULT 1,
    PRIMARY KEY (consumer_id, effect_generation, topic, partition, shard)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

CREATE INDEX inbox_hold_due ON inbox_hold (retry_at) WHERE retry_at IS NOT NULL;
