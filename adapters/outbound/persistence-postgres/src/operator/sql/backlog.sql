-- The outbox's backlog: its unresolved and failed events, blocked ordering keys, oldest event and
-- size on disk.
--
-- Counts up to $1 events of each kind. Each lane's oldest event has its own lookup, because a skip
-- scan over the queue's partitions would pass the same dead rows once for every lane.
--
-- A parked row at position 0 only marks a paused key.
WITH RECURSIVE waiting_lane (lane, position) AS MATERIALIZED (
    SELECT l.lane, first.position FROM countersign.outbox_lane l CROSS JOIN LATERAL (
        SELECT w.position FROM countersign.outbox_waiting w WHERE w.lane = l.lane ORDER BY w.position LIMIT 1
    ) AS first
), blocked_key (key) AS (
    -- A skip scan for the distinct keys that have parked events.
    (SELECT partition_key_text FROM countersign.outbox_parked WHERE position > 0 ORDER BY partition_key_text LIMIT 1)
    UNION ALL
    SELECT following.* FROM blocked_key CROSS JOIN LATERAL (
        SELECT p.partition_key_text FROM countersign.outbox_parked p
         WHERE p.partition_key_text > blocked_key.key AND p.position > 0 ORDER BY p.partition_key_text LIMIT 1
    ) AS following
), unverified AS NOT MATERIALIZED (
    -- Events that another system should have published, without proof. The condition is a range instead of an equality,
    -- so that only the index on state can provide this order.
    SELECT position FROM countersign.outbox_delivery
     WHERE state BETWEEN 'LEGACY_RECORDED_UNVERIFIED' AND 'LEGACY_RECORDED_UNVERIFIED' ORDER BY state, position
), queued AS MATERIALIZED (
    -- The captured rows of applications' adopted outbox tables, which are not events yet.
    SELECT coalesce(sum(waiting), 0)::bigint AS waiting, min(oldest) AS oldest FROM countersign.queued_backlog($1)
), oldest (position) AS (
    SELECT least((SELECT min(position) FROM waiting_lane),
                 (SELECT min(position) FROM countersign.outbox_parked WHERE position > 0),
                 (SELECT position FROM unverified LIMIT 1))
)
SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS at,
       (SELECT least(count(*) + (SELECT waiting FROM queued), $1) FROM (
            SELECT FROM (SELECT FROM countersign.outbox_waiting LIMIT $1) AS waiting
             UNION ALL
            SELECT FROM (SELECT FROM countersign.outbox_parked WHERE position > 0 LIMIT $1) AS parked
             UNION ALL
            SELECT FROM unverified
             LIMIT $1) AS unresolved) AS unresolved,
       (SELECT count(*) FROM (
            SELECT FROM countersign.outbox_delivery WHERE state = 'EXHAUSTED' LIMIT $1) AS exhausted) AS exhausted,
       (SELECT count(*) FROM (
            SELECT FROM countersign.outbox_delivery WHERE state = 'HOLD' LIMIT $1) AS held) AS held,
       (SELECT count(*) FROM (SELECT FROM blocked_key LIMIT 1000) AS found) AS scopes,
       (extract(epoch FROM least((SELECT e.created_at FROM countersign.outbox_event e JOIN oldest USING (position)),
                                 (SELECT q.oldest FROM queued q))) * 1000000)::bigint AS oldest,
       (SELECT coalesce(sum(countersign.table_bytes(oid)), 0)::bigint FROM pg_class
         WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r') AS store_bytes
