-- Moves a subscription to its destination's new topic, after it has finished the earlier ones, so that each key's
-- events stay in order.
--
-- Entry points, and their callers:
-- - `previous_topics` and `complete_topic_move`: a process that starts to run the subscription.
-- - `leave_topic`: also a subscription that leaves or takes over a log (R__05_inbox_log_readers.sql).
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `inbox_subscription` has a row for each topic of a subscription, whose `moved_to` is null until it has finished
--   that topic, and then names the next one.
-- - `outbox_topic` has a row for each topic that a destination has used, numbered in order by `incarnation`.
-- - A stored record's `scope` is its key, or `PARTITION/OFFSET` if it has none. A scope's records are delivered in the
--   order of `came`, a serial number.
-- - A replay (`inbox_replay`) reads a range of a topic again.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the topics that a subscription must finish before it reads `topic_name`, so that it follows its destination
-- in order. With `is_read`, it has read the topic, and only its stored records are left to transfer.
--
-- They are the `declared` topics, in the given order, and then the earlier topics of the destinations that now publish
-- to `topic_name`, oldest first. A Rust consumer's name may read several topics with different handlers, so unless
-- `single_topic` is set, it follows only between topics that no other destination uses.
CREATE OR REPLACE FUNCTION previous_topics(consumer text, topic_name text, declared text[], single_topic boolean)
    RETURNS TABLE (topic text, is_read boolean) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH candidate AS (
        -- The topics that the destinations have used, and the declared ones. A declared one has no tick.
        SELECT t.topic, t.first_seen_tick AS first_used_tick, NULL::bigint AS declared_index,
               -- A topic that the consumer has never seen counts if the destination moved there after it subscribed.
               EXISTS (SELECT FROM outbox_topic earlier JOIN inbox_subscription s ON s.topic = earlier.topic
                        WHERE earlier.destination = t.destination AND earlier.incarnation < t.incarnation
                          AND earlier.topic <> t.topic AND s.consumer_id = consumer
                          AND s.subscribed_tick < t.first_seen_tick) AS missed
          FROM outbox_destination d JOIN outbox_topic t USING (destination)
         WHERE d.topic = topic_name
           -- A topic that was last used before `countersign outbox detach` made this copy of a database independent
           -- belongs to the original.
           AND NOT EXISTS (SELECT FROM outbox_former_store f WHERE f.detached_tick > t.last_seen_tick)
           AND (single_topic OR NOT EXISTS (SELECT FROM outbox_destination other
                                             WHERE other.destination <> d.destination
                                               AND other.topic IN (t.topic, topic_name)))
         UNION ALL
        SELECT name, NULL AS first_used_tick, declared_index, false AS missed
          FROM unnest(declared) WITH ORDINALITY AS given (name, declared_index)
    ), previous AS (
        -- One row for each topic that the subscription has read or missed. It is read if the subscription left it after
        -- the destination last began to use it.
        SELECT c.topic, max(c.first_used_tick) AS first_used_tick, min(c.declared_index) AS declared_index,
               s.moved_tick IS NOT NULL AND s.moved_tick >= coalesce(max(c.first_used_tick), 0) AS is_read
          FROM candidate c LEFT JOIN inbox_subscription s ON s.consumer_id = consumer AND s.topic = c.topic
         -- `leave_log` has finished a move from a log.
         WHERE c.topic <> topic_name AND NOT is_log(c.topic) AND (s.topic IS NOT NULL OR c.missed)
         GROUP BY c.topic, s.moved_tick
    )
    SELECT p.topic, p.is_read FROM previous p
     WHERE NOT p.is_read
        OR EXISTS (SELECT FROM inbox_hold h
                    WHERE (h.consumer_id, h.effect_generation, h.topic) = (consumer, 0, p.topic))
     ORDER BY p.declared_index, p.first_used_tick
$$;

