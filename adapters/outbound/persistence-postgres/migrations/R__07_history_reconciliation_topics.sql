-- Records the incarnations of each destination's topic, and keeps each key in order when a topic is recreated before a
-- subscription has read it. An incarnation (`outbox_topic`) is one lifetime of a topic.
--
-- The destination is paused, so that its later events wait until an operator has resent the lost ones. But a producer
-- follows a recreated topic before anything can notice, so some later events may be there already. The subscription
-- therefore also gets its unread events as stored records, behind which the later records of their keys wait.
--
-- Entry points, and their callers:
-- - `record_topic`: the relay, every five seconds.
-- - `record_recreated_topic`: a subscription, before it reads the new incarnation.
-- - `end_automatic_pause`: the reconciliation job, if the new incarnation lacks no event.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a subscription's oldest events that were sent, and that it has yet to read. `is_partial` says that there may
-- be more. They are among those that reconciliation has in transit, or has not reached.
CREATE OR REPLACE FUNCTION unread_positions(name text, consumer text, OUT unread bigint[], OUT is_partial boolean)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    account    outbox_account := (SELECT a FROM outbox_account a
                                   WHERE (a.destination, a.consumer_id) = (name, consumer));
    candidates bigint[];
BEGIN
    candidates := ARRAY(
        SELECT unnest(account.in_transit)
         UNION
        (SELECT e.position FROM outbox_event e
          WHERE e.position >= coalesce(account.checked_below, 0)
            AND e.contract_id IN (SELECT contract_id FROM outbox_contract WHERE destination = name)
          ORDER BY e.position LIMIT in_transit_limit())
         ORDER BY 1 LIMIT in_transit_limit());
    is_partial := cardinality(candidates) = in_transit_limit();

    candidates := unconsumed_events(consumer, candidates);
    candidates := positions_except(candidates, stored_events(consumer, candidates));
    unread := ARRAY(SELECT p.position FROM consumer_progress(name, consumer, candidates, thorough => false) AS p
                     GROUP BY p.position HAVING bool_or(p.expected) AND NOT bool_and(p.passed) ORDER BY 1);
END $$;

-- Returns whether any of the `unread` events may have gone to the incarnation `replaced`, and not to its successor.
-- It has not if each partition's first one got the offset 0 after the last sighting, and follows an earlier batch.
CREATE OR REPLACE FUNCTION may_be_lost(unread bigint[], replaced outbox_topic) RETURNS boolean
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (
        SELECT FROM (SELECT DISTINCT ON (partition) * FROM acknowledgements(unread, thorough => false)
                      ORDER BY partition, position) AS first
         WHERE (first.record_offset = 0 AND first.acknowledged_tick > replaced.last_seen_tick
                AND (SELECT b.acknowledged_tick FROM outbox_acknowledged_batch b
                      WHERE b.lane = (SELECT lane FROM outbox_event_lane WHERE position = first.position)
                        AND b.last_position < first.position
                      ORDER BY b.last_position DESC LIMIT 1)
                    > (SELECT coalesce(max(t.last_seen_tick), 0) FROM outbox_topic t
                        WHERE t.destination = replaced.destination AND t.incarnation < replaced.incarnation))
               IS NOT TRUE)
$$;

