-- Consumers' held records, each with the number of records behind it in its ordering key (`scope`),
-- up to 1,000. The caller appends further conditions and the order.
SELECT consumer_id, effect_generation, topic, partition, record_offset, event_id, trouble, reason, released, row_version,
       (extract(epoch FROM stored_at) * 1000000)::bigint AS since,
       (SELECT count(*) FROM (
            SELECT FROM countersign.inbox_hold b
             WHERE b.consumer_id = h.consumer_id AND b.effect_generation = h.effect_generation AND b.topic = h.topic
               AND b.scope = h.scope AND b.came > h.came
             LIMIT 1000) AS few) AS behind
  FROM countersign.inbox_stored_record h
 WHERE is_held
