-- Saves a subscription's position in the same database as its effects, so that both go back together in a restore. A
-- member saves each offset here before it commits it to Kafka, so a commit beyond the checkpoint shows that the
-- database has lost work. This file also moves a subscription to its destination's new topic.
--
-- Entry points, and their callers:
-- - `resume_partition` and `resume_replay_partition`: a member that was assigned a partition.
-- - `save_checkpoints`: a member, before it commits offsets to Kafka.
-- - `inbox_epoch`, `inbox_lost_progress` and `require_inbox_epoch`: a member, to notice a restore or failover.
-- - `previous_topics` and `complete_topic_move`: a starting member.
-- - `leave_topic`: also a subscription that leaves or takes over a log (R__05_inbox_log_readers.sql).
--
-- `inbox_subscription` has a row for each topic of a subscription. `revision` changes when its offsets are reset.
-- `moved_to` is null until it has finished that topic, and then names the next one. `inbox_partition` has a row
-- for each partition:
-- - `next_offset`: the checkpoint, which is the first offset that is not finished. Null stands for the log's start.
-- - `checkpointed`: a member that saves before it commits has owned the partition. Older versions commit first.
-- - `truncated`: a member has reported that the broker's log was truncated. It stays set until the offset is reset.
-- - `group_changed`: the subscription has moved to another consumer group, whose commit may be from an earlier use.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A destination is a named target of events, which is bound to one topic at a time.
-- - An incarnation is one lifetime of a topic, from its creation to its replacement. Kafka's topic id identifies it.
-- - A log is a topic that is kept in PostgreSQL instead of Kafka. Its name is `@` and the destination's (`is_log`).
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - A stored record's `scope` is its key, or `PARTITION/OFFSET` if it has none. The records of a scope are delivered in
--   the order of `came`, a serial number. A record whose offset has lost its meaning gets the offset `-came`, and the
--   `original_` columns say where it was read.
-- - A replay (`inbox_replay`) reads a range of a topic again, in a consumer group of its own.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - The epoch identifies one run of the database server with one copy of the data.
-- - A skipped range is offsets that nobody read, because another client committed past them.
-- - A tick is a value of the sequence `logical_clock`, which orders actions even if the real clock is set back.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the epoch, which changes whenever this database may have lost commits: with a restart, a failover or a
-- restore. It consists of the server's start time and the file of the checkpoint table, which a restored dump changes.
CREATE OR REPLACE FUNCTION inbox_epoch() RETURNS text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN extract(epoch FROM pg_postmaster_start_time()) || '/' || pg_relation_filepath('inbox_partition');
END $$;

