-- Completes `erasure_needs_two_people`, which compares whole names: a local operator, `local:USER@HOST`, is the same
-- person as that user on another host or with a token. `is_same_person` in domain-core has the same rule.
SET LOCAL search_path = countersign, pg_temp;

-- NOT VALID: a finished erasure cannot be undone, so an existing row must not block the upgrade.
ALTER TABLE outbox_erasure
    DROP CONSTRAINT IF EXISTS erasure_needs_two_users,
    ADD CONSTRAINT erasure_needs_two_users CHECK (
        state NOT IN ('RUNNING', 'DONE') OR NOT (
            (approved_by LIKE 'local:%' OR requested_by LIKE 'local:%')
                AND lower(substring(approved_by, '^(?:local:)?([^@]*)')) = lower(substring(requested_by, '^(?:local:)?([^@]*)'))
            OR (approved_by LIKE 'local:%' OR applied_by LIKE 'local:%')
                AND lower(substring(approved_by, '^(?:local:)?([^@]*)')) = lower(substring(applied_by, '^(?:local:)?([^@]*)'))
        )) NOT VALID;
