-- Records that destination $1 uses topic $2, with cluster id $3 and topic id $4. An incarnation is
-- one lifetime of a topic, so a recreated topic starts another.
--
-- Extends a destination's latest incarnation or starts the next. A broker with stale metadata can
-- report a topic id that has been replaced already; that is ignored, and so is a cluster that the
-- destination is not served on.
WITH latest AS MATERIALIZED (
    SELECT incarnation, topic = $2 AND (cluster_id = $3) IS NOT FALSE AS same_place,
           (topic_id = $4) IS NOT FALSE AS same_id
      FROM countersign.outbox_topic WHERE destination = $1 ORDER BY incarnation DESC LIMIT 1
), extended AS (
    UPDATE countersign.outbox_topic t
       SET last_seen_at = DEFAULT, last_seen_tick = DEFAULT, cluster_id = coalesce(t.cluster_id, $3),
           topic_id = coalesce(t.topic_id, $4)
      FROM latest WHERE t.destination = $1 AND t.incarnation = latest.incarnation AND same_place AND same_id
)
INSERT INTO countersign.outbox_topic (destination, incarnation, topic, cluster_id, topic_id, after_position)
SELECT $1, coalesce((SELECT incarnation FROM latest), 0) + 1, $2, $3, $4,
       (SELECT coalesce(max(position), 0) FROM countersign.outbox_event)
 WHERE countersign.is_active_cluster($1, $3)
   AND NOT EXISTS (SELECT FROM latest
                    WHERE same_place
                      AND (same_id OR EXISTS (SELECT FROM countersign.outbox_topic
                                               WHERE destination = $1 AND topic_id = $4)))
    ON CONFLICT DO NOTHING
