-- Lets the idle consumers of a process share one query, in place of several polls each. The query returns a digest of
-- everything that a consumer would poll for, and the consumer polls only when its digest has changed. The digest is
-- only compared, never decoded, so the functions that build its input just concatenate rows as text.
--
-- Entry point: `inbox_heartbeat`, at the end of this file, which a process with idle consumers calls.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `inbox_hold_count` has several rows for each partition. Their `records` add up to its number of stored records, and
--   the sum of their `changes` rises whenever those are written.
-- - The epoch changes when the database is restarted or restored (`inbox_epoch`).
SET LOCAL search_path = countersign, pg_temp;

-- Returns the part of the digest's input that all subscriptions share.
CREATE OR REPLACE FUNCTION shared_consumer_state() RETURNS text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN concat(
        -- Whether this is still the same database, and not a restored or copied one.
        inbox_epoch(), database_instance(), (SELECT count(*) FROM outbox_former_store),
        -- Whether it, or a copy of it, is entitled to each Kafka consumer group.
        ARRAY(SELECT (group_id, cluster_id, instance, rank, rival_rank, refused_since) FROM inbox_group
               ORDER BY group_id, cluster_id),
        -- Each destination's current topic, and its former ones.
        ARRAY(SELECT (destination, topic) FROM outbox_destination ORDER BY destination),
        ARRAY(SELECT (destination, incarnation, topic) FROM outbox_topic ORDER BY destination, incarnation));
END $$;

-- Returns the part of the digest's input that belongs to one subscription, apart from its stored records.
CREATE OR REPLACE FUNCTION subscription_state(subscription text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN concat(
        -- Its topics.
        ARRAY(SELECT s FROM inbox_subscription s WHERE consumer_id = subscription ORDER BY topic),
        -- Its offset in each partition, and whether that was reset or is stalled.
        ARRAY(SELECT (topic, partition, group_id, next_offset, end_offset, truncated, reset_revision, reason)
                FROM inbox_partition WHERE consumer_id = subscription ORDER BY topic, partition),
        -- The lists of accepted contracts that are still in force.
        ARRAY(SELECT (topic, number) FROM inbox_filter
               WHERE consumer_id = subscription AND until_offsets IS NULL ORDER BY topic, number),
        -- An operator's pause.
        ARRAY(SELECT p FROM inbox_pause p WHERE consumer_id = subscription));
END $$;

-- Returns the partitions in which a subscription has had stored records, each named `GENERATION/PARTITION/TOPIC`. For
-- each of them, `versions` has a value that changes whenever one of its records may have been unblocked.
CREATE OR REPLACE FUNCTION stored_partitions(subscription text, OUT names text[], OUT versions text[],
                                             OUT has_replayed_records boolean)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    WITH by_partition AS (
        SELECT effect_generation, topic, partition, sum(records) AS records, sum(changes) AS changes
          FROM inbox_hold_count WHERE consumer_id = subscription
         GROUP BY effect_generation, topic, partition
    ), with_topic AS (
        SELECT *, sum(changes) OVER (PARTITION BY effect_generation, topic) AS topic_changes FROM by_partition
    ), versioned AS (
        -- A key can have records in several partitions, so a change in one can unblock another. While a partition has
        -- records, its version therefore includes the whole topic's changes.
        SELECT concat_ws('/', effect_generation, partition, topic) AS name,
               concat_ws('/', changes, CASE WHEN records <> 0 THEN topic_changes END) AS version,
               effect_generation > 0 AND records > 0 AS is_replayed
          FROM with_topic
    )
    SELECT coalesce(array_agg(name ORDER BY name), '{}'), coalesce(array_agg(version ORDER BY name), '{}'),
           coalesce(bool_or(is_replayed), false)
      INTO names, versions, has_replayed_records
      FROM versioned;
END $$;

-- Returns one row for each subscription. It waits for no row lock, and reads no record that waits behind another.
--
-- - `epoch`: the database's epoch.
-- - `digest`: a hash of all the state that a consumer polls for.
-- - `has_replays`: whether a replay is running, has yet to be counted for its preview, or has left stored records.
-- - `partitions` and `versions`: see `stored_partitions`.
-- - `due`: the partitions with a retry that is due within two seconds, and so before the next call.
CREATE OR REPLACE FUNCTION inbox_heartbeat(consumers text[])
    RETURNS TABLE (consumer text, epoch text, digest text, has_replays boolean, partitions text[], versions text[],
                   due text[])
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    soon         timestamptz := clock_timestamp() + interval '2 seconds';
    shared_state text := shared_consumer_state();
BEGIN
    -- This regular call also does the counts' housekeeping, which changes none of their sums.
    PERFORM merge_hold_counts(consumers);

    RETURN QUERY
    WITH retrying AS MATERIALIZED (
        -- The partitions with a due retry. The order steers the planner to the index on `retry_at`.
        SELECT DISTINCT consumer_id, concat_ws('/', effect_generation, partition, topic) AS name
          FROM (SELECT consumer_id, effect_generation, partition, topic FROM inbox_hold WHERE retry_at <= soon
                 ORDER BY retry_at) AS h
    )
    SELECT subscription AS consumer,
           inbox_epoch() AS epoch,
           encode(sha256(convert_to(polled_state, 'UTF8')), 'hex') AS digest,
           stored.has_replayed_records OR EXISTS (
               SELECT FROM inbox_replay r
                WHERE r.consumer_id = subscription
                  AND (r.state = 'RUNNING' OR (r.state = 'PREVIEWED' AND r.parts IS NULL))) AS has_replays,
           stored.names AS partitions,
           stored.versions,
           ARRAY(SELECT name FROM retrying WHERE consumer_id = subscription) AS due
      FROM unnest(consumers) AS subscription
     CROSS JOIN LATERAL stored_partitions(subscription) AS stored
     CROSS JOIN LATERAL concat(shared_state, stored.names, stored.versions, subscription_state(subscription))
        AS polled_state;
END $$;