-- Gives a subscription the first 64 MiB of its `unread` events as stored records, in their order. A record in another
-- format than the envelope cannot be made here, so this stops at the first such event.
CREATE OR REPLACE FUNCTION store_unread_events(consumer text, unread bigint[], replaced outbox_topic) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH event AS MATERIALIZED (
        SELECT e.position, ack.partition, ack.record_offset, ack.acknowledged_at,
               sum(octet_length(e.envelope_bytes)) OVER earlier <= 64 * 1024 * 1024
               AND bool_and(coalesce(split_part(e.wire_format, '@', 1), 'envelope') = 'envelope') OVER earlier AS fits
          FROM (SELECT DISTINCT ON (position) * FROM acknowledgements(unread, thorough => false)) AS ack
          JOIN outbox_event e USING (position)
        WINDOW earlier AS (ORDER BY e.position)
    ), numbered AS MATERIALIZED (
        SELECT *, nextval(pg_get_serial_sequence('inbox_hold', 'came')) AS came
          FROM (SELECT * FROM event WHERE fits ORDER BY position) AS ordered
    )
    -- As after `rekey_holds.sql`, each gets the offset `-came`, and its `original_` columns say where it was.
    INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, came, scope, record_key,
                            record_value, envelope_sha256, tenant_scope, event_id, contract_id, payload_version,
                            traceparent, tracestate, record_time,
                            original_cluster_id, original_topic_id, original_partition, original_offset)
    OVERRIDING SYSTEM VALUE
    SELECT consumer, 0, replaced.topic, n.partition, -n.came, n.came, key, key,
           e.envelope_bytes, e.envelope_sha256, coalesce(nullif(envelope_tenant(e.envelope_bytes), ''), 'system'),
           e.event_id, e.contract_id, e.payload_version,
           e.traceparent, e.tracestate, extract(epoch FROM n.acknowledged_at) * 1000,
           replaced.cluster_id, replaced.topic_id, n.partition, n.record_offset
      FROM numbered n JOIN outbox_event e USING (position),
           convert_to(CASE WHEN e.key_hash IS NULL THEN e.partition_key_text
                           ELSE head(e.envelope_bytes)::json #>> '{aggregate,id}' END, 'UTF8') AS key
$$;

-- Stores the unread events of the subscriptions that may have lost some with the incarnation `replaced`, and returns
-- their names. If the statement times out, it stores nothing and returns every subscription of the topic.
CREATE OR REPLACE FUNCTION catch_up_subscriptions(replaced outbox_topic) RETURNS text[]
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    -- A subscription with an id rule reads the topic as another producer's, and does not know these events' ids.
    consumers text[] := ARRAY(SELECT consumer_id FROM inbox_subscription
                               WHERE topic = replaced.topic AND moved_to IS NULL AND id_rule IS NULL ORDER BY 1);
    consumer  text;
    backlog   record;
    lagging   text[] := '{}';
BEGIN
    FOREACH consumer IN ARRAY consumers LOOP
        backlog := unread_positions(replaced.destination, consumer);
        IF backlog.is_partial OR may_be_lost(backlog.unread, replaced) THEN
            PERFORM store_unread_events(consumer, backlog.unread, replaced);
            lagging := lagging || consumer;
        END IF;
    END LOOP;
    RETURN lagging;
EXCEPTION WHEN query_canceled THEN
    RETURN consumers;
END $$;

-- Pauses a destination whose topic, the incarnation `replaced`, was recreated before its subscriptions had read it.
CREATE OR REPLACE FUNCTION keep_order_after_recreation(replaced outbox_topic) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    lagging text[] := catch_up_subscriptions(replaced);
BEGIN
    IF lagging = '{}' THEN
        RETURN;
    END IF;

    -- The new revision stops a relay from sending the events that it has fetched already.
    PERFORM FROM outbox_lane WHERE destination = replaced.destination ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1 WHERE destination = replaced.destination;
    INSERT INTO outbox_fence (kind, name, is_automatic) VALUES ('DESTINATION', replaced.destination, true)
        ON CONFLICT DO NOTHING;
    IF FOUND THEN
        INSERT INTO outbox_audit (operator, act, subject, reason, details)
        VALUES ('system:reconciliation', 'raise_fence', replaced.destination,
                'the topic was recreated before its subscriptions had read it',
                json_build_object('topic', replaced.topic, 'oldTopicId', replaced.topic_id, 'subscriptions', lagging));
    END IF;
END $$;

-- Ends the pause of `keep_order_after_recreation`, but not one of an operator. Nor does it end one during which events
-- were resent, because the operator who is restoring the topic decides when that is complete.
CREATE OR REPLACE FUNCTION end_automatic_pause(destination_name text) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH ended AS (
        DELETE FROM outbox_fence f
         WHERE (kind, name) = ('DESTINATION', destination_name) AND is_automatic
           AND NOT EXISTS (SELECT FROM outbox_delivery d
                            WHERE d.destination = f.name
                              AND d.resent_at > (SELECT max(first_seen_at) FROM outbox_topic
                                                  WHERE destination = f.name))
        RETURNING name
    )
    INSERT INTO outbox_audit (operator, act, subject, reason, details)
    SELECT 'system:reconciliation', 'lift_fence', name, 'the recreated topic lacks no event', '{}' FROM ended
$$;

-- Records that a destination uses the topic with this `id` in `cluster`: it extends the latest incarnation, or starts
-- the next. It ignores an id that was replaced already, which a broker with stale metadata can report, a cluster that
-- the destination is not served on, and a topic of this copy's original.
CREATE OR REPLACE FUNCTION record_topic(name text, topic_name text, cluster text, id text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    latest        outbox_topic := (SELECT t FROM outbox_topic t WHERE t.destination = name
                                    ORDER BY t.incarnation DESC LIMIT 1);
    is_same_place boolean := is_incarnation(latest, topic_name, cluster, topic_id => NULL) IS TRUE;
BEGIN
    IF is_original_topic(topic_name, cluster) THEN
        RETURN;
    ELSIF is_incarnation(latest, topic_name, cluster, id) THEN
        UPDATE outbox_topic
           SET last_seen_at = DEFAULT, last_seen_tick = DEFAULT, cluster_id = coalesce(cluster_id, cluster),
               topic_id = coalesce(topic_id, id)
         WHERE (destination, incarnation) = (name, latest.incarnation);
        RETURN;
    ELSIF NOT is_active_cluster(name, cluster)
       OR is_same_place AND EXISTS (SELECT FROM outbox_topic WHERE destination = name AND topic_id = id) THEN
        RETURN;
    END IF;

    INSERT INTO outbox_topic (destination, incarnation, topic, cluster_id, topic_id, after_position)
    VALUES (name, coalesce(latest.incarnation, 0) + 1, topic_name, cluster, id,
            (SELECT coalesce(max(position), 0) FROM outbox_event))
        ON CONFLICT DO NOTHING;
    IF FOUND AND is_same_place THEN
        PERFORM keep_order_after_recreation(latest);
    END IF;
END $$;

-- Records the new `id` of a topic for each destination that was last seen to use it.
CREATE OR REPLACE FUNCTION record_recreated_topic(topic_name text, cluster text, id text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT record_topic(destination, topic_name, cluster, id)
      FROM (SELECT DISTINCT ON (destination) * FROM outbox_topic ORDER BY destination, incarnation DESC) AS latest
     WHERE topic = topic_name AND (cluster_id = cluster) IS NOT FALSE
$$;
