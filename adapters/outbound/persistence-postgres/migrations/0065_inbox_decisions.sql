-- The records that a subscription has dead-lettered or an operator has skipped, until Kafka's
-- committed offset has passed them. R__5_decisions.sql has the rules.
SET LOCAL search_path = countersign, pg_temp;

-- The hashes and the id tell the record from another one at the same offset.
CREATE TABLE inbox_decision (
    consumer_id     text COLLATE "C",
    topic           text COLLATE "C",
    partition       integer,
    record_offset   bigint,
    envelope_sha256 bytea NOT NULL,
    key_sha256      bytea,
    event_id        text,
    PRIMARY KEY (consumer_id, topic, partition, record_offset)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
