-- Records the contracts (event types) that the replicas of a subscription accept. They differ during a rolling deploy,
-- when an old replica must not discard an event that a new one would apply.
--
-- Invariant: a replica does not pass a record that another open filter accepts, but waits. Reconciliation, the job that
-- looks for lost events, expects the same records to be consumed. Closing a filter ends both, at the same offsets.
--
-- Entry points, and their callers:
-- - `record_filter` and `peer_contracts`: each replica, while it runs.
-- - `filter_accepts` and `filter_covers`: reconciliation and an event's history.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A subscription's replicas are its members.
-- - A filter (`inbox_filter`) is a set of contracts, shared by the replicas that accept exactly those. It applies from
--   `from_offsets` up to, but not including, `until_offsets`. Both have partition N at index N + 1.
-- - A filter is open while `until_offsets` is null, and closed afterwards.
-- - A renewal is a replica's call of `record_filter`, every 15 seconds. It sets `last_seen_at`, and `last_seen_tick`
--   from a logical clock. `resumed_at` is the first renewal after the latest interruption, or null.
-- - `cluster` and `id` are Kafka's cluster id and topic id. Either is null if the broker does not report it, and
--   `IS NOT FALSE` then lets it match any.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a filter's contracts include this one. The contract `*` stands for all.
CREATE OR REPLACE FUNCTION filter_accepts(contracts text[], contract text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN contract = ANY (contracts) OR '*' = ANY (contracts);

-- Returns whether an offset of partition `part` is in a filter's range. A partition that was added later has no
-- element, which counts as 0.
CREATE OR REPLACE FUNCTION filter_covers(from_offsets bigint[], until_offsets bigint[], part integer,
                                         record_offset bigint)
    RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN record_offset >= coalesce(from_offsets[part + 1], 0)
       AND (until_offsets IS NULL OR record_offset < coalesce(until_offsets[part + 1], 0));

-- Returns the distance of a time from now, in either direction, because the clock can be set back.
CREATE OR REPLACE FUNCTION seconds_from_now(moment timestamptz) RETURNS numeric LANGUAGE sql
    RETURN abs(extract(epoch FROM clock_timestamp() - moment));

-- Renews the open filter with the contracts `accepted`, or opens one at `next_offsets`, the consumer group's position.
-- It also closes, at those offsets, the filters that no replica has renewed for a minute. Only a replica that was able
-- to renew its own during that minute does so, because a database outage stops all renewals.
CREATE OR REPLACE FUNCTION record_filter(consumer text, topic_name text, cluster text, id text, accepted text[],
                                         next_offsets bigint[])
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- A gap of more than two renewal intervals is an interruption.
    interruption_seconds CONSTANT integer := 30;
    abandoned_seconds    CONSTANT integer := 60;
    own                  inbox_filter;
BEGIN
    -- The lock serializes the replicas.
    PERFORM FROM inbox_subscription s WHERE (s.consumer_id, s.topic) = (consumer, topic_name) FOR NO KEY UPDATE;

    -- Renew the caller's filter.
    UPDATE inbox_filter f
       SET last_seen_at = clock_timestamp(), last_seen_tick = DEFAULT,
           resumed_at = CASE WHEN seconds_from_now(f.last_seen_at) > interruption_seconds THEN clock_timestamp()
                             ELSE f.resumed_at END
     WHERE (f.consumer_id, f.topic, f.contracts) = (consumer, topic_name, accepted) AND f.until_offsets IS NULL
       AND (f.cluster_id, f.topic_id) IS NOT DISTINCT FROM (cluster, id)
    RETURNING * INTO own;

    IF NOT FOUND THEN
        -- There is none, so open it.
        INSERT INTO inbox_filter (consumer_id, topic, number, cluster_id, topic_id, contracts, from_offsets)
        SELECT consumer, topic_name, coalesce(max(f.number), 0) + 1, cluster, id, accepted, next_offsets
          FROM inbox_filter f WHERE (f.consumer_id, f.topic) = (consumer, topic_name)
            ON CONFLICT DO NOTHING;
    ELSIF seconds_from_now(coalesce(own.resumed_at, own.first_seen_at)) > abandoned_seconds THEN
        -- The caller has renewed without interruption for long enough, so close the abandoned filters.
        UPDATE inbox_filter f SET until_offsets = next_offsets
         WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
           AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE
           AND seconds_from_now(f.last_seen_at) > abandoned_seconds;
    END IF;
END $$;

-- Tells a replica which records it must not pass. `contracts` has those that open filters accept and `accepted` lacks.
-- `is_overdue` says that all open filters have existed for over 90 seconds. That is longer than it takes to close one,
-- so replicas with different filters are still running.
CREATE OR REPLACE FUNCTION peer_contracts(consumer text, topic_name text, cluster text, id text, accepted text[],
                                          OUT contracts text[], OUT is_overdue boolean)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(DISTINCT contract) FILTER (WHERE NOT filter_accepts(accepted, contract)), '{}'),
           -- Only the caller's own filter counts from its last interruption. A peer that keeps restarting must not
           -- postpone the report.
           coalesce(min(seconds_from_now(coalesce(CASE WHEN f.contracts = accepted THEN f.resumed_at END,
                                                  f.first_seen_at))) > 90,
                    false)
      INTO contracts, is_overdue
      FROM inbox_filter f, unnest(f.contracts) AS contract
     WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
       AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE;
END $$;
