-- A step of a verification, which compares a topic with the delivered events that it should contain. Returns the next
-- 4,000 expected events that no record has matched, with the facts from which the caller explains their absence.
--
-- $1, $2: the verification and its run (attempt)
-- $3: the outbox position to start after
--
-- An incarnation (`outbox_topic`) is one lifetime of a destination's topic. Each event is returned with the topic of
-- the incarnation that it was sent to. If the verified topic must have that incarnation's events (`must_be_present`),
-- the event gets the verified topic's name and no cluster instead. Timestamps are in Unix milliseconds.
WITH incarnation AS MATERIALIZED (
    SELECT t.*, v.topic AS verified_topic,
           -- The verified topic mirrors every incarnation from the oldest of which it has an event...
           t.incarnation >= oldest.incarnation AND (t.topic = v.topic OR oldest.topic <> v.topic)
           -- ...and must have the events that went to its name, on any cluster, since its own cluster was first used.
           OR t.topic = v.topic AND EXISTS (
                SELECT FROM countersign.outbox_topic same
                 WHERE (same.destination, same.topic) = (t.destination, t.topic) AND same.incarnation <= t.incarnation
                   AND same.cluster_id = (SELECT cluster_id FROM countersign.outbox_topic
                                           WHERE destination = t.destination
                                           ORDER BY incarnation DESC LIMIT 1)) AS must_be_present
      FROM countersign.outbox_verification v JOIN countersign.outbox_topic t USING (destination)
      LEFT JOIN countersign.outbox_topic oldest
        ON (oldest.destination, oldest.incarnation) = (v.destination, v.oldest_incarnation)
     WHERE v.report_id = $1
)
SELECT expected.position, expected.partition, expected.record_offset, expected.id_found, expected.superseded,
       t.topic_id,
       -- `countersign dev` sent the events below `journal_end` to no topic.
       CASE WHEN expected.position < (SELECT countersign.journal_end()) THEN ''
            WHEN t.must_be_present THEN t.verified_topic
            ELSE t.topic END AS topic,
       CASE WHEN t.must_be_present IS NOT TRUE THEN t.cluster_id END AS cluster_id,
       least(expected.record_at, (extract(epoch FROM coalesce(expected.sent_at, e.created_at, now())) * 1000)::bigint)
           AS timestamp,
       -- The time of the key's next unmatched tombstone. `+ 0` leaves only the index of tombstones to the planner.
       (SELECT least(deletion.record_at, (extract(epoch FROM deletion.sent_at) * 1000)::bigint)
          FROM countersign.outbox_verification_expected deletion
         WHERE deletion.tombstone AND deletion.key_hash = expected.key_hash
           AND deletion.position + 0 >= expected.position AND deletion.run + 0 = expected.run
         ORDER BY deletion.position + 0 LIMIT 1) AS tombstone_timestamp
  FROM (SELECT * FROM countersign.outbox_verification_expected WHERE run = $2 AND position > $3
         ORDER BY position LIMIT 4000) AS expected
  LEFT JOIN LATERAL (SELECT created_at FROM countersign.outbox_event WHERE position = expected.position OFFSET 0) AS e
    ON true
  -- The latest incarnation that began before the send: by the logical clock if known, or else by position or by time.
  -- The first incarnation covers all earlier sends.
  LEFT JOIN LATERAL (
        SELECT * FROM incarnation
         WHERE (incarnation = 1
                OR coalesce(first_seen_tick <= expected.sent_tick, after_position < expected.position,
                            first_seen_at <= e.created_at))
         ORDER BY incarnation DESC LIMIT 1) AS t ON true
 ORDER BY expected.position
