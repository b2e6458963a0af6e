-- Continues matching_records.sql. Returns the oldest $8 matching records after a cursor, which is the time $6 and the
-- arrival number (`came`) $7. For a held record, `behind` counts the later ones of its ordering key, up to 1,000.
SELECT h.*, (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros,
       (SELECT count(*) FROM (
            SELECT FROM countersign.inbox_hold later
             WHERE h.is_held AND later.consumer_id = h.consumer_id AND later.effect_generation = h.effect_generation
               AND later.topic = h.topic
               AND later.scope = h.scope AND later.came > h.came
             LIMIT 1000) AS limited) AS behind
  FROM (SELECT * FROM matching WHERE (since, came) > ($6, $7) ORDER BY stored_at, came LIMIT $8) AS h
 ORDER BY stored_at, came
