-- The logs of destinations whose broker is PostgreSQL. R__03_relay_log.sql has the rules. No table is
-- rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- A destination's last row outlives its event, with a null position, so that no offset is used twice.
CREATE TABLE IF NOT EXISTS outbox_log (
    record_offset bigint NOT NULL,
    position      bigint,
    logged_at     timestamptz NOT NULL,
    destination   text COLLATE "C" NOT NULL,
    PRIMARY KEY (destination, record_offset)
) WITH (vacuum_truncate = off);
CREATE INDEX IF NOT EXISTS outbox_log_position ON outbox_log (position);

-- The process that reads a log for a group, which is a subscription or one of its replays.
CREATE TABLE IF NOT EXISTS inbox_lease (
    group_id    text COLLATE "C" PRIMARY KEY,
    token       bytea NOT NULL,
    lease_until timestamptz NOT NULL
) WITH (fillfactor = 50, vacuum_truncate = off);

-- For each subscription of a log, the number of an erasure's events that it had not received.
ALTER TABLE outbox_erasure ADD IF NOT EXISTS awaited jsonb NOT NULL DEFAULT '{}';

-- Earlier releases of `countersign dev` relayed to a journal file. Those events become the first
-- ones of the logs, and the inbox discards the ones that were delivered.
INSERT INTO outbox_log (record_offset, position, logged_at, destination)
SELECT row_number() OVER (PARTITION BY l.destination ORDER BY w.tick NULLS FIRST, w.written_at, sent.place) - 1,
       e.position, w.written_at, l.destination
  FROM outbox_window w
  JOIN outbox_lane l USING (lane)
 CROSS JOIN unnest(numbers(w.positions)) WITH ORDINALITY AS sent (position, place)
  JOIN outbox_event e USING (position)
 WHERE EXISTS (TABLE outbox_development) AND NOT EXISTS (TABLE outbox_log)
   AND w.phase = 'SETTLED' AND w.producer = 'journal';
