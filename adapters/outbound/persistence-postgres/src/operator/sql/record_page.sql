-- Follows matching_records.sql: the oldest $8 after the cursor ($6, $7).
SELECT h.*, (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros,
       (SELECT count(*) FROM (
            SELECT FROM countersign.inbox_hold b
             WHERE h.is_held AND b.consumer_id = h.consumer_id AND b.effect_generation = h.effect_generation AND b.topic = h.topic
               AND b.scope = h.scope AND b.came > h.came
             LIMIT 1000) AS few) AS behind
  FROM (SELECT * FROM matching WHERE (since, came) > ($6, $7) ORDER BY stored_at, came LIMIT $8) AS h
 ORDER BY stored_at, came