-- Records that a subscription has finished `old_topic` and continues with `new_topic`. It creates the subscription's
-- row for the new topic, and leaves the old one. It does nothing if the subscription never read `old_topic`.
CREATE OR REPLACE FUNCTION complete_topic_move(consumer text, old_topic text, new_topic text, group_name text)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    source inbox_subscription;
BEGIN
    SELECT * INTO source FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, old_topic) FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES (consumer, new_topic, group_name)
        ON CONFLICT (consumer_id, topic) DO NOTHING;

    -- The destination has returned to a topic that it used before.
    UPDATE inbox_subscription SET moved_to = NULL, moved_at = NULL, moved_tick = NULL
     WHERE (consumer_id, topic) = (consumer, new_topic) AND moved_at IS NOT NULL
       AND source.moved_to IS DISTINCT FROM new_topic;

    PERFORM leave_topic(consumer, old_topic, new_topic);
END $$;

-- Transfers a subscription's stored records to `new_topic`, and returns their number. Each gets the offset `-came`,
-- which cannot collide with those of the new topic, and its `original_` columns say where it was read.
CREATE OR REPLACE FUNCTION transfer_stored_records(
    consumer text, old_topic text, new_topic text, old_cluster_id text, old_topic_id text
) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    -- A log has only partition 0. For any other topic this is null, which `least` ignores.
    last_part   integer := CASE WHEN is_log(new_topic) THEN 0 END;
    transferred bigint;
BEGIN
    -- A record that was moved before keeps its first origin.
    UPDATE inbox_hold
       SET topic = new_topic, partition = least(partition, last_part), record_offset = -came,
           scope = CASE WHEN record_key IS NULL THEN convert_to(least(partition, last_part) || '/' || -came, 'UTF8')
                        ELSE scope END,
           original_topic = coalesce(original_topic, old_topic),
           original_cluster_id = CASE WHEN original_offset IS NULL THEN old_cluster_id ELSE original_cluster_id END,
           original_topic_id = CASE WHEN original_offset IS NULL THEN old_topic_id ELSE original_topic_id END,
           original_partition = coalesce(original_partition, partition),
           original_offset = coalesce(original_offset, record_offset)
     WHERE (consumer_id, effect_generation, topic) = (consumer, 0, old_topic);
    GET DIAGNOSTICS transferred = ROW_COUNT;
    RETURN transferred;
END $$;

-- Marks `old_topic` as left, transfers the subscription's stored records to `new_topic`, and cancels its replays of the
-- old topic.
CREATE OR REPLACE FUNCTION leave_topic(consumer text, old_topic text, new_topic text)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    source      inbox_subscription;
    transferred bigint;
    cancelled   text[];
BEGIN
    SELECT * INTO source FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, old_topic) FOR NO KEY UPDATE;

    transferred := transfer_stored_records(consumer, old_topic, new_topic, source.cluster_id, source.topic_id);

    WITH ended AS (
        UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the subscription moved to topic ' || new_topic
         WHERE (consumer_id, topic) = (consumer, old_topic) AND state NOT IN ('DONE', 'CANCELLED') RETURNING replay_id
    )
    SELECT coalesce(array_agg(replay_id), '{}') INTO cancelled FROM ended;

    UPDATE inbox_subscription
       SET moved_to = new_topic, moved_at = clock_timestamp(), moved_tick = nextval('logical_clock')
     WHERE (consumer_id, topic) = (consumer, old_topic);

    -- Several members can finish at once, so a call that repeats the move is not audited.
    IF source.moved_to IS DISTINCT FROM new_topic OR transferred > 0 THEN
        PERFORM audit_offset_change('topic_moved', consumer, json_build_object(
            'oldTopic', old_topic, 'topic', new_topic, 'storedRecords', transferred, 'cancelledReplays', cancelled,
            'partitions', (SELECT json_agg(json_build_object('partition', partition, 'nextOffset', next_offset)
                                           ORDER BY partition)
                             FROM inbox_partition WHERE (consumer_id, topic) = (consumer, old_topic))));
    END IF;
END $$;
