-- Finds and removes the subscriptions that no process runs any more, as after a rename.
--
-- Entry points, and their callers:
-- - `is_served` and `unserved_subscriptions`: the status, and the relay's subscription check.
-- - `retire_subscription`: `countersign subscriptions retire`.
-- - `abandoned_events`: that command, and `move_obstacle`.
-- - `move_obstacle`: a starting subscription, and `preflight`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A successor is the subscription that takes over from a retired one.
-- - `inbox_consumption` has a row for each event that a subscription has applied or skipped, to discard duplicates.
--   Its two hashes, `envelope_sha256` and `twin_hash`, tell the event from another with the same id.
-- - `inbox_subscription` has a row for each topic of a subscription. Its `moved_to` is set once the subscription has
--   read that topic to its end, and has continued in the topic that replaces it.
-- - `outbox_log_reader` lists a log's subscriptions.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a process runs a subscription: a member has reported in the last minute. They do so every 2 seconds.
CREATE OR REPLACE FUNCTION is_served(consumer text) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM inbox_partition
                    WHERE consumer_id = consumer AND reported_at > clock_timestamp() - interval '1 minute')
$$;

-- Returns the subscriptions that have no process, but have stored records or unread events in a log. `records` is the
-- sum of both, up to 10,000.
CREATE OR REPLACE FUNCTION unserved_subscriptions() RETURNS TABLE (consumer text, records bigint)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH RECURSIVE storing (name) AS (
        -- A skip scan: one index lookup finds each next subscription that has stored records.
        SELECT min(consumer_id) FROM inbox_hold
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_hold WHERE consumer_id > name) FROM storing WHERE name IS NOT NULL
    )
    -- `OFFSET 0` keeps the subquery apart, so that each count is computed once, and only for an unserved subscription.
    SELECT name, least(waiting, 10000)
      FROM (SELECT name,
                   unread_events(name)
                   + (SELECT count(*) FROM (SELECT FROM inbox_hold WHERE consumer_id = name LIMIT 10000) AS counted)
              FROM (TABLE storing UNION SELECT consumer_id FROM outbox_log_reader) AS known
             WHERE name IS NOT NULL AND NOT is_served(name)
            OFFSET 0) AS unserved (name, waiting)
     WHERE waiting > 0
$$;

-- Counts a log's events, up to 10,000, that a subscription has not finished, and that `successor` will not read either.
-- `successor_start` is the offset at which that one began.
CREATE OR REPLACE FUNCTION abandoned_in_log(consumer text, topic_name text, successor text, successor_start bigint)
    RETURNS bigint LANGUAGE plpgsql STABLE
AS $$
DECLARE
    most      constant integer := 10000;
    abandoned bigint := 0;
    -- The positions of the next events past the subscription's checkpoint, and the last one's offset.
    page      bigint[];
    page_end  bigint := -1;
BEGIN
    -- A subscription can be far ahead of its checkpoint, so a whole page may be finished.
    LOOP
        SELECT array_agg(position), max(record_offset) INTO page, page_end
          FROM (SELECT l.position, l.record_offset
                  FROM outbox_log_reader r JOIN outbox_log l USING (destination) JOIN outbox_event e USING (position)
                 WHERE (r.consumer_id, '@' || r.destination) = (consumer, topic_name)
                   AND l.record_offset >= greatest(r.next_offset, page_end + 1)
                   AND accepts_now(consumer, topic_name, e.contract_id)
                   -- The successor began after the event, or does not accept it. A null successor accepts nothing.
                   AND (l.record_offset < successor_start OR NOT accepts_now(successor, topic_name, e.contract_id))
                 ORDER BY l.record_offset LIMIT most) AS unread;
        EXIT WHEN page IS NULL;

        -- Count those that the subscription has neither finished nor stored.
        abandoned := abandoned + cardinality(ARRAY(
            SELECT unnest(unconsumed_events(consumer, page)) EXCEPT SELECT unnest(stored_events(consumer, page))));
        EXIT WHEN abandoned >= most;
    END LOOP;

    RETURN least(abandoned, most);
END $$;

-- Returns the offset after the last record that a relay has written to a Kafka partition, or null if there is none.
--
-- A destination gets new lanes and a new `binding_revision` whenever its topic or partition count changes.
-- `outbox_window` has a lane's batches, and `numbers` decodes their packed offsets.
CREATE OR REPLACE FUNCTION written_end(topic_name text, partition_number integer) RETURNS bigint LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN (SELECT max(record_offset) + 1
              FROM outbox_destination d JOIN outbox_lane l USING (destination, binding_revision),
                   LATERAL (SELECT offsets FROM outbox_window w WHERE w.lane = l.lane AND w.phase = 'SETTLED'
                             ORDER BY w.last_position DESC LIMIT 1) AS newest,
                   unnest(numbers(newest.offsets)) AS record_offset
             WHERE d.topic = topic_name AND l.partition = partition_number);
END $$;

