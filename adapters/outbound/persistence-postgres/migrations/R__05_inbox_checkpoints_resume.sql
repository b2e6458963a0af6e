-- Chooses the offset at which a partition resumes, from two records of its progress: the checkpoint in this database,
-- and the consumer group's commit in Kafka. A member saves the checkpoint before it commits, so a commit beyond the
-- checkpoint shows that the database has lost work.
--
-- Entry points: `resume_partition` and `resume_replay_partition`, which a member calls when it is assigned a partition.
--
-- `inbox_partition` has a row for each partition of a subscription:
-- - `next_offset`: the checkpoint, which is the first offset that is not finished. Null stands for the first record.
-- - `checkpointed`: a member that saves before it commits has owned the partition. Older versions commit first.
-- - `truncated`: a member has reported that the broker lost records. It stays set until the offset is reset.
-- - `group_changed`: the subscription has moved to another consumer group, whose commit may be from an earlier use.
--
-- A commit's `origin` says who made it:
-- - CHECKPOINT: a member that had saved it as a checkpoint.
-- - EARLIER_RELEASE: a member of an older version.
-- - OTHER_CLIENT: another client, such as Kafka's tools.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An incarnation is one lifetime of a topic, from its creation to its replacement. Kafka's topic id identifies it.
-- - A log has no commits.
-- - A replay (`inbox_replay`) reads a range of a topic again, in a consumer group of its own.
-- - A skipped range is offsets that nobody read, because another client committed past them.
SET LOCAL search_path = countersign, pg_temp;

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

-- Returns the highest checkpoint that any subscription in the group `group_name` has for a partition. A consumer that
-- was renamed and kept its group continues from there.
CREATE OR REPLACE FUNCTION group_checkpoint(topic_name text, incarnation text, group_name text, part integer)
    RETURNS bigint LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN (SELECT max(p.next_offset) FROM inbox_partition p JOIN inbox_subscription s USING (consumer_id, topic)
             WHERE (p.topic, p.partition, p.group_id) = (topic_name, part, group_name)
               AND s.topic_id IS NOT DISTINCT FROM incarnation);
END $$;

-- Returns the offset at which a partition resumes if its group has no commit, or null for its first record.
CREATE OR REPLACE FUNCTION offset_without_commit(
    subscription inbox_subscription, saved inbox_partition, group_name text
) RETURNS bigint LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    is_same_group    boolean := saved.group_id = group_name;
    has_chosen_start boolean := subscription.start_topic_id = subscription.topic_id;
BEGIN
    -- Without a topic id, a missing commit may mean a recreated topic.
    IF subscription.topic_id IS NULL THEN
        RETURN NULL;
    END IF;
    -- A renamed group reads the topic again, unless that would deliver records from before the subscription's start.
    RETURN CASE WHEN is_same_group OR has_chosen_start THEN saved.next_offset END;
END $$;

-- Chooses between a partition's checkpoint and its group's commit. Returns the offset in `resumed`, and the name for
-- the audit log in `action` if the partition skips or rewinds.
CREATE OR REPLACE FUNCTION offset_with_commit(
    saved inbox_partition, checkpoint bigint, commit_offset bigint, origin text, OUT resumed bigint, OUT action text
) LANGUAGE plpgsql STABLE
AS $$
DECLARE
    -- An older version commits first and reports later, so its commit may be ahead although nothing was lost.
    was_saved_first boolean := origin = 'CHECKPOINT' OR saved.checkpointed;
BEGIN
    IF origin = 'OTHER_CLIENT' THEN
        -- An operator has moved the group, so follow in either direction.
        resumed := commit_offset;
        action := CASE WHEN commit_offset > coalesce(checkpoint, 0) THEN 'offset_skipped' END;
    ELSIF was_saved_first AND inbox_lost_progress(checkpoint, passed => commit_offset, epoch => NULL) THEN
        resumed := checkpoint;
        action := 'offset_rewound';
    ELSIF saved.group_changed THEN
        -- The commit is from an earlier use of this group, such as the previous restore of a staging copy.
        resumed := greatest(checkpoint, commit_offset);
    ELSE
        resumed := commit_offset;
    END IF;
END $$;

-- Returns the offset at which a newly assigned partition resumes, or null for its first record, and makes it the
-- checkpoint. `commit_offset` is the group's commit, if it has a valid one. The caller has locked the subscription.
CREATE OR REPLACE FUNCTION resume_partition(
    consumer text, topic_name text, group_name text, part integer, commit_offset bigint, origin text
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    subscription inbox_subscription;
    saved        inbox_partition;
    checkpoint   bigint;
    is_added     boolean;
    resumed      bigint;
    action       text;
BEGIN
    SELECT * INTO subscription FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name);
    -- The caller holds the lease to read the log, so no other process is delivering for the subscription.
    IF is_log(topic_name) THEN
        PERFORM take_over_subscription(consumer, topic_name);
    END IF;

    SELECT * INTO saved FROM inbox_partition WHERE (consumer_id, topic, partition) = (consumer, topic_name, part);
    -- A truncated partition keeps its checkpoint, whatever was committed.
    IF saved.truncated THEN
        RETURN saved.next_offset;
    END IF;

    checkpoint := saved.next_offset;
    IF saved.checkpointed IS NOT TRUE THEN
        checkpoint := greatest(checkpoint, group_checkpoint(topic_name, subscription.topic_id, group_name, part));
    END IF;
    -- The subscription must read every record of a partition that was added after it began. So it starts at offset 0,
    -- and the deletion of the partition's first records shows as a truncation.
    is_added := part >= subscription.initial_partitions AND saved.partition IS NULL AND checkpoint IS NULL;
    IF is_added THEN
        checkpoint := 0;
    END IF;

    IF is_added AND commit_offset IS NULL THEN
        resumed := checkpoint;
    ELSIF is_log(topic_name) THEN
        resumed := saved.next_offset;
    ELSIF commit_offset IS NULL THEN
        resumed := offset_without_commit(subscription, saved, group_name);
    ELSE
        SELECT * INTO resumed, action FROM offset_with_commit(saved, checkpoint, commit_offset, origin);
    END IF;

    -- Save the checkpoint. `group_changed` stays set while the new group's commit is behind it.
    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    VALUES (consumer, topic_name, part, group_name, resumed, false, true)
        ON CONFLICT (consumer_id, topic, partition) DO UPDATE
       SET group_id = group_name, next_offset = resumed, checkpointed = true,
           group_changed = (saved.group_changed AND commit_offset < resumed) IS TRUE;
    PERFORM track_skipped_range(consumer, topic_name, part, checkpoint, resumed, skips => action = 'offset_skipped');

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
    ELSIF origin = 'CHECKPOINT' AND inbox_lost_progress(checkpoint, passed => commit_offset, epoch => NULL) THEN
        PERFORM audit_offset_change('offset_rewound', request.consumer_id, json_build_object(
            'topic', request.topic, 'partition', part, 'checkpoint', checkpoint, 'committed', commit_offset,
            'replay', replay));
        RETURN checkpoint;
    END IF;

    UPDATE inbox_replay SET checkpoints = checkpoints || jsonb_build_object(part::text, commit_offset)
     WHERE replay_id = replay;
    RETURN commit_offset;
END $$;
