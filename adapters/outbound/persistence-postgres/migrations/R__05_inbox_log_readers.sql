-- Protects the subscriptions of a log when their destination changes its broker, and when the database is copied or
-- loses commits.
--
-- Entry points, and their callers:
-- - `broker_obstacle` and `leave_log`: `publish_binding`, which binds a destination to a topic.
-- - `take_over_subscription`: a starting subscription.
-- - `record_lost_events`: a subscription, whenever it starts to read again.
-- - `unread_events`: also the status.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A log is the topic of a destination whose broker is PostgreSQL; see R__03_relay_log.sql. Its name is `@` and the
--   destination's. `outbox_log` has the position of the event at each offset, or null if the event was deleted.
-- - `inbox_subscription` has a row for each topic of a subscription, in which `moved_to` is set once it has left that
--   topic.
-- - A reader (`outbox_log_reader`) is a subscription that has not left a log. `next_offset` is its first unread offset.
SET LOCAL search_path = countersign, pg_temp;

-- Returns why a destination cannot change from its settings `bound` to `wanted`, or null if it can. It checks only the
-- rules for logs.
CREATE OR REPLACE FUNCTION broker_obstacle(bound outbox_destination, wanted outbox_destination) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    reader text;
BEGIN
    -- POLLING_V2 is the authority under which the relay publishes.
    IF is_log(wanted.topic) AND (SELECT authority FROM outbox_gate) <> 'POLLING_V2' THEN
        RETURN 'only the relay can publish to PostgreSQL, and another system publishes this outbox; '
               'run `countersign cutover plan --to polling` first';
    END IF;

    -- The kind of broker stays the same.
    IF is_log(bound.topic) = is_log(wanted.topic) THEN
        RETURN NULL;
    END IF;

    -- From a broker to a log. Revision 1 is the destination's first binding, so anything that it ever sent counts.
    IF is_log(wanted.topic) THEN
        RETURN CASE WHEN has_batches(bound.destination, revision => 1) AND NOT EXISTS (TABLE outbox_development)
                    THEN format('it has sent events to %s, whose consumers cannot follow it to PostgreSQL; '
                                'use a new destination', bound.topic) END;
    END IF;

    -- From a log to a broker: every reader must be able to follow. Only a JetStream topic has a slash in its name.
    FOR reader IN SELECT consumer_id FROM outbox_log_reader WHERE destination = bound.destination ORDER BY 1 LOOP
        IF wanted.topic LIKE '%/%' THEN
            RETURN format('subscription %s cannot read a JetStream stream; '
                          'retire it with `countersign subscriptions retire %1$s`', reader);
        ELSIF unread_events(reader) > 0 THEN
            RETURN format('subscription %s has unread events; let `serve` deliver them under the former profile, '
                          'or retire it with `countersign subscriptions retire %1$s --abandon-unread`', reader);
        -- A stored record blocks only the later records that have its key.
        ELSIF bound.key_source <> wanted.key_source AND EXISTS (SELECT FROM inbox_hold WHERE consumer_id = reader) THEN
            RETURN format('the record key cannot change while subscription %s has held or retrying records; '
                          'retry or skip them first', reader);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns the number of events in a subscription's log that it has not read. It stops counting at 10,000.
CREATE OR REPLACE FUNCTION unread_events(consumer text) RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT count(*) FROM outbox_log_reader r CROSS JOIN LATERAL (
        SELECT FROM outbox_log l
         WHERE l.destination = r.destination AND l.record_offset >= r.next_offset AND l.position IS NOT NULL
         ORDER BY l.record_offset LIMIT 10000) AS unread
     WHERE r.consumer_id = consumer
$$;

