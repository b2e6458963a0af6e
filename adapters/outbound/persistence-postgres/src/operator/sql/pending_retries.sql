-- The oldest records in backoff: $1 in all, and at most $2 per subscription.
SELECT h.* FROM countersign.inbox_subscription s
 CROSS JOIN LATERAL (
        SELECT consumer_id, effect_generation, topic, partition, record_offset, event_id, attempts, came,
               (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros
          FROM countersign.inbox_stored_record
         WHERE consumer_id = s.consumer_id AND topic = s.topic AND is_retrying
         ORDER BY came LIMIT $2) AS h
 ORDER BY h.came LIMIT $1
