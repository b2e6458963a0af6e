-- A step of a verification, which compares a topic with the delivered events that it should
-- contain. $1 is the report and $2 the run. `OFFSET 0` forces an index lookup per row.
--
-- The next expected events, each with the topic incarnation that was current when it was sent. The
-- first incarnation covers all earlier sends. An event that the verified topic owes gets that
-- topic's name and no cluster. It owes those since the oldest incarnation that it mirrors, and
-- those that went to another cluster after it had first been used.
WITH incarnation AS MATERIALIZED (
    SELECT t.*, v.topic AS verified_topic,
           t.incarnation >= oldest.incarnation AND (t.topic = v.topic OR oldest.topic <> v.topic)
           OR t.topic = v.topic AND EXISTS (
                SELECT FROM countersign.outbox_topic same
                 WHERE (same.destination, same.topic) = (t.destination, t.topic) AND same.incarnation <= t.incarnation
                   AND same.cluster_id = (SELECT cluster_id FROM countersign.outbox_topic WHERE destination = t.destination
                                           ORDER BY incarnation DESC LIMIT 1)) AS owed
      FROM countersign.outbox_verification v JOIN countersign.outbox_topic t USING (destination)
      LEFT JOIN countersign.outbox_topic oldest ON (oldest.destination, oldest.incarnation) = (v.destination, v.oldest_incarnation)
     WHERE v.report_id = $1
)
SELECT x.position, x.partition, x.record_offset, x.id_found, x.superseded, t.topic_id,
       CASE WHEN x.position < (SELECT countersign.journal_end()) THEN '' WHEN t.owed THEN t.verified_topic ELSE t.topic END AS topic,
       CASE WHEN t.owed IS NOT TRUE THEN t.cluster_id END AS cluster_id,
       least(x.record_at, (extract(epoch FROM coalesce(x.sent_at, e.created_at, now())) * 1000)::bigint) AS timestamp,
       (SELECT least(d.record_at, (extract(epoch FROM d.sent_at) * 1000)::bigint)
          FROM countersign.outbox_verification_expected d
         WHERE d.tombstone AND d.key_hash = x.key_hash AND d.position + 0 >= x.position AND d.run + 0 = x.run
         ORDER BY d.position + 0 LIMIT 1) AS tombstone_timestamp
  FROM (SELECT * FROM countersign.outbox_verification_expected WHERE run = $2 AND position > $3 ORDER BY position LIMIT 4000) AS x
  LEFT JOIN LATERAL (SELECT created_at FROM countersign.outbox_event WHERE position = x.position OFFSET 0) AS e ON true
  LEFT JOIN LATERAL (
        SELECT * FROM incarnation
         WHERE (incarnation = 1 OR coalesce(first_seen_tick <= x.sent_tick, after_position < x.position, first_seen_at <= e.created_at))
         ORDER BY incarnation DESC LIMIT 1) AS t ON true
 ORDER BY x.position
