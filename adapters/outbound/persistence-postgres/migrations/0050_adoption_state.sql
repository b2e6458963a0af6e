-- Where each adopted table's queue begins, and what its former connector would have done.
SET LOCAL search_path = countersign, pg_temp;

-- No waiting row has a number below `floor`. The transactions that drew the numbers up to `closed` have ended, and that holds up to
-- `closing` once `writers` have. A row is replaced instead of updated, so that an old snapshot leaves no chain of versions to follow.
-- It is valid only for the `numbering` under which it was written.
CREATE TABLE outbox_adopted_floor (
    adoption  text   NOT NULL,
    revision  bigint NOT NULL,
    numbering text   NOT NULL,
    floor     bigint NOT NULL,
    closed    bigint NOT NULL,
    closing   bigint NOT NULL,
    writers   text[] NOT NULL,
    PRIMARY KEY (adoption, revision)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Written before a handover, so it can precede its row in `outbox_adoption`. `lists` is `application_core::adopt::TableLists`.
-- `failover` means that the connector's slot was synchronized to standbys.
CREATE TABLE outbox_adoption_source (
    adoption text    NOT NULL PRIMARY KEY,
    lists    jsonb,
    failover boolean NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- Every insert, inside the application's commit, parsed this check.
ALTER TABLE outbox_adopted_row DROP CONSTRAINT IF EXISTS outbox_adopted_row_state_check;
