-- What consumers hold. Whether all of it or one record is meant, and in which order, follows.
SELECT consumer_id, effect_generation, topic, partition, record_offset, event_id, trouble, reason, released, row_version,
       (extract(epoch FROM stored_at) * 1000000)::bigint AS since,
       (SELECT count(*) FROM (
            SELECT FROM countersign.inbox_hold b
             WHERE b.consumer_id = h.consumer_id AND b.effect_generation = h.effect_generation AND b.topic = h.topic
               AND b.scope = h.scope AND b.came > h.came
             LIMIT 1000) AS few) AS behind
  FROM countersign.inbox_stored_record h
 WHERE is_held
