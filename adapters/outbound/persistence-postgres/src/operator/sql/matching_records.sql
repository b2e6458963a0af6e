-- The first part of a statement, which record_counts.sql or record_page.sql completes. `matching` has the records that
-- consumers have failed to apply. `since` is when each was stored, in Unix microseconds.
--
-- $1: true for held records, and false for retrying ones
-- $2 to $4: the subscription, contract and cause, where null matches all
-- $5: a single record, as `SUBSCRIPTION[@GENERATION]:TOPIC:PARTITION:OFFSET`, or null
WITH matching AS NOT MATERIALIZED (
    SELECT *, (extract(epoch FROM stored_at) * 1000000)::bigint AS since FROM countersign.inbox_failed_record
     WHERE is_held = $1 AND ($2::text IS NULL OR consumer_id = $2) AND ($3::text IS NULL OR contract_id = $3)
       AND ($4::text IS NULL OR cause = $4)
       AND ($5::text IS NULL
            OR concat_ws(':', concat_ws('@', consumer_id, nullif(effect_generation, 0)), topic, partition,
                         record_offset) = $5)
)
