-- The oldest records in backoff: $1 in all, and at most $2 per subscription.
SELECT h.* FROM countersign.inbox_subscription s
 CROSS JOIN LATERAL (
        SELECT consumer_id, effect_generation, topic, partition, record_offset, event_id, attempts, came,
               (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros
          FROM countersign.inbox_hold
         WHERE consumer_id = s.consumer_id AND topic = s.topic AND trouble IS NULL AND retry_at IS NOT NULL
         ORDER BY came LIMIT $2) AS h
 ORDER BY h.came LIMIT $1
