-- What a subscription needs to know in order to tell a lost record from one that it was never meant to read.
SET LOCAL search_path = countersign, pg_temp;

-- Topics that did not exist when a subscription with `start = "latest"` first ran.
CREATE TABLE IF NOT EXISTS inbox_awaited_topic (
    consumer_id text COLLATE "C",
    topic       text COLLATE "C",
    PRIMARY KEY (consumer_id, topic)
) WITH (vacuum_truncate = off);

-- `id_rule_used` is null if an earlier release may have used the rule. `initial_partitions` is the partition count when
-- the subscription first read this incarnation of the topic.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS id_rule_used boolean, ADD IF NOT EXISTS initial_partitions integer,
                               ADD IF NOT EXISTS filtered bigint NOT NULL DEFAULT 0;

-- The highest checkpoint from which the partition has moved back.
ALTER TABLE inbox_partition ADD IF NOT EXISTS rewound_from bigint;
