-- Remembers which records were dead-lettered or skipped, so that they are not delivered again.
--
-- A key that is still being delivered holds back its partition's committed offset, so the partition's next owner
-- fetches finished records again. `inbox_consumption` recognizes the applied events among them. `inbox_decision`
-- recognizes the records that were given up. Deleting one of its rows is always safe: the record is delivered again.
--
-- Entry points, and their callers:
-- - `remember_decision`: a member that has written a dead letter.
-- - `skip_record`: an operator's skip.
-- - `forget_decisions`: a member, after Kafka has committed an offset, and `resume_partition`.
-- - `forget_partition_decisions`: triggers on `inbox_partition`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A decision is a row of `inbox_decision`. It has a record's offset, and also its id and the hashes of its value and
--   key, which tell it from another record at the same offset.
-- - A stored record's `scope` is its key, and `envelope_sha256` the hash of its content.
-- - `inbox_partition` has a row for each partition that a subscription reads, with its checkpoint.
-- - Twins are two different records of another producer that have the same id and value, but another key or event type.
--   `are_twins` compares their `twin_hash`.
SET LOCAL search_path = countersign, pg_temp;

-- Records a decision for the record at offset `at`, if the subscription itself can fetch it again. That excludes a
-- replay with a `generation` above 0, a dead-letter topic (which has no row in `inbox_partition`), and the negative
-- offsets of stored records whose topic was replaced.
CREATE OR REPLACE FUNCTION remember_decision(
    consumer text, generation bigint, topic_name text, part integer, at bigint,
    value_hash bytea, key_hash bytea, event text
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO inbox_decision (consumer_id, topic, partition, record_offset, envelope_sha256, key_sha256, event_id)
    SELECT consumer, topic_name, part, at, value_hash, key_hash, event FROM inbox_partition
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND generation = 0 AND at >= 0
        ON CONFLICT (consumer_id, topic, partition, record_offset) DO UPDATE
       SET envelope_sha256 = value_hash, key_sha256 = key_hash, event_id = event
$$;

-- Deletes the stored record at offset `at` and its stored duplicates, and returns the hash of its key for the audit
-- log. It raises an error if there is no such record.
CREATE OR REPLACE FUNCTION skip_record(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS bytea LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    held           inbox_hold;
    deleted_offset bigint;
BEGIN
    SELECT * INTO STRICT held FROM inbox_hold
     WHERE (consumer_id, effect_generation, topic, partition, record_offset)
         = (consumer, generation, topic_name, part, at);

    -- Each copy gets a decision, in case its offset is fetched again. A twin is no duplicate, and stays.
    FOR deleted_offset IN
        DELETE FROM inbox_hold
         WHERE (consumer_id, effect_generation, topic, partition, scope)
             = (consumer, generation, topic_name, part, held.scope)
           AND envelope_sha256 = held.envelope_sha256 AND event_id IS NOT DISTINCT FROM held.event_id
           AND NOT are_twins(twin_hash, held.twin_hash)
        RETURNING record_offset
    LOOP
        PERFORM remember_decision(consumer, generation, topic_name, part, deleted_offset,
                                  held.envelope_sha256, sha256(held.record_key), held.event_id);
    END LOOP;

    -- The event counts as applied, so that later duplicates and replays of this generation are discarded too.
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256,
                                   twin_hash, skipped)
    SELECT consumer, generation, held.tenant_scope, held.event_id, held.envelope_sha256, held.twin_hash, true
     WHERE held.event_id IS NOT NULL
        ON CONFLICT DO NOTHING;
    RETURN sha256(held.record_key);
END $$;

-- Deletes a partition's decisions below the offset `before`.
CREATE OR REPLACE FUNCTION forget_decisions(consumer text, topic_name text, part integer, before bigint)
    RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_decision
     WHERE (consumer_id, topic, partition) = (consumer, topic_name, part) AND record_offset < before
$$;

-- Deletes all of a partition's decisions when its offsets lose their meaning. That happens when its row is deleted,
-- because the topic was replaced or the subscription retired, and when a truncation of its log is reported or cleared.
-- These are triggers, because members make those changes with their own statements.
CREATE OR REPLACE FUNCTION forget_partition_decisions() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    DELETE FROM inbox_decision WHERE (consumer_id, topic, partition) = (old.consumer_id, old.topic, old.partition);
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER forget_deleted_partition AFTER DELETE ON inbox_partition
   FOR EACH ROW EXECUTE FUNCTION forget_partition_decisions();
CREATE OR REPLACE TRIGGER forget_truncated_partition AFTER UPDATE ON inbox_partition
   FOR EACH ROW WHEN (old.truncated <> new.truncated) EXECUTE FUNCTION forget_partition_decisions();
