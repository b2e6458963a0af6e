-- Records the contracts that the replicas of a subscription accept, which differ during a rolling deploy.
--
-- Invariant: a replica does not pass a record that an open filter accepts. Closing a filter therefore ends both the
-- wait for its records and reconciliation's claim to them, at the same offsets.
--
-- Entry points, and their callers:
-- - `record_filter` and `peer_contracts`: each replica, while it runs.
-- - `filter_accepts` and `filter_covers`: reconciliation and an event's history.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A filter (`inbox_filter`) is the contracts that a subscription's replicas accept, over a range of offsets. It is
--   open while the range has no end.
-- - A tick is a value of the logical clock, which orders actions even if the real clock is set back.
SET LOCAL search_path = countersign, pg_temp;

-- The contract `*` stands for all.
CREATE OR REPLACE FUNCTION filter_accepts(contracts text[], contract text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN contract = ANY (contracts) OR '*' = ANY (contracts);

CREATE OR REPLACE FUNCTION filter_covers(from_offsets bigint[], until_offsets bigint[], part integer,
                                         record_offset bigint)
    RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN record_offset >= coalesce(from_offsets[part + 1], 0)
       AND (until_offsets IS NULL OR record_offset < coalesce(until_offsets[part + 1], 0));

-- The distance of a time from now, in either direction, because the clock can be set back.
CREATE OR REPLACE FUNCTION seconds_from_now(moment timestamptz) RETURNS numeric LANGUAGE sql
    RETURN abs(extract(epoch FROM clock_timestamp() - moment));

-- Records that a replica accepts these contracts. `next_offsets` is its group's position. A filter that no replica has
-- renewed for a minute is closed there, but only by a replica that was able to renew its own during that minute.
CREATE OR REPLACE FUNCTION record_filter(consumer text, topic_name text, cluster text, id text, accepted text[],
                                         next_offsets bigint[])
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    own inbox_filter;
BEGIN
    PERFORM FROM inbox_subscription s WHERE (s.consumer_id, s.topic) = (consumer, topic_name) FOR NO KEY UPDATE;
    UPDATE inbox_filter f
       SET last_seen_at = clock_timestamp(), last_seen_tick = DEFAULT,
           resumed_at = CASE WHEN seconds_from_now(f.last_seen_at) > 30 THEN clock_timestamp() ELSE f.resumed_at END
     WHERE (f.consumer_id, f.topic, f.contracts) = (consumer, topic_name, accepted) AND f.until_offsets IS NULL
       AND (f.cluster_id, f.topic_id) IS NOT DISTINCT FROM (cluster, id)
    RETURNING * INTO own;
    IF NOT FOUND THEN
        INSERT INTO inbox_filter (consumer_id, topic, number, cluster_id, topic_id, contracts, from_offsets)
        SELECT consumer, topic_name, coalesce(max(f.number), 0) + 1, cluster, id, accepted, next_offsets
          FROM inbox_filter f WHERE (f.consumer_id, f.topic) = (consumer, topic_name)
            ON CONFLICT DO NOTHING;
    ELSIF seconds_from_now(coalesce(own.resumed_at, own.first_seen_at)) > 60 THEN
        UPDATE inbox_filter f SET until_offsets = next_offsets
         WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
           AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE
           AND seconds_from_now(f.last_seen_at) > 60;

        -- A replica of 0.1.2 or earlier does not wait. What it filtered out is no longer owed once no replica accepts
        -- it.
        IF FOUND THEN
            DELETE FROM outbox_discrepancy d USING outbox_event e
             WHERE (d.consumer_id, d.kind, d.topic, d.position) = (consumer, 'NOT_CONSUMED', topic_name, e.position)
               AND (SELECT bool_or(NOT filter_accepts(f.contracts, e.contract_id)
                                   AND filter_covers(f.from_offsets, f.until_offsets, d.partition, d.record_offset))
                           AND NOT bool_or(filter_accepts(f.contracts, e.contract_id) AND f.until_offsets IS NULL)
                      FROM inbox_filter f
                     WHERE (f.consumer_id, f.topic) = (consumer, topic_name)
                       AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE);
        END IF;
    END IF;
END $$;

-- The contracts beyond `accepted` that open filters have, and whether the filters have differed for longer than it
-- takes to close one.
CREATE OR REPLACE FUNCTION peer_contracts(consumer text, topic_name text, cluster text, id text, accepted text[],
                                          OUT contracts text[], OUT is_overdue boolean)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(DISTINCT contract) FILTER (WHERE NOT filter_accepts(accepted, contract)), '{}'),
           -- A peer that keeps restarting must not postpone the report.
           coalesce(
               min(seconds_from_now(coalesce(CASE WHEN f.contracts = accepted THEN f.resumed_at END, f.first_seen_at)))
                 > 90, false)
      INTO contracts, is_overdue
      FROM inbox_filter f, unnest(f.contracts) AS contract
     WHERE (f.consumer_id, f.topic) = (consumer, topic_name) AND f.until_offsets IS NULL
       AND (f.cluster_id = cluster) IS NOT FALSE AND (f.topic_id = id) IS NOT FALSE;
END $$;