-- Returns whether the database may lack some of a member's work: the member has got to the offset `passed`, which is
-- beyond the checkpoint, or was assigned its partitions in another epoch. A null `passed` or `epoch` is not compared.
CREATE OR REPLACE FUNCTION inbox_lost_progress(checkpoint bigint, passed bigint, epoch text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN coalesce(passed > coalesce(checkpoint, 0) OR epoch <> inbox_epoch(), false);
END $$;

-- Raises an error if the epoch has changed, and otherwise returns true. Members call it in their inbox writes, because
-- a write from before a restore or failover would overtake the lost records of its key.
CREATE OR REPLACE FUNCTION require_inbox_epoch(epoch text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    IF inbox_lost_progress(NULL, NULL, epoch) THEN
        RAISE EXCEPTION 'the database was restarted or restored; the consumer resumes from its checkpoints'
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    RETURN true;
END $$;

-- Updates `inbox_skipped_range` when a partition resumes at the offset `resumed`. `skips` says that the records from
-- `checkpoint` up to there were never read. A range excludes its `end_offset`.
CREATE OR REPLACE FUNCTION track_skipped_range(
    consumer text, topic_name text, part integer, checkpoint bigint, resumed bigint, skips boolean
) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    incarnation text := (SELECT topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
BEGIN
    -- Skipped records at or after `resumed` are read after all.
    DELETE FROM inbox_skipped_range
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND topic_id IS NOT DISTINCT FROM incarnation
       AND coalesce(begin_offset, 0) >= resumed;
    UPDATE inbox_skipped_range SET end_offset = resumed
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND topic_id IS NOT DISTINCT FROM incarnation
       AND end_offset > resumed;
    IF skips THEN
        INSERT INTO inbox_skipped_range (consumer_id, topic, topic_id, partition, begin_offset, end_offset)
        VALUES (consumer, topic_name, incarnation, part, checkpoint, resumed);
    END IF;
END $$;

-- Keeps the highest checkpoint from which a partition has moved back, or that was discarded, in `rewound_from`.
CREATE OR REPLACE FUNCTION track_rewind() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    new.rewound_from := greatest(old.rewound_from, old.next_offset);
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER track_rewind BEFORE UPDATE ON inbox_partition
   FOR EACH ROW WHEN (coalesce(new.next_offset, -1) < old.next_offset) EXECUTE FUNCTION track_rewind();

-- Returns the offset at which a newly assigned partition resumes, or null for the start of its log, and makes it the
-- checkpoint. The caller holds the subscription's row lock.
--
-- `commit_offset` is the consumer group's offset, if it has a valid one. `origin` says who committed it:
-- - CHECKPOINT: a member that had saved it as a checkpoint. If it is beyond the checkpoint now, the database has lost
--   work, and the partition is rewound.
-- - EARLIER_RELEASE: a member of an older version, which commits without saving first.
-- - OTHER_CLIENT: another client, such as Kafka's tools. Its offset is followed in either direction.
CREATE OR REPLACE FUNCTION resume_partition(
    consumer text, topic_name text, group_name text, part integer, commit_offset bigint, origin text
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    incarnation text := (SELECT topic_id FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name));
    -- Whether the subscription began at chosen offsets of this incarnation, instead of at its earliest records.
    has_start   boolean := (SELECT start_topic_id = topic_id FROM inbox_subscription
                             WHERE (consumer_id, topic) = (consumer, topic_name));
    -- Whether the partition was added after the subscription first read this incarnation.
    is_added    boolean := (SELECT part >= initial_partitions FROM inbox_subscription
                             WHERE (consumer_id, topic) = (consumer, topic_name));
    saved       inbox_partition;
    checkpoint  bigint;
    resumed     bigint := commit_offset;
    action      text;  -- The audit action, if the partition skips or rewinds.
BEGIN
    -- The caller holds the lease to read the log, so no other process delivers the subscription's stored records.
    IF is_log(topic_name) THEN
        PERFORM take_over_subscription(consumer, topic_name);
    END IF;

    SELECT * INTO saved FROM inbox_partition WHERE (consumer_id, topic, partition) = (consumer, topic_name, part);
    -- A truncated partition keeps its checkpoint, whatever was committed.
    IF saved.truncated THEN
        RETURN saved.next_offset;
    END IF;

    checkpoint := saved.next_offset;
    -- A consumer that was renamed and kept its group continues from the checkpoint of its former name.
    IF saved.checkpointed IS NOT TRUE THEN
        SELECT greatest(checkpoint, max(p.next_offset)) INTO checkpoint
          FROM inbox_partition p JOIN inbox_subscription s USING (consumer_id, topic)
         WHERE (p.topic, p.partition, p.group_id) = (topic_name, part, group_name)
           AND s.topic_id IS NOT DISTINCT FROM incarnation;
    END IF;

    -- The subscription must read every record of an added partition, so it starts at offset 0 and not at the log's
    -- start. The deletion of its first records then shows as a truncation.
    is_added := is_added AND saved.partition IS NULL AND checkpoint IS NULL;
    IF is_added THEN
        checkpoint := 0;
    END IF;

    -- Choose the offset. Unless a branch changes it, it is the group's commit.
    IF commit_offset IS NULL AND is_added THEN
        resumed := 0;
    -- A log has no commits.
    ELSIF is_log(topic_name) THEN
        resumed := saved.next_offset;
    ELSIF commit_offset IS NULL THEN
        -- Without a topic id, a missing commit may mean a recreated topic. A renamed group reads the log again, unless
        -- that would deliver the records before the subscription's start.
        resumed := CASE WHEN (saved.group_id = group_name OR has_start) AND incarnation IS NOT NULL
                        THEN saved.next_offset END;
    ELSIF origin = 'OTHER_CLIENT' THEN
        action := CASE WHEN commit_offset > coalesce(checkpoint, 0) THEN 'offset_skipped' END;
    -- The database has lost work. An older version commits first and reports later, so its commit may be ahead for that
    -- reason. It is trusted until the partition is `checkpointed`.
    ELSIF (origin = 'CHECKPOINT' OR saved.checkpointed) AND inbox_lost_progress(checkpoint, commit_offset, NULL) THEN
        resumed := checkpoint;
        action := 'offset_rewound';
    -- The commit is from an earlier use of this group, such as the previous restore of a staging copy.
    ELSIF saved.group_changed THEN
        resumed := greatest(checkpoint, commit_offset);
    END IF;

    -- Save the checkpoint. `group_changed` stays set while the new group's commit is behind it.
    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    VALUES (consumer, topic_name, part, group_name, resumed, false, true)
        ON CONFLICT (consumer_id, topic, partition) DO UPDATE
       SET group_id = group_name, next_offset = resumed, checkpointed = true,
           group_changed = (saved.group_changed AND commit_offset < resumed) IS TRUE;
    PERFORM track_skipped_range(consumer, topic_name, part, checkpoint, resumed, action = 'offset_skipped');

    -- Forget which of the earlier records were dead-lettered or skipped (`inbox_decision`). After a rewind with Kafka's
    -- tools, that includes all up to the old checkpoint, because the operator wants them delivered again.
    PERFORM forget_decisions(consumer, topic_name, part,
                             CASE WHEN origin = 'OTHER_CLIENT' THEN greatest(resumed, checkpoint) ELSE resumed END);

    IF action IS NOT NULL THEN
        PERFORM audit_offset_change(action, consumer, json_build_object(
            'topic', topic_name, 'partition', part, 'checkpoint', checkpoint, 'committed', commit_offset));
    END IF;
    RETURN resumed;
END $$;

-- Does for a replay's group what `resume_partition` does for a subscription's. A replay's checkpoints are a JSON object
-- of offsets by partition. A null result stands for the start of the replay's range.
CREATE OR REPLACE FUNCTION resume_replay_partition(replay text, part integer, commit_offset bigint, origin text)
    RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    request    inbox_replay;
    checkpoint bigint;
BEGIN
    SELECT * INTO request FROM inbox_replay WHERE replay_id = replay FOR NO KEY UPDATE;
    checkpoint := request.checkpoints ->> part::text;
    IF commit_offset IS NULL OR request.replay_id IS NULL THEN
        RETURN checkpoint;
    ELSIF origin = 'CHECKPOINT' AND inbox_lost_progress(checkpoint, commit_offset, NULL) THEN
        PERFORM audit_offset_change('offset_rewound', request.consumer_id, json_build_object(
            'topic', request.topic, 'partition', part, 'checkpoint', checkpoint, 'committed', commit_offset,
            'replay', replay));
        RETURN checkpoint;
    END IF;
    UPDATE inbox_replay SET checkpoints = checkpoints || jsonb_build_object(part::text, commit_offset)
     WHERE replay_id = replay;
    RETURN commit_offset;
END $$;

-- Advances the checkpoints of a subscription, or of `replay` if that is not null. For each of the `partitions`,
-- `previous` is the checkpoint that the member knows, and `finished` the new one. Returns false, and changes nothing,
-- if the database may have lost any of the member's work, or if the subscription's revision is not `known_revision`. A
-- checkpoint beyond `previous` is no conflict: it comes from a save whose outcome the member never learned.
CREATE OR REPLACE FUNCTION save_checkpoints(
    consumer text, topic_name text, known_revision bigint, replay text, epoch text,
    partitions integer[], previous bigint[], finished bigint[]
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    saved jsonb;
BEGIN
    -- Lock the subscription or replay, and read its checkpoints as {partition: offset}.
    IF replay IS NULL THEN
        PERFORM FROM inbox_subscription
         WHERE (consumer_id, topic, revision) = (consumer, topic_name, known_revision) FOR NO KEY UPDATE;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
        SELECT coalesce(jsonb_object_agg(partition, next_offset), '{}') INTO saved
          FROM inbox_partition WHERE (consumer_id, topic) = (consumer, topic_name);
    ELSE
        SELECT checkpoints INTO saved FROM inbox_replay WHERE replay_id = replay FOR NO KEY UPDATE;
    END IF;

    IF saved IS NULL OR EXISTS (SELECT FROM unnest(partitions, previous) AS given (part, passed)
                                 WHERE inbox_lost_progress((saved ->> part::text)::bigint, passed, epoch)) THEN
        RETURN false;
    END IF;

    -- A checkpoint only moves forward. With -1 for a missing one, offset 0 is saved too.
    IF replay IS NULL THEN
        UPDATE inbox_partition p SET next_offset = given.next_offset
          FROM unnest(partitions, finished) AS given (part, next_offset)
         WHERE (p.consumer_id, p.topic, p.partition) = (consumer, topic_name, part)
           AND given.next_offset > coalesce(p.next_offset, -1);
    ELSE
        UPDATE inbox_replay SET checkpoints = checkpoints || advanced.offsets
          FROM (SELECT jsonb_object_agg(part, next_offset) AS offsets
                  FROM unnest(partitions, finished) AS given (part, next_offset)
                 WHERE next_offset > coalesce((saved ->> part::text)::bigint, -1)) AS advanced
         WHERE replay_id = replay AND advanced.offsets IS NOT NULL;
    END IF;
    RETURN true;
END $$;

-- Returns the topics that a subscription must finish before it reads `topic_name`, so that it follows its destination
-- in order. With `is_read`, it has read the topic, and only its stored records are left to transfer.
--
-- They are the `declared` topics, in the given order, and then the earlier topics of the destinations that now publish
-- to `topic_name`, oldest first. A Rust consumer's name may read several topics with different handlers, so unless
-- `single_topic` is set, it follows only between topics that no other destination uses.
CREATE OR REPLACE FUNCTION previous_topics(consumer text, topic_name text, declared text[], single_topic boolean)
    RETURNS TABLE (topic text, is_read boolean) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH used AS (
        -- The candidates. `since` is the tick at which the destination began to use one, and `place` its
        -- index in `declared`.
        SELECT t.topic, t.first_seen_tick AS since, NULL::bigint AS place,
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
        SELECT name, NULL, place, false FROM unnest(declared) WITH ORDINALITY AS given (name, place)
    ), previous AS (
        -- One row for each topic that the subscription has read or missed. It is read if the subscription left it after
        -- the destination last began to use it.
        SELECT u.topic, max(u.since) AS since, min(u.place) AS place,
               s.moved_tick IS NOT NULL AND s.moved_tick >= coalesce(max(u.since), 0) AS is_read
          FROM used u LEFT JOIN inbox_subscription s ON s.consumer_id = consumer AND s.topic = u.topic
         -- `leave_log` has finished a move from a log.
         WHERE u.topic <> topic_name AND NOT is_log(u.topic) AND (s.topic IS NOT NULL OR u.missed)
         GROUP BY u.topic, s.moved_tick
    )
    SELECT p.topic, p.is_read FROM previous p
     WHERE NOT p.is_read
        OR EXISTS (SELECT FROM inbox_hold h
                    WHERE (h.consumer_id, h.effect_generation, h.topic) = (consumer, 0, p.topic))
     ORDER BY p.place, p.since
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

-- Marks `old_topic` as left, transfers the subscription's stored records to `new_topic`, and cancels its replays of the
-- old topic. The records get negative offsets, which cannot collide with those of the new topic. `came` keeps them
-- ahead of the later records of their keys.
CREATE OR REPLACE FUNCTION leave_topic(consumer text, old_topic text, new_topic text)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- A log has only partition 0. For any other topic this is null, which `least` ignores.
    last_part   integer := CASE WHEN is_log(new_topic) THEN 0 END;
    source      inbox_subscription;
    transferred bigint;
    cancelled   text[];
BEGIN
    SELECT * INTO source FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, old_topic) FOR NO KEY UPDATE;

    -- A record that was moved before keeps its first origin.
    UPDATE inbox_hold
       SET topic = new_topic, partition = least(partition, last_part), record_offset = -came,
           scope = CASE WHEN record_key IS NULL THEN convert_to(least(partition, last_part) || '/' || -came, 'UTF8')
                        ELSE scope END,
           original_topic = coalesce(original_topic, old_topic),
           original_cluster_id = CASE WHEN original_offset IS NULL THEN source.cluster_id ELSE original_cluster_id END,
           original_topic_id = CASE WHEN original_offset IS NULL THEN source.topic_id ELSE original_topic_id END,
           original_partition = coalesce(original_partition, partition),
           original_offset = coalesce(original_offset, record_offset)
     WHERE (consumer_id, effect_generation, topic) = (consumer, 0, old_topic);
    GET DIAGNOSTICS transferred = ROW_COUNT;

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
