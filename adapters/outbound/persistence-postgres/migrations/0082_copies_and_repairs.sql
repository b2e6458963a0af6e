-- Keeps a detached copy from its original's topics, recognizes a restore in place, marks the pause for a recreated
-- topic, and records where a log's clock stepped back. No table is rewritten, but the logs are read once.
SET LOCAL search_path = countersign, pg_temp;

-- The topics of the database that this one was detached from. A null `cluster_id` stands for every cluster.
CREATE TABLE outbox_original_topic (
    topic      text COLLATE "C" PRIMARY KEY,
    cluster_id text
) WITH (vacuum_truncate = off);

-- The server's system identifier when the database was last served.
ALTER TABLE outbox_served_instance ADD system_identifier bigint;

-- Whether Countersign has paused the destination, because its topic was recreated.
ALTER TABLE outbox_fence ADD is_automatic boolean NOT NULL DEFAULT false;

-- The entries of a log whose time is before that of their predecessor.
CREATE TABLE outbox_log_step (
    destination   text COLLATE "C",
    record_offset bigint,
    PRIMARY KEY (destination, record_offset)
) WITH (vacuum_truncate = off);

INSERT INTO outbox_log_step (destination, record_offset)
SELECT destination, record_offset
  FROM (SELECT destination, record_offset,
               logged_at < lag(logged_at) OVER (PARTITION BY destination ORDER BY record_offset) AS is_step
          FROM outbox_log) AS entry
 WHERE is_step;
