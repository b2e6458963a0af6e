-- Consumers' held records, each with the number of records behind it in its ordering key (`scope`),
-- up to 1,000. The caller appends further conditions and the order. `came` numbers the records by arrival,
-- and `trouble` is the class of the failure.
SELECT consumer_id, effect_generation, topic, partition, record_offset, event_id, trouble, reason, released,
       row_version,
       (extract(epoch FROM stored_at) * 1000000)::bigint AS since,
       (SELECT count(*) FROM (
            SELECT FROM countersign.inbox_hold later
             WHERE later.consumer_id = h.consumer_id AND later.effect_generation = h.effect_generation
               AND later.topic = h.topic
               AND later.scope = h.scope AND later.came > h.came
             LIMIT 1000) AS limited) AS behind
  FROM countersign.inbox_stored_record h
 WHERE is_held