-- Counts the events of a topic that neither a subscription has read, nor its `successor`, if any, will read. In Kafka,
-- every offset counts as an event.
CREATE OR REPLACE FUNCTION abandoned_events(consumer text, topic_name text, successor text) RETURNS bigint
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- The offsets at which the successor began, with partition N at index N + 1. It is null without a successor in this
    -- topic. A missing element stands for the start of the partition.
    successor_starts bigint[] := (SELECT coalesce(start_offsets, '{}') FROM inbox_subscription
                                   WHERE (consumer_id, topic) = (successor, topic_name));
BEGIN
    IF is_log(topic_name) THEN
        RETURN abandoned_in_log(consumer, topic_name, successor, successor_starts[1]);
    END IF;

    -- In each partition, the abandoned range begins at the subscription's checkpoint. It ends where the successor
    -- began, or else at the partition's end, as the subscription has measured it or a relay has written it.
    RETURN (SELECT coalesce(sum(range_end - range_start), 0)
              FROM (SELECT coalesce(p.next_offset, 0) AS range_start,
                           CASE WHEN successor_starts IS NOT NULL THEN coalesce(successor_starts[p.partition + 1], 0)
                                ELSE greatest(p.end_offset, written_end(topic_name, p.partition)) END AS range_end
                      FROM inbox_partition p
                     WHERE (p.consumer_id, p.topic) = (consumer, topic_name)) AS ranges
             WHERE range_end > range_start);
END $$;

-- Returns whether a subscription's current filter (`inbox_filter`) in a topic accepts a contract, which is an
-- event type. Its former filters have `until_offsets`.
CREATE OR REPLACE FUNCTION accepts_now(consumer text, topic_name text, contract text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM inbox_filter f
                    WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
                      AND filter_accepts(f.contracts, contract))
$$;

-- Returns why a subscription must not start on the topic `wanted`, or null if it may. The reason is always that it has
-- unread events in a topic of another destination, which is a named target of events.
CREATE OR REPLACE FUNCTION move_obstacle(consumer text, wanted text) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT format('subscription %1$s has unread events in %2$s (%3$s), which it would abandon by moving to %4$s. Let '
                  '`serve` deliver them under the former profile, or stop the subscription and run '
                  '`countersign subscriptions retire %1$s --abandon-unread`', consumer, s.topic, unread, wanted)
      FROM inbox_subscription s, abandoned_events(consumer, s.topic, successor => NULL) AS unread
     WHERE s.consumer_id = consumer AND s.topic <> wanted AND s.moved_to IS NULL AND unread > 0
       -- A development database is exempt.
       AND NOT EXISTS (TABLE outbox_development)
       -- A Kafka topic is an obstacle only until the subscription has first started on `wanted`. A log remains one.
       AND (is_log(s.topic)
            OR NOT EXISTS (SELECT FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, wanted)))
       -- It follows its own destination to a new topic by itself.
       AND NOT EXISTS (SELECT FROM outbox_topic t JOIN outbox_destination d USING (destination)
                        WHERE d.topic = wanted AND t.topic = s.topic)
     LIMIT 1
$$;

-- Returns whether a successor is responsible for a stored record: it reads the record's topic, and the record is not
-- one of a replay. It is false if `successor` is null.
CREATE OR REPLACE FUNCTION takes_over(successor text, topic_name text, generation bigint) RETURNS boolean
    LANGUAGE sql STABLE
RETURN generation = 0 AND EXISTS (SELECT FROM inbox_subscription WHERE (consumer_id, topic) = (successor, topic_name));

-- Deletes the stored records that a successor does not take over, or has itself stored or applied. Returns their number.
CREATE OR REPLACE FUNCTION discard_untransferable_records(consumer text, successor text) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    discarded bigint;
BEGIN
    DELETE FROM inbox_hold h
     WHERE consumer_id = consumer
       AND (NOT takes_over(successor, topic, effect_generation)
            -- Other producers' records can have equal values, so the id, key and type are compared too.
            OR (envelope_sha256, coalesce(event_id, ''), coalesce(record_key, ''), coalesce(twin_hash, '')) IN (
                SELECT envelope_sha256, coalesce(event_id, ''), coalesce(record_key, ''), coalesce(twin_hash, '')
                  FROM inbox_hold WHERE consumer_id = successor AND effect_generation = 0)
            -- A different event with the same id is transferred, and the successor then holds it for an operator.
            OR EXISTS (SELECT FROM inbox_consumption c
                        WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id, c.envelope_sha256)
                            = (successor, 0, h.tenant_scope, h.event_id, h.envelope_sha256)
                          AND NOT are_twins(c.twin_hash, h.twin_hash)
                       OFFSET 0));
    GET DIAGNOSTICS discarded = ROW_COUNT;
    RETURN discarded;
END $$;

-- Transfers a subscription's stored records to its successor, topic by topic, and returns their number.
--
-- A record's `scope` is its key, or `PARTITION/OFFSET` if it has none. A scope's records are delivered in the order of
-- `came`, a serial number. Each gets the offset `-came`, which cannot collide with the records that the successor
-- reads, and its `original_` columns say where it was read.
CREATE OR REPLACE FUNCTION transfer_to_successor(consumer text, successor text) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    source      record;
    moved       bigint;
    transferred bigint := 0;
