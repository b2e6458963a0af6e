-- Each event's current state at each consumer.
SELECT DISTINCT ON (event_position, consumer_id, effect_generation)
       event_position, consumer_id, effect_generation, state, reason, topic, record_partition, record_offset, attempts,
       (extract(epoch FROM at) * 1000000)::bigint AS at_micros, (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros
  FROM countersign.consumer_outcomes($1)
 ORDER BY event_position, consumer_id, effect_generation, rank, at
