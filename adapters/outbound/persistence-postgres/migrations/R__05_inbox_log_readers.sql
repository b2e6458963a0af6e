-- What happens to the subscriptions of a log when their destination changes its broker, when the database is copied,
-- and when events are erased.
--
-- Entry points, and their callers:
-- - `broker_obstacle` and `leave_log`: `publish_binding`.
-- - `take_over_subscription`: a starting subscription. `pause_copied_subscriptions`: a starting `serve`.
-- - `awaited_events` and `awaited_notes`: an erasure.
--
-- Terms:
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A log is the topic of a destination whose broker is PostgreSQL, and its readers are its subscriptions; see
--   R__03_relay_log.sql.
SET LOCAL search_path = countersign, pg_temp;

-- Why a destination cannot change from `bound` to `wanted`, if either is a log; otherwise null. The
-- rules are in SQL so that earlier releases obey them too.
CREATE OR REPLACE FUNCTION broker_obstacle(bound outbox_destination, wanted outbox_destination) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    reader text;
BEGIN
    IF is_log(wanted.topic) AND (SELECT authority FROM outbox_gate) <> 'POLLING_V2' THEN
        RETURN 'only the relay can publish to PostgreSQL, and another system publishes this outbox; '
               'run `countersign cutover plan --to polling` first';
    ELSIF is_log(bound.topic) = is_log(wanted.topic) THEN
        RETURN NULL;
    ELSIF is_log(wanted.topic) THEN
        RETURN CASE WHEN has_batches(bound.destination, 1) AND NOT EXISTS (TABLE outbox_development)
                    THEN format('it has sent events to %s, whose consumers cannot follow it to PostgreSQL; '
                                'use a new destination', bound.topic) END;
    END IF;

    FOR reader IN SELECT consumer_id FROM outbox_log_reader WHERE destination = bound.destination ORDER BY 1 LOOP
        IF wanted.topic LIKE '%/%' THEN
            RETURN format('subscription %s cannot read a JetStream stream; '
                          'retire it with `countersign subscriptions retire`', reader);
        ELSIF unread_events(reader) > 0 THEN
            RETURN format('subscription %s has unread events; let `serve` deliver them under the former profile, '
                          'or retire it with `countersign subscriptions retire`', reader);
        -- A stored record blocks only the later records that have its key.
        ELSIF bound.key_source <> wanted.key_source AND EXISTS (SELECT FROM inbox_hold WHERE consumer_id = reader) THEN
            RETURN format('the record key cannot change while subscription %s has held or retrying records; '
                          'retry or skip them first', reader);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- The number of events in a subscription's log that it has not read, up to 10,000.
CREATE OR REPLACE FUNCTION unread_events(consumer text) RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT count(*) FROM outbox_log_reader r CROSS JOIN LATERAL (
        SELECT FROM outbox_log l
         WHERE l.destination = r.destination AND l.record_offset >= r.next_offset AND l.position IS NOT NULL
         ORDER BY l.record_offset LIMIT 10000) AS unread
     WHERE r.consumer_id = consumer
$$;

