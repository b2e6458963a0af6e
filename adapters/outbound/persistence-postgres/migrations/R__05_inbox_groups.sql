-- Chooses and changes a subscription's consumer group.
--
-- A default group is named when its subscription first runs. The name is the database's name in the URL, followed by an
-- `ending`: the subscription's name and, for a webhook, the store id. The subscription then keeps that group whatever
-- the URL says. Only a restored dump or a template copy under another name, a detach and a change of `group-prefix`
-- give it another one.
--
-- Entry points, and their callers:
-- - `default_group`, `enter_default_group` and `change_group_prefix`: a starting member.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A group is a Kafka consumer group. `group-prefix` is a setting that changes the names of subscriptions' groups.
-- - The store id identifies an outbox. A detach makes a copy of a database independent by giving it a new one, which
--   `own_group` then appends to every group name.
-- - `inbox_subscription` has a row for each topic of a subscription. `moved_to` is set for those that it has left.
-- - `inbox_group` says which database last joined a group: `joined_objects` is its `database_objects()`, and
--   `joined_name` its name in the URL, which is set only for a default group.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the OIDs of this database and of one of its tables, which follow the start time in `database_instance()`. A
-- rename, a restart and a failover keep them. A restored dump and a template copy do not.
CREATE OR REPLACE FUNCTION database_objects() RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$ SELECT substring(database_instance() FROM '/(.*)') $$;

-- Returns the group in which a subscription last ran, if that is named like a default one and the subscription had no
-- prefix; otherwise null. It prefers a topic that the subscription has not left, and then `topic_name`.
CREATE OR REPLACE FUNCTION stored_default_group(consumer text, topic_name text, ending text) RETURNS text
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT s.group_id FROM inbox_subscription s
     WHERE s.consumer_id = consumer
       AND right(s.group_id, length(own_group(ending))) = own_group(ending)
       AND NOT EXISTS (SELECT FROM inbox_group_prefix p WHERE p.consumer_id = consumer AND p.prefix IS NOT NULL)
       -- A Rust consumer of this name may read an unrelated topic in a group that it names itself. The row must
       -- therefore be for this topic, for a group that was joined as a default one, or for an earlier topic of
       -- the same destination.
       AND (s.topic = topic_name
            OR EXISTS (SELECT FROM inbox_group g
                        WHERE g.group_id = s.group_id COLLATE "C" AND g.joined_name IS NOT NULL)
            OR s.topic IN (SELECT topic FROM previous_topics(consumer, topic_name, declared => '{}',
                                                             single_topic => true)))
     ORDER BY s.moved_to IS NOT NULL, s.topic <> topic_name, s.topic
     LIMIT 1
$$;

-- Returns the group of a subscription that sets neither a group nor a prefix. That is its stored group, if the database
-- that last joined it had the same OIDs or the same name. Otherwise it is a new one, named after this database. `min`
-- makes a single row even if nothing matches.
CREATE OR REPLACE FUNCTION default_group(consumer text, topic_name text, database_name text, ending text) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(min(g.group_id), database_name || own_group(ending))
      FROM stored_default_group(consumer, topic_name, ending) AS stored
      JOIN inbox_group g ON g.group_id = stored COLLATE "C"
     WHERE g.joined_objects = database_objects() OR g.joined_name = database_name
$$;

-- Moves a subscription from the group `former` to `group_name`, and audits that. `group_changed` makes it resume at its
-- checkpoints (the offsets saved in this database) even if the new group has older commits. The caller holds the
-- subscription's row locks.
CREATE OR REPLACE FUNCTION move_to_group(consumer text, former text, group_name text) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    -- A handover lists the groups that must finish a destination's old topic before the relay sends to the new one.
    UPDATE outbox_handover SET groups = array_replace(groups, former, group_name) WHERE former = ANY (groups);
    UPDATE inbox_subscription SET group_id = group_name WHERE (consumer_id, group_id) = (consumer, former);
    UPDATE inbox_partition SET group_id = group_name, group_changed = true, reported_at = clock_timestamp()
     WHERE (consumer_id, group_id) = (consumer, former);

    INSERT INTO outbox_audit (operator, act, subject, details)
    VALUES ('local:' || session_user, 'group_changed', consumer, json_build_object('from', former, 'to', group_name));
$$;

-- Makes `group_name` the stored group of a subscription that is about to join it. Returns false, and changes nothing,
-- if that is no longer its default group.
--
-- `check_group` (R__05_inbox_copies.sql) must have admitted this database to the group already. Until then, a copy of a
-- database needs the former group, in which it can see its original's members.
CREATE OR REPLACE FUNCTION enter_default_group(
    consumer text, topic_name text, database_name text, ending text, group_name text
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former text;
BEGIN
    -- A detach takes these locks in the same order, so the two cannot deadlock.
    LOCK TABLE inbox_group IN ROW EXCLUSIVE MODE;
    PERFORM FROM inbox_subscription WHERE consumer_id = consumer ORDER BY topic FOR NO KEY UPDATE;
    IF group_name <> default_group(consumer, topic_name, database_name, ending) THEN
        RETURN false;
    END IF;

    former := stored_default_group(consumer, topic_name, ending);
    UPDATE inbox_group SET joined_objects = database_objects(), joined_name = database_name WHERE group_id = group_name;
    IF former <> group_name THEN
        PERFORM move_to_group(consumer, former, group_name);
    END IF;
    RETURN true;
END $$;

-- Records a subscription's `group-prefix`, `wanted`, and moves it to `group_name`, which resumes at the checkpoints.
-- Returns null once that is done. While the former group may still have members, it changes nothing and returns that
-- group. The caller then lists its members, and calls again with it as `vacated` if it has none.
CREATE OR REPLACE FUNCTION change_group_prefix(consumer text, wanted text, group_name text, vacated text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former text;
BEGIN
    -- A subscription that has no prefix, and had none, needs no change.
    IF wanted IS NULL AND NOT EXISTS (SELECT FROM inbox_group_prefix
                                       WHERE consumer_id = consumer AND prefix IS NOT NULL) THEN
        RETURN NULL;
    END IF;

    PERFORM FROM inbox_subscription WHERE consumer_id = consumer FOR NO KEY UPDATE;
    former := (SELECT min(group_id) FROM inbox_subscription
                WHERE consumer_id = consumer AND group_id <> group_name AND moved_to IS NULL
                  AND is_kafka_group(topic, group_id));
    IF former IS NOT NULL THEN
        -- Wait until the former group is empty and this database is not refused as a copy. A member that is rejoining
        -- is briefly absent from its group, but has reported in the last ten seconds.
        IF former IS DISTINCT FROM vacated
           OR is_refused()
           OR EXISTS (SELECT FROM inbox_partition
                       WHERE consumer_id = consumer
                         AND reported_at BETWEEN clock_timestamp() - interval '10 s' AND clock_timestamp()) THEN
            RETURN former;
        END IF;

        PERFORM move_to_group(consumer, former, group_name);
        UPDATE inbox_subscription SET group_id = group_name WHERE consumer_id = consumer;
    END IF;

    INSERT INTO inbox_group_prefix (consumer_id, prefix) VALUES (consumer, wanted)
        ON CONFLICT (consumer_id) DO UPDATE SET prefix = wanted;
    RETURN NULL;
END $$;
