-- Orders batches, topic changes and verifications by a logical clock, because the server's clock can be set back.
SET LOCAL search_path = countersign, pg_temp;

-- A value of this sequence is a tick. An older row takes its time in microseconds as its tick, which is below them all.
CREATE SEQUENCE IF NOT EXISTS logical_clock START 4611686018427387904;
-- Running relays and consumers need it at once. R__6_privileges.sql narrows this to their roles.
GRANT USAGE ON SEQUENCE logical_clock TO PUBLIC;

-- Existing batches keep a null tick, so that the table is not rewritten.
ALTER TABLE outbox_window ADD IF NOT EXISTS tick bigint, ALTER tick SET DEFAULT nextval('logical_clock');

-- `after_position` is the newest event at the first sighting. It places the events that have no batch, as under CDC.
ALTER TABLE outbox_topic ADD IF NOT EXISTS first_seen_tick bigint, ALTER first_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS last_seen_tick bigint, ALTER last_seen_tick SET DEFAULT nextval('logical_clock'),
                         ADD IF NOT EXISTS after_position bigint;
UPDATE outbox_topic SET first_seen_tick = extract(epoch FROM first_seen_at) * 1000000, last_seen_tick = extract(epoch FROM last_seen_at) * 1000000
 WHERE first_seen_tick IS NULL;

ALTER TABLE inbox_subscription ADD IF NOT EXISTS subscribed_tick bigint, ALTER subscribed_tick SET DEFAULT nextval('logical_clock'),
                               ADD IF NOT EXISTS moved_tick bigint;
UPDATE inbox_subscription SET subscribed_tick = extract(epoch FROM subscribed_at) * 1000000, moved_tick = extract(epoch FROM moved_at) * 1000000
 WHERE subscribed_tick IS NULL;

ALTER TABLE outbox_former_store ADD IF NOT EXISTS detached_tick bigint NOT NULL DEFAULT nextval('logical_clock');
ALTER TABLE outbox_discrepancy ADD IF NOT EXISTS found_tick bigint NOT NULL DEFAULT nextval('logical_clock');

-- `worker` is the number of the relay worker whose process has the current run. It is null for a run of the CLI.
ALTER TABLE outbox_verification ADD IF NOT EXISTS requested_tick bigint, ALTER requested_tick SET DEFAULT nextval('logical_clock'),
                                ADD IF NOT EXISTS worker bigint;
ALTER TABLE outbox_verification_expected ADD IF NOT EXISTS sent_tick bigint;

-- The destination's former topics that are still to be searched for the records of lost transactions.
ALTER TABLE outbox_account ADD IF NOT EXISTS former_topics text[] NOT NULL DEFAULT '{}';

-- Its result columns change.
DROP FUNCTION IF EXISTS acknowledgements(bigint[], boolean);

CREATE OR REPLACE VIEW outbox_acknowledgement AS
SELECT sent.position, l.destination, t.topic, t.cluster_id, t.topic_id, l.partition,
       nullif(sent.record_offset, -1) AS record_offset, w.written_at AS acknowledged_at,
       next.incarnation IS NOT NULL AS replaced,
       next.incarnation IS NOT NULL AND ticks.acknowledged > t.last_seen_tick AS ambiguous
  FROM outbox_window w
  JOIN outbox_window opened ON opened.window_id = w.window_id AND opened.phase = 'OPENED'
 CROSS JOIN LATERAL (SELECT coalesce(opened.tick, (extract(epoch FROM opened.written_at) * 1000000)::bigint) AS sent,
                            coalesce(w.tick, (extract(epoch FROM w.written_at) * 1000000)::bigint) AS acknowledged) AS ticks
  JOIN outbox_lane l ON l.lane = w.lane
  JOIN outbox_topic t ON t.destination = l.destination AND (t.incarnation = 1 OR t.first_seen_tick <= ticks.sent)
  LEFT JOIN outbox_topic next ON next.destination = t.destination AND next.incarnation = t.incarnation + 1
 CROSS JOIN LATERAL unnest(numbers(w.positions), numbers(w.offsets)) AS sent (position, record_offset)
 WHERE w.phase = 'SETTLED' AND (next.first_seen_tick > ticks.sent) IS NOT FALSE;
