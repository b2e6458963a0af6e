-- The next expected events, each with the topic incarnation that was current when it was sent. The first incarnation
-- covers all earlier sends.
SELECT x.position, x.partition, x.record_offset, x.id_found, x.superseded, t.topic, t.cluster_id, t.topic_id,
       least(x.record_at, (extract(epoch FROM coalesce(x.sent_at, e.created_at, now())) * 1000)::bigint) AS timestamp,
       (SELECT least(d.record_at, (extract(epoch FROM d.sent_at) * 1000)::bigint)
          FROM countersign.outbox_verification_expected d
         WHERE d.tombstone AND d.key_hash = x.key_hash AND d.position + 0 >= x.position AND d.run + 0 = x.run
         ORDER BY d.position + 0 LIMIT 1) AS tombstone_timestamp
  FROM (SELECT * FROM countersign.outbox_verification_expected WHERE run = $2 AND position > $3 ORDER BY position LIMIT 4000) AS x
  LEFT JOIN LATERAL (SELECT created_at FROM countersign.outbox_event WHERE position = x.position OFFSET 0) AS e ON true
  LEFT JOIN LATERAL (
        SELECT * FROM countersign.outbox_topic
         WHERE destination = (SELECT destination FROM countersign.outbox_verification WHERE report_id = $1)
           AND (incarnation = 1 OR coalesce(first_seen_tick <= x.sent_tick, after_position < x.position, first_seen_at <= e.created_at))
         ORDER BY incarnation DESC LIMIT 1) AS t ON true
 ORDER BY x.position
