-- What the inbox keeps about other producers' records. No table is rewritten or scanned.
SET LOCAL search_path = countersign, pg_temp;

-- Null unless an id rule identified the record. See `are_twins`.
ALTER TABLE inbox_consumption ADD IF NOT EXISTS twin_hash bytea;
ALTER TABLE inbox_hold ADD IF NOT EXISTS twin_hash bytea;

ALTER TABLE inbox_subscription ADD IF NOT EXISTS unwraps_unions boolean;