BEGIN
    FOR source IN SELECT taker.topic, retired.cluster_id, retired.topic_id,
                         (taker.topic_id = retired.topic_id) IS TRUE AS is_same_incarnation
                    FROM inbox_subscription taker
                    LEFT JOIN inbox_subscription retired
                           ON (retired.consumer_id, retired.topic) = (consumer, taker.topic)
                   WHERE taker.consumer_id = successor LOOP
        UPDATE inbox_hold
           SET consumer_id = successor, record_offset = -came, row_version = row_version + 1,
               -- A topic that was deleted and created again, and so has another id, may have fewer partitions.
               partition = CASE WHEN source.is_same_incarnation THEN partition ELSE 0 END,
               scope = CASE WHEN record_key IS NOT NULL THEN scope
                            WHEN source.is_same_incarnation THEN convert_to(partition || '/' || -came, 'UTF8')
                            ELSE convert_to('0/' || -came, 'UTF8') END,
               original_cluster_id = coalesce(original_cluster_id, source.cluster_id),
               original_topic_id = coalesce(original_topic_id, source.topic_id),
               original_partition = coalesce(original_partition, partition),
               original_offset = coalesce(original_offset, record_offset),
               -- Forget the failures, which were those of the former receiver, so that the record is delivered again.
               trouble = NULL, reason = NULL, released = false, attempts = 0, retry_at = NULL, failures = '[]'
         WHERE consumer_id = consumer AND topic = source.topic;
        GET DIAGNOSTICS moved = ROW_COUNT;
        transferred := transferred + moved;
    END LOOP;
    RETURN transferred;
END $$;

-- Deletes a subscription and its state, except for `inbox_consumption`.
CREATE OR REPLACE FUNCTION delete_subscription(consumer text) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    -- A handover lists the consumer groups that must finish a destination's old topic before the relay sends to the new
    -- one. Remove the groups that only this subscription uses, or it would wait for ever.
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT name FROM unnest(groups) AS name
                           WHERE name NOT IN (SELECT group_id FROM inbox_subscription GROUP BY group_id
                                              HAVING bool_and(consumer_id = consumer)));

    DELETE FROM inbox_pause WHERE consumer_id = consumer;
    DELETE FROM inbox_incident WHERE consumer_id = consumer;
    DELETE FROM inbox_rejection WHERE consumer_id = consumer;
    DELETE FROM inbox_dead_letter_count WHERE consumer_id = consumer;
    DELETE FROM inbox_delivery_count WHERE consumer_id = consumer;
    DELETE FROM inbox_group_prefix WHERE consumer_id = consumer;
    -- This cascades to its partitions and their checkpoints.
    DELETE FROM inbox_subscription WHERE consumer_id = consumer;
END $$;

-- Removes a subscription. With a `successor`, the stored records that the successor has neither applied nor stored are
-- transferred to it, and keep their place in the order of their key. The other stored records are discarded.
--
-- Returns the details for the caller's audit row: the numbers of `transferred` and `discarded` records, the ids of the
-- `cancelledReplays`, and the number of `unread` events that it abandons, if there are any.
CREATE OR REPLACE FUNCTION retire_subscription(consumer text, successor text) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    transferred bigint;
    discarded   bigint;
    replays     text[];
    unread      bigint := (SELECT sum(abandoned_events(consumer, topic, successor)) FROM inbox_subscription
                            WHERE consumer_id = consumer AND moved_to IS NULL);
BEGIN
    -- Withdraw the events that were offered to its worker processes, and forget those workers.
    DELETE FROM inbox_request WHERE consumer_id = consumer;
    DELETE FROM inbox_handler WHERE consumer_id = consumer;

    -- The stored events that the successor does not take over count as skipped under the old name, so a subscription
    -- that reuses the name does not apply them. The others must stay deliverable to it, in case a rename is reverted.
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash,
                                   skipped)
    SELECT consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash, true FROM inbox_hold
     WHERE consumer_id = consumer AND event_id IS NOT NULL AND NOT takes_over(successor, topic, effect_generation)
        ON CONFLICT DO NOTHING;

    discarded := discard_untransferable_records(consumer, successor);
    transferred := transfer_to_successor(consumer, successor);

    WITH cancelled AS (
        UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the subscription was retired'
         WHERE consumer_id = consumer AND state NOT IN ('DONE', 'CANCELLED') RETURNING replay_id
    )
    SELECT coalesce(array_agg(replay_id ORDER BY replay_id), '{}') INTO replays FROM cancelled;

    PERFORM delete_subscription(consumer);
    RETURN json_strip_nulls(
        json_build_object('transferred', transferred, 'discarded', discarded, 'cancelledReplays', replays,
                          'unread', nullif(unread, 0)));
END $$;
