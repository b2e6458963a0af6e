-- Adds a page of the events that a verification expects to find in its topic, and counts them in its report.
--
-- $1, $2: the verification and its run (attempt)
-- $3 to $7: parallel arrays of the events' outbox positions, the hashes of their records' content and key, whether each
--   is a tombstone, and the record timestamp that its payload sets, if any
WITH added AS (
    INSERT INTO countersign.outbox_verification_expected (run, position, content_hash, key_hash, tombstone, record_at)
    SELECT $2, * FROM unnest($3::bigint[], $4::bytea[], $5::bytea[], $6::boolean[], $7::bigint[])
)
UPDATE countersign.outbox_verification SET events = events + cardinality($3) WHERE report_id = $1
