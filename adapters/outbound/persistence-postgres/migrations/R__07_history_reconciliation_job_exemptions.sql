-- Tells reconciliation about the events that it cannot check, so that it reports no false discrepancy: those that
-- retention deletes, that were imported, or that a copy of a database has inherited. Reconciliation is the job that
-- checks that every event reached its topic and its subscriptions (R__07_history_reconciliation_job.sql).
--
-- Retention calls `note_expiry`, and the other functions are triggers. They change the job's two tables:
-- - `outbox_reconciliation` has one row. Events whose position (their number in the outbox) is below `start_position`
--   are not checked. A topic record from before `expired_before` is not reported as unexplained if its event is not in
--   the outbox, because retention may have deleted that.
-- - `outbox_account` has the progress of each check: of a subscription, or of a destination's publication if
--   `consumer_id` is empty. Events below `checked_below` have been examined. Those of them that may still arrive are
--   listed in `in_transit`. An advisory lock on the destination's name serializes all changes to its accounts.
SET LOCAL search_path = countersign, pg_temp;

-- Accounts for the events that retention is about to delete, which were resolved before `cutoff`. It advances
-- `expired_before`, so that their records are not reported as unexplained. Each account adds those that it has not
-- examined, or that are in transit, to its count `expired`.
CREATE OR REPLACE FUNCTION note_expiry(positions bigint[], cutoff timestamptz) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    affected_destinations text[];
BEGIN
    IF positions IS NULL OR positions = '{}' THEN
        RETURN;
    END IF;

    -- The minute allows for the difference between the database's clock and the relay's.
    UPDATE outbox_reconciliation SET expired_before = greatest(expired_before, cutoff + interval '1 minute');

    -- The destinations that have no account yet, or one that may lack a result for these events.
    affected_destinations := ARRAY(
        SELECT DISTINCT d.destination FROM outbox_destination d LEFT JOIN outbox_account a USING (destination)
         WHERE (a.destination IS NULL OR a.checked_below <= (SELECT max(expiring) FROM unnest(positions) AS expiring)
                OR EXISTS (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions)))
           AND NOT is_retired(d.destination) ORDER BY 1);

    -- Keep the job from changing these accounts. Locking their rows in order would not prevent a deadlock with it,
    -- because one transaction calls this function repeatedly.
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name))
      FROM unnest(affected_destinations) AS name;

    -- Open the missing publication accounts, so that they can keep the count.
    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', r.start_position
      FROM unnest(affected_destinations) AS name, outbox_reconciliation r
        ON CONFLICT DO NOTHING;

    -- For each account, count the expiring events of its destination that are unexamined or in transit. `OFFSET 0`
    -- keeps the subquery from being flattened, so that each count is computed once.
    UPDATE outbox_account a SET expired = a.expired + counted.events
      FROM (SELECT a.destination, a.consumer_id, (
                SELECT count(*) FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE c.destination = a.destination AND e.position = ANY (ARRAY(
                        SELECT expiring FROM unnest(positions) AS expiring WHERE expiring >= a.checked_below
                         UNION (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions))))) AS events
              FROM outbox_account a WHERE a.destination = ANY (affected_destinations) OFFSET 0) AS counted
     WHERE (a.destination, a.consumer_id) = (counted.destination, counted.consumer_id) AND counted.events > 0;
END $$;

-- Exempts the events of the prototype's tables (layout 1) from reconciliation, once they are all imported. They may
-- have no delivery history, and layout 1 deleted events by its own retention.
CREATE OR REPLACE FUNCTION skip_imported_events() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)),
           expired_before = greatest(expired_before, clock_timestamp());
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_imported_events AFTER UPDATE OF phase ON layout1_import FOR EACH ROW
    WHEN (old.phase = 'EVENTS' AND new.phase <> 'EVENTS') EXECUTE FUNCTION skip_imported_events();

-- Restarts reconciliation after the existing events when `countersign outbox detach` gives a copy of a database its own
-- store id. The original answers for the inherited events, and for the findings of the inherited reports.
CREATE OR REPLACE FUNCTION skip_inherited_events() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)),
           expired_before = clock_timestamp();
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(destination))
      FROM outbox_destination;
    DELETE FROM outbox_account;
    DELETE FROM outbox_discrepancy;
    -- A null marks a topic verification's report as fully processed, so its findings do not become discrepancies again.
    UPDATE outbox_verification SET imported_to = NULL;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_inherited_events AFTER UPDATE OF store_id ON outbox_gate FOR EACH ROW
    WHEN (old.store_id <> new.store_id) EXECUTE FUNCTION skip_inherited_events();
