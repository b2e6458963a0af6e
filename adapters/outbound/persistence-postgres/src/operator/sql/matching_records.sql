-- The held ($1) or retrying records of subscription $2, contract $3 and cause $4, or only record $5. Null matches all.
WITH matching AS NOT MATERIALIZED (
    SELECT *, (extract(epoch FROM stored_at) * 1000000)::bigint AS since FROM countersign.inbox_failed_record
     WHERE is_held = $1 AND ($2::text IS NULL OR consumer_id = $2) AND ($3::text IS NULL OR contract_id = $3) AND ($4::text IS NULL OR cause = $4)
       AND ($5::text IS NULL OR concat_ws(':', concat_ws('@', consumer_id, nullif(effect_generation, 0)), topic, partition, record_offset) = $5)
)
