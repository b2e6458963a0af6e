-- Lets the idle consumers of a process share one query, in place of several polls each. It relies on counts of each
-- partition's stored records and of the changes to them, which triggers keep in `inbox_hold_count`.
--
-- A partition can have several rows there, called shards, so that writers never wait for each other. The sum of
-- `records` is its number of stored records. The sum of `changes` rises with every statement that writes them.
--
-- Entry points, and their callers:
-- - `inbox_heartbeat`: a process with idle consumers.
-- - `recount_holds`: a starting member.
-- - `count_holds`: triggers on `inbox_hold`.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - The epoch changes when the database is restarted or restored (`inbox_epoch`).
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

-- Returns one row for each subscription, which a member compares with the previous one to see whether any of its polls
-- could find something new. It waits for no row lock, and reads no record that waits behind another.
--
-- - `epoch`: the database's epoch.
-- - `digest`: a hash of all the state that a member polls for.
-- - `has_replays`: whether a replay is running, has yet to be counted for its preview, or has left stored records.
-- - `partitions`: those that have had stored records, each named `GENERATION/PARTITION/TOPIC`.
-- - `versions`: for each of those, a value that changes whenever one of its records may have been unblocked.
-- - `due`: the partitions with a retry that is due within two seconds, and so before the next call.
CREATE OR REPLACE FUNCTION inbox_heartbeat(consumers text[])
    RETURNS TABLE (consumer text, epoch text, digest text, has_replays boolean, partitions text[], versions text[],
                   due text[])
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    soon   timestamptz := clock_timestamp() + interval '2 seconds';
    -- The part of the digest that all subscriptions share: the database's identity, its standing in the consumer
    -- groups, and the destinations' topics.
    common text := concat(
        inbox_epoch(), database_instance(), (SELECT count(*) FROM outbox_former_store),
        ARRAY(SELECT (group_id, cluster_id, instance, rank, rival_rank, refused_since) FROM inbox_group
               ORDER BY group_id, cluster_id),
        ARRAY(SELECT (destination, topic) FROM outbox_destination ORDER BY destination),
        ARRAY(SELECT (destination, incarnation, topic) FROM outbox_topic ORDER BY destination, incarnation));
BEGIN
    -- Merge the unlocked shards once a partition has more than eight, which keeps the sums cheap.
    IF EXISTS (SELECT FROM inbox_hold_count WHERE consumer_id = ANY (consumers)
                GROUP BY consumer_id, effect_generation, topic, partition HAVING count(*) > 8) THEN
        WITH merged AS (
            DELETE FROM inbox_hold_count
             WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_hold_count
                                      WHERE consumer_id = ANY (consumers) FOR UPDATE SKIP LOCKED))
            RETURNING *
        )
        INSERT INTO inbox_hold_count (consumer_id, effect_generation, topic, partition, records, changes)
        SELECT consumer_id, effect_generation, topic, partition, sum(records), sum(changes) FROM merged
         GROUP BY 1, 2, 3, 4;
    END IF;

    RETURN QUERY
    WITH retrying AS MATERIALIZED (
        -- The partitions with a due retry. The order steers the planner to the index on `retry_at`.
        SELECT DISTINCT consumer_id, concat_ws('/', effect_generation, partition, topic) AS name
          FROM (SELECT consumer_id, effect_generation, partition, topic FROM inbox_hold WHERE retry_at <= soon
                 ORDER BY retry_at) AS h
    )
    SELECT subscription, inbox_epoch(),
           -- The digest adds the subscription's stored records, topics, partitions, open filters and pause.
           encode(sha256(convert_to(concat(
               common, stored.names, stored.versions,
               ARRAY(SELECT s FROM inbox_subscription s WHERE consumer_id = subscription ORDER BY topic),
               ARRAY(SELECT (topic, partition, group_id, next_offset, end_offset, truncated, reset_revision, reason)
                       FROM inbox_partition WHERE consumer_id = subscription ORDER BY topic, partition),
               ARRAY(SELECT (topic, number) FROM inbox_filter
                      WHERE consumer_id = subscription AND until_offsets IS NULL ORDER BY topic, number),
               ARRAY(SELECT p FROM inbox_pause p WHERE consumer_id = subscription)), 'UTF8')), 'hex') AS digest,
           stored.has_reprocessed IS TRUE
           OR EXISTS (SELECT FROM inbox_replay
                       WHERE consumer_id = subscription
                         AND (state = 'RUNNING' OR state = 'PREVIEWED' AND parts IS NULL)) AS has_replays,
           coalesce(stored.names, '{}') AS partitions,
           coalesce(stored.versions, '{}') AS versions,
           ARRAY(SELECT name FROM retrying WHERE consumer_id = subscription) AS due
      FROM unnest(consumers) AS subscription
     CROSS JOIN LATERAL (
            SELECT array_agg(name ORDER BY name) AS names, array_agg(version ORDER BY name) AS versions,
                   bool_or(is_reprocessed) AS has_reprocessed
              FROM (SELECT concat_ws('/', effect_generation, partition, topic) AS name,
                           effect_generation > 0 AND sum(records) > 0 AS is_reprocessed,
                           -- A key can have records in several partitions, so a change in one can unblock another.
                           -- While a partition has records, its version therefore includes the whole topic's changes.
                           concat_ws('/', sum(changes),
                                     CASE WHEN sum(records) <> 0
                                          THEN sum(sum(changes)) OVER (PARTITION BY effect_generation, topic)
                                     END) AS version
                      FROM inbox_hold_count WHERE consumer_id = subscription
                     GROUP BY effect_generation, topic, partition) AS counts) AS stored;
END $$;
