-- Keeps an event's failed attempts after its stored record is gone, and the topic, status and number of dead letters.
-- No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- The failed attempts of this outbox's events that are no longer in `inbox_hold`. They are deleted with their event.
CREATE TABLE inbox_failed_attempt (
    position          bigint,
    consumer_id       text COLLATE "C",
    effect_generation bigint,
    failed_at         timestamptz,
    -- The HTTP status, 0 for a worker's error, or null without a response.
    status            integer,
    reason            text NOT NULL,
    -- The start of the response or of the worker's error. Only a development database keeps it.
    excerpt           text,
    PRIMARY KEY (position, consumer_id, effect_generation, failed_at)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The dead-letter topic, and the HTTP status of the last attempt. 0.2.0 records neither.
ALTER TABLE inbox_dead_letter ADD IF NOT EXISTS topic text, ADD IF NOT EXISTS status integer;

-- How many records each subscription has dead-lettered, including those of other producers, and the latest of them.
CREATE TABLE inbox_dead_letter_count (
    consumer_id   text COLLATE "C" PRIMARY KEY,
    records       bigint NOT NULL DEFAULT 1,
    sent_at       timestamptz NOT NULL,
    failure_class text NOT NULL,
    topic         text,
    status        integer
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

INSERT INTO inbox_dead_letter_count (consumer_id, records, sent_at, failure_class)
SELECT DISTINCT ON (consumer_id) consumer_id, count(*) OVER (PARTITION BY consumer_id), sent_at, failure_class
  FROM inbox_dead_letter WHERE consumer_id IN (SELECT consumer_id FROM inbox_subscription)
 ORDER BY consumer_id, sent_at DESC;
