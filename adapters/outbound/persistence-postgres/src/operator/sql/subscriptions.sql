-- Returns the state and backlog of each subscription, by topic.
--
-- The members of its consumer group report on their partitions every 2 seconds, and less often while their requests to
-- the brokers time out. A member without partitions cannot report, so the findings of the relays that run webhook
-- subscriptions count too (`stalled`).
WITH stalled AS MATERIALIZED (
    SELECT finding ->> 'subscription' AS consumer_id, min(finding ->> 'text') AS reason
      FROM countersign.live_relays() AS r, jsonb_array_elements(r.findings) AS finding
     WHERE finding ->> 'code' = 'CONSUMER_WAITS' GROUP BY 1
)
SELECT s.consumer_id, s.topic, s.group_id, s.cluster_id, s.topic_id, s.loss, pause.is_paused,
       s.worker_contracts IS NOT NULL AS has_workers,
       reports.partitions, reports.unread, reports.reported_at, h.stored, h.held, h.retrying,
       CASE WHEN s.found_cluster_id IS NOT NULL THEN 'CLUSTER_CHANGED'
            WHEN reports.truncated THEN 'LOG_TRUNCATED'
            WHEN stalled.reason IS NOT NULL THEN 'STALLED'
            WHEN reports.live IS NOT TRUE THEN 'INACTIVE'
            WHEN reports.reason IS NOT NULL THEN 'STALLED'
            WHEN pause.is_paused THEN CASE WHEN reports.paused THEN 'PAUSED' ELSE 'PAUSE_PENDING' END
            ELSE 'ACTIVE' END AS state,
       coalesce(cause.reason, reports.reason) AS reason,
       coalesce(to_json(CASE WHEN cause.reason IS NULL THEN reports.stalls END), '[]')::text AS stalls
  FROM countersign.inbox_subscription s
  LEFT JOIN stalled ON stalled.consumer_id = s.consumer_id AND s.moved_to IS NULL
 CROSS JOIN LATERAL (SELECT EXISTS (SELECT FROM countersign.inbox_pause u
                                     WHERE u.consumer_id = s.consumer_id AND u.resumed_at IS NULL)) AS pause (is_paused)
 -- The members' reports, summed over the partitions. A `reason` says why one is not progressing, and has a `kind`.
 CROSS JOIN LATERAL (
        SELECT coalesce(sum(greatest(end_offset - next_offset - ahead.stored, 0)), 0)::bigint AS unread,
               coalesce(max(i.partition) + 1, 0)::bigint AS partitions,
               bool_or(truncated) AS truncated,
               max(reported_at) > clock_timestamp() - interval '1 minute' AS live,
               (extract(epoch FROM max(reported_at)) * 1000000)::bigint AS reported_at,
               string_agg(DISTINCT reason, '; ') FILTER (WHERE kind <> 'PAUSED') AS reason,
               array_agg(DISTINCT kind) FILTER (WHERE kind <> 'PAUSED') AS stalls,
               bool_and(kind IS NOT DISTINCT FROM 'PAUSED') AS paused
          FROM countersign.inbox_partition i CROSS JOIN countersign.stall_kind(i.reason) AS kind
         -- Keys finish out of order, so records past the committed offset can be stored already.
         CROSS JOIN LATERAL (
                SELECT count(*) AS stored FROM countersign.inbox_hold h
                 WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition)
                     = (i.consumer_id, 0, i.topic, i.partition)
                   AND h.record_offset >= i.next_offset) AS ahead
         WHERE consumer_id = s.consumer_id AND topic = s.topic) AS reports
 -- The records that are stored for a later attempt. Effect generation 0 is normal delivery, as opposed to a replay.
 CROSS JOIN LATERAL (
        SELECT count(*) AS stored, count(*) FILTER (WHERE is_held) AS held,
               count(*) FILTER (WHERE is_retrying) AS retrying
          FROM countersign.inbox_stored_record
         WHERE consumer_id = s.consumer_id AND effect_generation = 0 AND topic = s.topic) AS h
 -- A cause that explains more than the members' own reports.
 CROSS JOIN LATERAL (
        SELECT coalesce('the offsets belong to cluster ' || s.cluster_id || ', the brokers to ' || s.found_cluster_id,
                        (SELECT 'this database may be a copy (DATABASE_COPY)' FROM countersign.reported_copy()),
                        (SELECT 'this database is refused as a copy (DATABASE_COPY)' FROM countersign.inbox_group
                          WHERE group_id = s.group_id COLLATE "C" AND refused_since IS NOT NULL LIMIT 1),
                        CASE WHEN reports.live IS NOT TRUE OR reports.reason IS NULL THEN stalled.reason END,
                        CASE WHEN h.stored > 0 AND reports.live IS NOT TRUE
                             THEN 'no process delivers its stored records; start one, or run `countersign subscriptions retire '
                                  || s.consumer_id || '`' END) AS reason) AS cause
 -- A topic that the subscription has left is listed only while something remains to be done there.
 WHERE s.moved_to IS NULL OR h.stored > 0 OR reports.live AND reports.unread > 0
 ORDER BY s.consumer_id, s.topic