-- Moves a log's readers, with their stored records, to the topic that their destination now has.
-- Their group is empty until they first run there.
CREATE OR REPLACE FUNCTION leave_log(name text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    PERFORM complete_topic_move(r.consumer_id, '@' || name, d.topic, '')
       FROM outbox_log_reader r JOIN outbox_destination d USING (destination)
      WHERE d.destination = name AND NOT is_log(d.topic);
END $$;

-- Gives a subscription that starts on the topic `wanted` the records that it has stored from a log.
-- In a development database, one that starts on a log also gets those from Kafka, so that a user can
-- change between `dev` and `serve`.
--
-- Unlike `complete_topic_move`, it creates no subscription row, so `start` still applies.
CREATE OR REPLACE FUNCTION take_over_subscription(consumer text, wanted text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    takes_any_topic boolean := is_log(wanted) AND EXISTS (TABLE outbox_development);
    former          text;
BEGIN
    UPDATE inbox_subscription SET moved_to = NULL, moved_at = NULL, moved_tick = NULL
     WHERE (consumer_id, topic) = (consumer, wanted) AND moved_to IS NOT NULL AND (is_log(topic) OR is_log(moved_to));

    FOR former IN
        SELECT topic FROM inbox_subscription WHERE consumer_id = consumer AND moved_to IS NULL
         UNION
        -- `dev` stored records without a subscription row up to 0.1.8.
        SELECT topic FROM inbox_hold WHERE (consumer_id, effect_generation) = (consumer, 0) AND takes_any_topic
    LOOP
        IF former <> wanted AND (is_log(former) OR takes_any_topic) THEN
            PERFORM leave_topic(consumer, former, wanted);
        END IF;
    END LOOP;
END $$;

-- Pauses the subscriptions of all destinations whose broker is PostgreSQL, and the `configured` ones,
-- which may not have run yet. Audits each pause, and returns the names.
CREATE OR REPLACE FUNCTION pause_log_readers(configured text[], cause text) RETURNS SETOF text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    name    text;
    details json;
BEGIN
    FOR name IN
        SELECT r.consumer_id FROM outbox_log_reader r JOIN outbox_destination d USING (destination)
         WHERE is_log(d.topic)
         UNION SELECT unnest(configured) COLLATE "C" ORDER BY 1
    LOOP
        details := set_subscription_pause(name, true);
        CONTINUE WHEN details IS NULL;

        INSERT INTO outbox_audit (operator, act, subject, reason, details)
        VALUES ('local:' || session_user, 'pause_subscription', name, cause, details);
        RETURN NEXT name;
    END LOOP;
END $$;

-- `pause_log_readers`, if this database is a restored dump or a copy of a template on which `serve`
-- has not run. A physical copy looks like a restart, and is not detected.
CREATE OR REPLACE FUNCTION pause_copied_subscriptions(configured text[]) RETURNS SETOF text
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT pause_log_readers(configured, 'the database is a restored dump or a copy')
      FROM outbox_served_instance WHERE substring(instance FROM '/(.*)') <> database_objects()
$$;

-- Those of the events that a log's reader accepts and has not received: they are pending, unread or
-- stored. The outbox has their only copy.
CREATE OR REPLACE FUNCTION awaited_events(positions bigint[]) RETURNS TABLE (consumer text, event_position bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    reader outbox_log_reader;
    owed   bigint[];
BEGIN
    FOR reader IN TABLE outbox_log_reader LOOP
        owed := unconsumed_events(reader.consumer_id, ARRAY(
            SELECT e.position FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
             WHERE e.position = ANY (positions) AND c.destination = reader.destination
               AND EXISTS (SELECT FROM inbox_filter f
                            WHERE (f.consumer_id, f.topic) = (reader.consumer_id, '@' || reader.destination)
                              AND f.until_offsets IS NULL AND filter_accepts(f.contracts, e.contract_id))));

        RETURN QUERY
        SELECT reader.consumer_id COLLATE "default", awaited.position FROM (
            SELECT u.position FROM unresolved_events(owed) AS u WHERE u.pending
             UNION
            SELECT l.position FROM outbox_log l WHERE l.position = ANY (owed) AND l.record_offset >= reader.next_offset
             UNION
            SELECT unnest(stored_events(reader.consumer_id, owed))) AS awaited;
    END LOOP;
END $$;

-- An erasure's note for each subscription in `awaited`, which has their numbers of lost events.
CREATE OR REPLACE FUNCTION awaited_notes(awaited jsonb) RETURNS text[] LANGUAGE sql STABLE
AS $$
    SELECT ARRAY(
        SELECT format('Subscription %s loses events that it has not received: %s. The outbox has their only copy, '
                      'also of an event that tells the receiver to delete its data.', key, value)
          FROM jsonb_each_text(awaited) ORDER BY key)
$$;
