-- Returns the current state of the events at the outbox positions $1 at each consumer. `consumer_outcomes` can have
-- several rows for an event and consumer, of which the one with the lowest `rank` is current. Each replay that applies
-- events again has its own `effect_generation`.
SELECT DISTINCT ON (event_position, consumer_id, effect_generation)
       event_position, consumer_id, effect_generation, state, reason, topic, record_partition, record_offset, attempts,
       (extract(epoch FROM at) * 1000000)::bigint AS at_micros,
       (extract(epoch FROM retry_at) * 1000000)::bigint AS retry_micros,
       countersign.past_failures(event_position, consumer_id, effect_generation)::text AS past
  FROM countersign.consumer_outcomes($1)
 ORDER BY event_position, consumer_id, effect_generation, rank, at
