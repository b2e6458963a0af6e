-- Keeps an event's failed attempts and dead letters at each consumer, for its timeline. A stored record, which is a row
-- of `inbox_hold`, has its own attempts until it is applied, skipped or dead-lettered. Those of this outbox's events
-- then move to `inbox_failed_attempt`, from which an erasure and `sweep_history_index` delete them with their event.
--
-- Entry points, and their callers:
-- - `past_failures`: the operator API.
-- - `past_attempts`: the console of `countersign dev`, as the schema's owner.
-- - `record_dead_letter`: a consumer.
-- - `keep_failed_attempts`: a trigger on `inbox_hold`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An attempt, in JSON, has its time (`at`), `status`, `reason` and `excerpt`. The status is that of HTTP, 0 for a
--   worker's error, or null without a response. The excerpt is the start of the response or error.
SET LOCAL search_path = countersign, pg_temp;

-- Saves a JSON array of attempts, if their event is in this outbox. An excerpt can quote the payload, so only a
-- development database keeps it.
CREATE OR REPLACE FUNCTION save_attempts(consumer text, generation bigint, event text, attempts jsonb) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO inbox_failed_attempt (position, consumer_id, effect_generation, failed_at, status, reason, excerpt)
    SELECT e.position, consumer, generation, attempt.at, attempt.status, attempt.reason,
           CASE WHEN EXISTS (TABLE outbox_development) THEN attempt.excerpt END
      FROM outbox_event e,
           jsonb_to_recordset(attempts) AS attempt (at timestamptz, status integer, reason text, excerpt text)
     WHERE e.event_id = event COLLATE "C" AND attempt.at IS NOT NULL AND attempt.reason IS NOT NULL
        ON CONFLICT DO NOTHING
$$;

-- Saves the attempts of a stored record that is deleted. It is a trigger so that it covers every way in which a record
-- ends. A consumer that applies batches logs no attempts, so the failure for which it held the record counts as one.
CREATE OR REPLACE FUNCTION keep_failed_attempts() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    hold jsonb := jsonb_build_array(jsonb_build_object('at', old.stored_at, 'reason', old.reason));
BEGIN
    PERFORM save_attempts(old.consumer_id, old.effect_generation, old.event_id,
                          coalesce(nullif(old.failures, '[]'), hold));
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER keep_failed_attempts AFTER DELETE ON inbox_hold FOR EACH ROW
    WHEN (old.failures <> '[]' OR old.trouble IS NOT NULL AND NOT old.held_by_operator)
    EXECUTE FUNCTION keep_failed_attempts();

-- The signature of 0.2.0, which would make calls ambiguous.
DROP FUNCTION IF EXISTS record_dead_letter(text, bigint, text, text);

-- Records that a consumer moved a record to its dead-letter topic, with the `class`, `reason` and status of its last
-- failure. Only an event of this outbox gets a row of its own. Every dead letter is counted, and is an incident in the
-- subscription's status.
CREATE OR REPLACE FUNCTION record_dead_letter(
    consumer text, generation bigint, event text, class text,
    reason text DEFAULT NULL, last_status integer DEFAULT NULL, topic_name text DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    moment      timestamptz := clock_timestamp();
    http_status integer := nullif(last_status, 0);
BEGIN
    PERFORM save_attempts(consumer, generation, event,
                          jsonb_build_array(jsonb_build_object('at', moment, 'status', last_status, 'reason', reason)));

    INSERT INTO inbox_dead_letter (position, consumer_id, effect_generation, sent_at, failure_class, topic, status)
    SELECT position, consumer, generation, moment, class, topic_name, http_status
      FROM outbox_event WHERE event_id = event
        ON CONFLICT (position, consumer_id, effect_generation)
        DO UPDATE SET sent_at = moment, failure_class = class, topic = topic_name, status = http_status;

    INSERT INTO inbox_dead_letter_count AS counted (consumer_id, sent_at, failure_class, topic, status)
    VALUES (consumer, moment, class, topic_name, http_status)
        ON CONFLICT (consumer_id)
        DO UPDATE SET records = counted.records + 1, sent_at = moment, failure_class = class,
                      topic = coalesce(topic_name, counted.topic), status = http_status;

    PERFORM note_incident(consumer, 'DEAD_LETTER', concat_ws(', HTTP ', class, http_status));
END $$;

-- Returns a JSON array of an event's saved attempts at one consumer, oldest first, with their excerpts.
CREATE OR REPLACE FUNCTION past_attempts(event_position bigint, consumer text, generation bigint) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'at', to_char(failed_at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
               'status', status, 'reason', reason, 'excerpt', excerpt) ORDER BY failed_at), '[]')
      FROM inbox_failed_attempt
     WHERE (position, consumer_id, effect_generation) = (event_position, consumer, generation)
$$;

-- Returns what an operator may see without an audit row: those `attempts` without their excerpts, and the event's
-- latest `dead_letter` at that consumer, even if a replay has applied it since.
CREATE OR REPLACE FUNCTION past_failures(event_position bigint, consumer text, generation bigint) RETURNS jsonb
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT jsonb_build_object(
        'attempts', ARRAY(SELECT jsonb_array_elements(past_attempts(event_position, consumer, generation)) - 'excerpt'),
        'dead_letter', (SELECT jsonb_build_object('sent_micros', (extract(epoch FROM sent_at) * 1000000)::bigint,
                                                  'failure_class', failure_class, 'topic', topic, 'status', status)
                          FROM inbox_dead_letter
                         WHERE (position, consumer_id, effect_generation) = (event_position, consumer, generation)))
$$;
