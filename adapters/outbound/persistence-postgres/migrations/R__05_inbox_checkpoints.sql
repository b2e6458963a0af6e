-- Saves a subscription's position in the same database as its effects, so that both go back together in a restore. A
-- member saves each offset here before it commits it to Kafka, so a commit beyond the checkpoint shows that the
-- database has lost work. R__05_inbox_checkpoints_resume.sql acts on that.
--
-- Entry points, which members call:
-- - `save_checkpoints`: before committing offsets to Kafka.
-- - `inbox_epoch`, `inbox_lost_progress` and `require_inbox_epoch`: to notice a restore or failover.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `inbox_subscription.revision` changes when an operator resets its offsets.
-- - A checkpoint (`inbox_partition.next_offset`) is a partition's first offset that is not finished. Null stands for
--   the start of the partition.
-- - A replay (`inbox_replay`) reads a range of a topic again. Its checkpoints are a JSON object, {partition: offset}.
-- - The epoch identifies one run of the database server with one copy of the data.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the epoch, which changes whenever this database may have lost commits: with a restart, a crash, a
-- failover or a restore. It consists of the server's start time, the time at which its statistics were reset, and the
-- file of the checkpoint table. Recovery from a backend's crash changes only the second, and a restored dump the third.
CREATE OR REPLACE FUNCTION inbox_epoch() RETURNS text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN concat_ws('/', extract(epoch FROM pg_postmaster_start_time()),
                     extract(epoch FROM pg_stat_get_bgwriter_stat_reset_time()), pg_relation_filepath('inbox_partition'));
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
    IF inbox_lost_progress(checkpoint => NULL, passed => NULL, epoch => epoch) THEN
        RAISE EXCEPTION 'the database was restarted or restored; the consumer resumes from its checkpoints'
            USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    RETURN true;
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

-- `save_checkpoints` for a subscription.
CREATE OR REPLACE FUNCTION save_subscription_checkpoints(
    consumer text, topic_name text, known_revision bigint, epoch text,
    partitions integer[], previous bigint[], finished bigint[]
) RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    saved jsonb;  -- {partition: offset}
BEGIN
    PERFORM FROM inbox_subscription
     WHERE (consumer_id, topic, revision) = (consumer, topic_name, known_revision) FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    SELECT jsonb_object_agg(partition, next_offset) INTO saved
      FROM inbox_partition WHERE (consumer_id, topic) = (consumer, topic_name);
    IF EXISTS (SELECT FROM unnest(partitions, previous) AS given (part, passed)
                WHERE inbox_lost_progress((saved ->> part::text)::bigint, passed, epoch)) THEN
        RETURN false;
    END IF;

    -- With -1 for a missing checkpoint, offset 0 is saved too.
    UPDATE inbox_partition p SET next_offset = given.next_offset
      FROM unnest(partitions, finished) AS given (part, next_offset)
     WHERE (p.consumer_id, p.topic, p.partition) = (consumer, topic_name, part)
       AND given.next_offset > coalesce(p.next_offset, -1);
    RETURN true;
END $$;

-- `save_checkpoints` for a replay.
CREATE OR REPLACE FUNCTION save_replay_checkpoints(
    replay text, epoch text, partitions integer[], previous bigint[], finished bigint[]
) RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    saved jsonb;
BEGIN
    SELECT checkpoints INTO saved FROM inbox_replay WHERE replay_id = replay FOR NO KEY UPDATE;
    IF saved IS NULL OR EXISTS (SELECT FROM unnest(partitions, previous) AS given (part, passed)
                                 WHERE inbox_lost_progress((saved ->> part::text)::bigint, passed, epoch)) THEN
        RETURN false;
    END IF;

    UPDATE inbox_replay SET checkpoints = checkpoints || advanced.offsets
      FROM (SELECT jsonb_object_agg(part, next_offset) AS offsets
              FROM unnest(partitions, finished) AS given (part, next_offset)
             WHERE next_offset > coalesce((saved ->> part::text)::bigint, -1)) AS advanced
     WHERE replay_id = replay AND advanced.offsets IS NOT NULL;
    RETURN true;
END $$;

-- Advances the checkpoints of a subscription, or of `replay` if that is not null. A checkpoint only moves forward. For
-- each of the `partitions`, `previous` is the checkpoint that the member knows, and `finished` the new one.
--
-- Returns false, and changes nothing, if the database may have lost any of the member's work, or if the subscription's
-- revision is not `known_revision`. A checkpoint beyond `previous` is no conflict: it comes from a save whose outcome
-- the member never learned.
CREATE OR REPLACE FUNCTION save_checkpoints(
    consumer text, topic_name text, known_revision bigint, replay text, epoch text,
    partitions integer[], previous bigint[], finished bigint[]
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF replay IS NOT NULL THEN
        RETURN save_replay_checkpoints(replay, epoch, partitions, previous, finished);
    END IF;
    RETURN save_subscription_checkpoints(consumer, topic_name, known_revision, epoch, partitions, previous, finished);
END $$;
