-- Adds a page of events that run $2 expects to find in the topic, and counts them in report $1.
WITH added AS (
    INSERT INTO countersign.outbox_verification_expected (run, position, content_hash, key_hash, tombstone, record_at)
    SELECT $2, * FROM unnest($3::bigint[], $4::bytea[], $5::bytea[], $6::boolean[], $7::bigint[])
)
UPDATE countersign.outbox_verification SET events = events + cardinality($3) WHERE report_id = $1
