-- Guards a cutover, which changes the system that publishes the outbox. It fences out a second runner, and rejects
-- manual changes that would corrupt the cutover.
--
-- Entry points, and their callers:
-- - `enter_cutover`, `commit_cutover`, `append_sentinel` and `sentinel_status`: `countersign cutover run`.
-- - `cutover_runner_alive`: the cutover's status.
-- - `guard_gate`: a trigger on `outbox_gate`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A cutover's row is RUNNING or ABORTING while it is in progress. Once it is `committed`, it cannot be aborted.
-- - The runner is the process that performs the cutover. `run` is its fencing token, which a later runner replaces.
-- - A sentinel is an event that the cutover appends to see that a publisher has got that far.
-- - A managed CDC connector is a Debezium connector that Countersign has registered and monitors.
-- - Our SQLSTATEs are CS001 (the request is rejected) and CS010 (the gate must not change now).
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a process holds the runner's advisory lock, whose key is the oid of the table `cutover` and 0.
CREATE OR REPLACE FUNCTION cutover_runner_alive() RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
                    WHERE l.locktype = 'advisory' AND l.classid = 'cutover'::regclass AND l.objid = 0 AND l.granted)
$$;

-- Lets the caller's transaction change the gate, if `run` is the current runner's token. It marks the transaction
-- with a setting that `guard_gate` reads. It takes no lock, so the runner can record progress while that
-- transaction is open.
CREATE OR REPLACE FUNCTION enter_cutover(id bigint, run bigint) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM countersign.cutover c WHERE (c.id, c.run) = (enter_cutover.id, enter_cutover.run)) THEN
        RAISE EXCEPTION 'another process has taken over cutover %', id USING ERRCODE = 'CS001';
    END IF;
    PERFORM set_config('countersign.cutover', id::text, true);
END $$;

-- Passes the point of no return in the caller's transaction. The row lock decides a race with an abort.
CREATE OR REPLACE FUNCTION commit_cutover(id bigint, run bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE cutover c SET committed = true
     WHERE (c.id, c.run) = (commit_cutover.id, commit_cutover.run) AND c.state = 'RUNNING';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'another process has taken over or aborted cutover %', id USING ERRCODE = 'CS001';
    END IF;
END $$;

-- Rejects changes to the gate that would corrupt a cutover (CS010). It is a trigger, so it binds every statement.
-- Unfreezing is allowed once the runner has died, because a resumed run freezes again.
CREATE OR REPLACE FUNCTION guard_gate() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active_cutover  bigint := (SELECT id FROM cutover WHERE state IN ('RUNNING', 'ABORTING'));
    by_runner       boolean := coalesce(current_setting('countersign.cutover', true) = active_cutover::text, false);
    switches        boolean := (new.epoch, new.authority) <> (old.epoch, old.authority);
    unfreezes       boolean := old.admission = 'FROZEN' AND new.admission = 'OPEN';
    -- A destination whose events stay in PostgreSQL, as a log, instead of going to Kafka.
    log_destination text := (SELECT min(destination) FROM outbox_destination
                              WHERE is_log(topic) AND NOT is_retired(destination));
BEGIN
    IF active_cutover IS NOT NULL AND NOT by_runner THEN
        IF switches THEN
            RAISE EXCEPTION 'cutover % is in progress; finish or abort it before switching the publication authority',
                active_cutover USING ERRCODE = 'CS010';
        ELSIF unfreezes AND cutover_runner_alive() THEN
            RAISE EXCEPTION 'cutover % is running and needs appends frozen; wait for it or stop its process',
                active_cutover USING ERRCODE = 'CS010';
        END IF;
    END IF;

    -- Only a cutover to polling stops the connector first, and proves or backfills its events.
    IF switches AND cdc_is_active()
       AND NOT (by_runner AND (SELECT kind = 'to-polling' FROM cutover WHERE id = active_cutover)) THEN
        RAISE EXCEPTION 'a managed CDC connector is the publisher; switch with `countersign cutover plan --to polling`'
            USING ERRCODE = 'CS010';
    END IF;

    -- Another publisher would take the events of every destination.
    IF switches AND new.authority <> 'POLLING_V2' AND log_destination IS NOT NULL THEN
        RAISE EXCEPTION 'only the relay can publish to PostgreSQL, which is the broker of %; '
                        'move that destination to Kafka first', log_destination
            USING ERRCODE = 'CS010';
    END IF;

    -- If a cutover froze appends, record for how long.
    IF unfreezes THEN
        UPDATE cutover SET frozen_at = NULL, freeze_millis = extract(epoch FROM clock_timestamp() - frozen_at) * 1000
         WHERE frozen_at IS NOT NULL;
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER guard_gate BEFORE UPDATE ON outbox_gate FOR EACH ROW EXECUTE FUNCTION guard_gate();

-- Appends a cutover's sentinel unless it exists, even while appends are frozen. It opens the sentinel's route and
-- closes it again, so only this transaction sees it open. The event has a tenant only if the route requires one.
CREATE OR REPLACE FUNCTION append_sentinel(cutover bigint, id text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    contract   CONSTANT text := 'countersign.cutover.sentinel';
    was_closed boolean;
BEGIN
    IF EXISTS (SELECT FROM outbox_event WHERE event_id = id) THEN
        RETURN;
    END IF;
    UPDATE outbox_route SET open = true WHERE contract_id = contract AND NOT open;
    was_closed := FOUND;
    PERFORM append(contract, cutover::text, format('{"cutover":%s}', cutover), event_id => id,
                   tenant_id => (SELECT 'countersign' FROM outbox_route
                                  WHERE contract_id = contract AND tenants = 'required'),
                   schema_sha256 => (SELECT schema_sha256 FROM outbox_route WHERE contract_id = contract));
    UPDATE outbox_route SET open = false WHERE contract_id = contract AND was_closed;
END $$;

-- Returns a sentinel's delivery state and hash, and whether an event that was appended before it is still pending.
CREATE OR REPLACE FUNCTION sentinel_status(id text)
    RETURNS TABLE (state text, envelope_sha256 text, earlier_pending boolean)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.state, encode(e.envelope_sha256, 'hex'),
           EXISTS (SELECT FROM outbox_waiting w WHERE w.position < e.position)
      FROM outbox_event e JOIN outbox_status s USING (position)
     WHERE e.event_id = id AND e.contract_id = 'countersign.cutover.sentinel'
$$;
