-- Finds and removes the subscriptions that no process runs any more, as after a rename.
--
-- Entry points, and their callers:
-- - `is_served` and `unserved_subscriptions`: the status, and the relay's subscription check.
-- - `retire_subscription`: `countersign subscriptions retire`.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- The rule: whether a process serves a subscription. Members report every 2 seconds.
CREATE OR REPLACE FUNCTION is_served(consumer text) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM inbox_partition
                    WHERE consumer_id = consumer AND reported_at > clock_timestamp() - interval '1 minute')
$$;

-- The subscriptions that have no process, but have stored records or unread events in a log. It probes the index once
-- per subscription, and counts up to 10,000 records of each.
CREATE OR REPLACE FUNCTION unserved_subscriptions() RETURNS TABLE (consumer text, records bigint)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH RECURSIVE storing (name) AS (
        SELECT min(consumer_id) FROM inbox_hold
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_hold WHERE consumer_id > name) FROM storing WHERE name IS NOT NULL
    )
    SELECT name, least(waiting, 10000) FROM (
        SELECT name, unread_events(name) + (
            SELECT count(*) FROM (SELECT FROM inbox_hold WHERE consumer_id = name LIMIT 10000) AS counted)
          FROM (TABLE storing UNION SELECT consumer_id FROM outbox_log_reader) AS known
         WHERE name IS NOT NULL AND NOT is_served(name) OFFSET 0) AS unserved (name, waiting)
     WHERE waiting > 0
$$;

-- Removes a subscription and returns the audit details. Its stored records count as skipped. With a `successor`, those
-- that it has neither applied nor stored become its own, ahead of its later records of the same key. Their offsets are
-- negative, as after a topic's recreation, so that they cannot collide with records that the successor reads.
CREATE OR REPLACE FUNCTION retire_subscription(consumer text, successor text) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    source      record;
    moved       bigint;
    transferred bigint := 0;
    discarded   bigint;
    replays     text[];
    unread      bigint := unread_events(consumer);
BEGIN
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash FROM inbox_hold
     WHERE consumer_id = consumer AND event_id IS NOT NULL
        ON CONFLICT DO NOTHING;

    DELETE FROM inbox_hold h
     WHERE consumer_id = consumer
       AND (effect_generation > 0 OR topic NOT IN (SELECT topic FROM inbox_subscription WHERE consumer_id = successor)
            -- Other producers' records can have equal values.
            OR (envelope_sha256, coalesce(event_id, ''), coalesce(record_key, '')) IN (
                SELECT envelope_sha256, coalesce(event_id, ''), coalesce(record_key, '') FROM inbox_hold
                 WHERE consumer_id = successor AND effect_generation = 0)
            OR EXISTS (SELECT FROM inbox_consumption c
                        WHERE (c.consumer_id, c.effect_generation, c.tenant_scope,
                               c.event_id) = (successor, 0, h.tenant_scope, h.event_id)
                       OFFSET 0));
    GET DIAGNOSTICS discarded = ROW_COUNT;

    FOR source IN SELECT a.topic, b.cluster_id, b.topic_id,
                         -- Another incarnation of the topic may have fewer partitions, so its records go to the first.
                         ((a.topic_id = b.topic_id) IS TRUE)::integer AS same
                    FROM inbox_subscription a
                    LEFT JOIN inbox_subscription b ON (b.consumer_id, b.topic) = (consumer, a.topic)
                   WHERE a.consumer_id = successor LOOP
        UPDATE inbox_hold
           SET consumer_id = successor, partition = partition * source.same, record_offset = -came,
               row_version = row_version + 1,
               scope = CASE WHEN record_key IS NULL THEN convert_to(partition * source.same || '/' || -came, 'UTF8')
                            ELSE scope END,
               original_cluster_id = coalesce(original_cluster_id, source.cluster_id),
               original_topic_id = coalesce(original_topic_id, source.topic_id),
               original_partition = coalesce(original_partition, partition),
               original_offset = coalesce(original_offset, record_offset),
               -- The failures were those of the former receiver.
               trouble = NULL, reason = NULL, released = false, attempts = 0, retry_at = NULL, failures = '[]'
         WHERE consumer_id = consumer AND topic = source.topic;
        GET DIAGNOSTICS moved = ROW_COUNT;
        transferred := transferred + moved;
    END LOOP;

    WITH cancelled AS (
        UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the subscription was retired'
         WHERE consumer_id = consumer AND state NOT IN ('DONE', 'CANCELLED') RETURNING replay_id
    )
    SELECT coalesce(array_agg(replay_id ORDER BY replay_id), '{}') INTO replays FROM cancelled;

    -- A handover would wait for its group for ever.
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT name FROM unnest(groups) AS name
                           WHERE name NOT IN (SELECT group_id FROM inbox_subscription GROUP BY group_id
                                              HAVING bool_and(consumer_id = consumer)));

    DELETE FROM inbox_pause WHERE consumer_id = consumer;
    DELETE FROM inbox_incident WHERE consumer_id = consumer;
    DELETE FROM inbox_delivery_count WHERE consumer_id = consumer;
    DELETE FROM inbox_group_prefix WHERE consumer_id = consumer;
    DELETE FROM inbox_subscription WHERE consumer_id = consumer;
    RETURN json_strip_nulls(
        json_build_object('transferred', transferred, 'discarded', discarded, 'cancelledReplays', replays,
                          'unread', nullif(unread, 0)));
END $$;
