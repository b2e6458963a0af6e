-- Optional rules for appends (A10). Unlike a contract's terms, they may change.
SET LOCAL search_path = countersign, pg_temp;

-- `requires_sequence` is stored only here, because `outbox_contract` is immutable.
ALTER TABLE outbox_route
    ADD COLUMN IF NOT EXISTS requires_sequence boolean NOT NULL DEFAULT false,
    ADD COLUMN IF NOT EXISTS requires_validation boolean NOT NULL DEFAULT false;
ALTER TABLE outbox_destination ADD COLUMN IF NOT EXISTS requires_validation boolean NOT NULL DEFAULT false;
