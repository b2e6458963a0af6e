-- Counts each partition's stored records and the changes to them, so that the heartbeat never has to read the records.
-- A stored record is a row of `inbox_hold`: a consumed record that is held, is retrying, or waits behind one of its
-- key.
--
-- A partition can have several rows in `inbox_hold_count`, called shards, so that writers never wait for each other.
-- The sum of `records` is its number of stored records. The sum of `changes` rises with every statement that writes
-- them.
--
-- Entry points, and their callers:
-- - `count_holds`: triggers on `inbox_hold`.
-- - `recount_holds`: a process that starts to run a subscription.
-- - `merge_hold_counts`: `inbox_heartbeat`.
--
-- Its terms are in migrations/README.md and docs/guides/concepts.md.
SET LOCAL search_path = countersign, pg_temp;

-- Counts one change to a partition's stored records, which adds `added` of them. It runs in handlers' transactions, so
-- it must neither wait nor cause a serialization failure. It therefore updates only an unlocked shard, and only under
-- READ COMMITTED. Otherwise it inserts a new shard.
CREATE OR REPLACE FUNCTION add_hold_count(consumer text, generation bigint, topic_name text, part integer, added bigint)
    RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        UPDATE inbox_hold_count SET records = records + added, changes = changes + 1
         WHERE (consumer_id, effect_generation, topic, partition) = (consumer, generation, topic_name, part)
           AND shard = (SELECT shard FROM inbox_hold_count
                         WHERE (consumer_id, effect_generation, topic, partition)
                             = (consumer, generation, topic_name, part)
                         LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED);
    END IF;
    -- FOUND starts as false, so this also covers the other isolation levels.
    IF NOT FOUND THEN
        INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records)
        VALUES (consumer, generation, topic_name, part, added);
    END IF;
END $$;

-- Counts a statement's changes to `inbox_hold`: minus its old rows, and plus its new ones. These are triggers because
-- consumers write that table with their own statements.
CREATE OR REPLACE FUNCTION count_holds() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
BEGIN
    IF TG_OP <> 'INSERT' THEN
        PERFORM add_hold_count(consumer_id, effect_generation, topic, partition, -count(*))
           FROM old_rows GROUP BY consumer_id, effect_generation, topic, partition;
    END IF;
    IF TG_OP <> 'DELETE' THEN
        PERFORM add_hold_count(consumer_id, effect_generation, topic, partition, count(*))
           FROM new_rows GROUP BY consumer_id, effect_generation, topic, partition;
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER count_inserted_holds AFTER INSERT ON inbox_hold REFERENCING NEW TABLE AS new_rows
    EXECUTE FUNCTION count_holds();
CREATE OR REPLACE TRIGGER count_updated_holds AFTER UPDATE ON inbox_hold
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows
    EXECUTE FUNCTION count_holds();
CREATE OR REPLACE TRIGGER count_deleted_holds AFTER DELETE ON inbox_hold REFERENCING OLD TABLE AS old_rows
    EXECUTE FUNCTION count_holds();

-- Corrects the counts after an upgrade or a partial restore, by adding a shard with the difference wherever they are
-- wrong. The caller has locked the subscription's row.
CREATE OR REPLACE FUNCTION recount_holds(consumer text, topic_name text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records)
    SELECT consumer, effect_generation, topic_name, partition, sum(records)
      FROM (SELECT effect_generation, partition, 1 AS records FROM inbox_hold
             WHERE (consumer_id, topic) = (consumer, topic_name)
             UNION ALL
            SELECT effect_generation, partition, -records FROM inbox_hold_count
             WHERE (consumer_id, topic) = (consumer, topic_name)) AS both_sides
     GROUP BY effect_generation, partition HAVING sum(records) <> 0
$$;

-- Keeps the sums cheap. Once a partition of these subscriptions has more than eight shards, it replaces the unlocked
-- shards of each of their partitions with one.
CREATE OR REPLACE FUNCTION merge_hold_counts(consumers text[]) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM inbox_hold_count WHERE consumer_id = ANY (consumers)
                    GROUP BY consumer_id, effect_generation, topic, partition HAVING count(*) > 8) THEN
        RETURN;
    END IF;

    WITH deleted AS (
        DELETE FROM inbox_hold_count
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_hold_count
                                  WHERE consumer_id = ANY (consumers) FOR UPDATE SKIP LOCKED))
        RETURNING *
    )
    INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records, changes)
    SELECT consumer_id, effect_generation, topic, partition, sum(records), sum(changes) FROM deleted
     GROUP BY consumer_id, effect_generation, topic, partition;
END $$;