-- Moves a log's readers, with their stored records, to the topic that the destination `name` now has. It does nothing
-- if that is still the log. Their consumer group is the empty string until they first run there.
CREATE OR REPLACE FUNCTION leave_log(name text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    PERFORM complete_topic_move(r.consumer_id, old_topic => '@' || name, new_topic => d.topic, group_name => '')
       FROM outbox_log_reader r JOIN outbox_destination d USING (destination)
      WHERE d.destination = name AND NOT is_log(d.topic);
END $$;

-- Gives a subscription that starts on the topic `wanted` the records that it has stored from a log.
-- In a development database, one that starts on a log also gets those from Kafka, so that a user can
-- change between `dev` and `serve`. It refuses a subscription that would leave unread events behind.
--
-- Unlike `complete_topic_move`, it creates no subscription row, so the subscription's `start` setting still applies.
CREATE OR REPLACE FUNCTION take_over_subscription(consumer text, wanted text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    takes_any_topic boolean := is_log(wanted) AND EXISTS (TABLE outbox_development);
    obstacle        text := move_obstacle(consumer, wanted);
    former          text;
BEGIN
    IF obstacle IS NOT NULL THEN
        RAISE EXCEPTION '%', obstacle USING ERRCODE = 'CS001';
    END IF;

    -- The subscription may be returning to a topic that it had left.
    UPDATE inbox_subscription SET moved_to = NULL, moved_at = NULL, moved_tick = NULL
     WHERE (consumer_id, topic) = (consumer, wanted) AND moved_to IS NOT NULL AND (is_log(topic) OR is_log(moved_to));

    FOR former IN
        SELECT topic FROM inbox_subscription WHERE consumer_id = consumer AND moved_to IS NULL
         UNION
        -- Up to version 0.1.8, `dev` stored records without a subscription row.
        SELECT topic FROM inbox_hold WHERE (consumer_id, effect_generation) = (consumer, 0) AND takes_any_topic
    LOOP
        IF former <> wanted AND (is_log(former) OR takes_any_topic) THEN
            PERFORM leave_topic(consumer, former, wanted);
        END IF;
    END LOOP;
END $$;

-- Takes the events that a subscription's receiver has recently accepted from the log `name`, and finds those that a
-- failover or a restore has lost. It records each as an UNEXPLAINED discrepancy, which is how operators see a record
-- that no stored event accounts for. Returns how many are new, and audits them. The arrays have one element for each
-- event, and `logged_millis` has Unix milliseconds.
CREATE OR REPLACE FUNCTION record_lost_events(consumer text, name text, ids text[], tenants text[], offsets bigint[],
                                              logged_millis bigint[])
    RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    lost bigint;
BEGIN
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset)
    -- A lost event has no position (0), and is the destination's problem, not one subscription's ('').
    SELECT 0, name, '', 'UNEXPLAINED', e.id, '@' || name, 0, e.record_offset
      FROM unnest(ids, tenants, offsets, logged_millis) AS e (id, tenant, record_offset, millis)
     -- An application's tests empty a development database on purpose.
     WHERE NOT EXISTS (TABLE outbox_development)
       -- Retention deletes events too, but only those from before `expired_before`.
       AND e.millis >= (SELECT extract(epoch FROM expired_before) * 1000 FROM outbox_reconciliation)
       -- The database no longer knows the event.
       AND NOT explains_record(e.id, fingerprint => NULL)
       -- Its inbox row is gone too, which retention would have left. `OFFSET 0` forces an index lookup for each event.
       AND NOT EXISTS (SELECT FROM inbox_consumption c
                        WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                            = (consumer COLLATE "C", 0, e.tenant COLLATE "C", e.id COLLATE "C") OFFSET 0)
        ON CONFLICT DO NOTHING;
    GET DIAGNOSTICS lost = ROW_COUNT;

    IF lost > 0 THEN
        INSERT INTO outbox_audit (operator, act, subject, reason, details)
        VALUES ('system:reconciliation', 'lose_delivered_events', name,
                'the database has lost events that were delivered, as in a failover or a restore',
                json_build_object('subscription', consumer, 'events', lost));
    END IF;
    RETURN lost;
END $$;
