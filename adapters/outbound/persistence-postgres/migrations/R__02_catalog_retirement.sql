-- Retires contract versions, so that appends of them fail. A destination is retired with its last contract.
--
-- Entry points, and their callers:
-- - `set_retirement`: `countersign contracts retire` and `unretire`.
-- - `is_retired`: the status, the background jobs and reconciliation, which leave such a destination out.
-- - `trim_contract_uses`: retention.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A retired version's route has a `retired_reason`, and is not `open`. No route is open while appends are frozen.
-- - `outbox_contract_use` records the uses that `outbox_event` does not show: schedules, and events that were deleted.
-- - The sentinel is the contract of the marker events that a cutover to another publisher appends.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a page of a contract's events, newest first, and the cursor of the next page or null.
CREATE OR REPLACE FUNCTION newest_events(contract text, cursor bigint, OUT positions bigint[], OUT next bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT * INTO positions, next FROM search_events(
        jsonb_build_object('contract', contract), cursor, newest_first => true, most => 5000, patience => '0.5 s');
END $$;

-- Returns in `at` when a version was last appended, or null if none of its events is stored. If the search does not
-- reach the event in two seconds, `at` is an upper bound and `exact` is false.
CREATE OR REPLACE FUNCTION last_append(contract text, version integer, OUT at timestamptz, OUT exact boolean)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '2 s';
    page     bigint[];
    cursor   bigint;
BEGIN
    LOOP
        SELECT * INTO page, cursor FROM newest_events(contract, cursor);
        SELECT max(created_at) INTO at FROM outbox_event WHERE position = ANY (page) AND payload_version = version;
        exact := at IS NOT NULL OR cursor IS NULL;
        EXIT WHEN exact OR clock_timestamp() > deadline;
    END LOOP;

    -- The search has covered everything from `cursor` up, so the event is no later than the one just below it.
    IF NOT exact THEN
        SELECT created_at INTO at FROM outbox_event WHERE position < cursor ORDER BY position DESC LIMIT 1;
    END IF;
END $$;

-- Returns when a version was last scheduled, or appended as an event that has been deleted; null if
-- neither is on record.
CREATE OR REPLACE FUNCTION last_recorded_use(contract text, version integer) RETURNS timestamptz LANGUAGE sql STABLE
AS $$ SELECT max(used_at) FROM countersign.outbox_contract_use
       WHERE (contract_id, payload_version) = (contract, version) $$;

-- Deletes up to `most` rows of `outbox_contract_use` that a later use has superseded, and returns their number.
CREATE OR REPLACE FUNCTION trim_contract_uses(most bigint) RETURNS bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH gone AS (
        DELETE FROM outbox_contract_use WHERE ctid = ANY (ARRAY(
            -- All but the latest use of each version.
            SELECT earlier.ctid FROM outbox_contract c CROSS JOIN LATERAL (
                SELECT u.ctid FROM outbox_contract_use u
                 WHERE (u.contract_id, u.payload_version) = (c.contract_id, c.payload_version)
                 ORDER BY u.used_at DESC, u.id DESC OFFSET 1 LIMIT most) AS earlier LIMIT most))
        RETURNING 1
    )
    SELECT count(*) FROM gone
$$;

-- Returns what still uses a version, with the remedy, or null if nothing does.
CREATE OR REPLACE FUNCTION retirement_obstacle(route outbox_route) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN CASE
    WHEN route.contract_id = 'countersign.cutover.sentinel' THEN
        'Cutovers need this contract. It does not keep its destination from retiring.'
    -- An adopted table is an application's own outbox table. Its rows always become events of version 1.
    WHEN route.payload_version = 1
     AND EXISTS (SELECT FROM outbox_adoption, jsonb_each_text(mapping -> 'topics') WHERE value = route.contract_id) THEN
        'An adopted table uses this version. Check `countersign adopt status`.'
    -- A scheduled event with a null `attempt_at` is suspended, and is never sent.
    WHEN EXISTS (SELECT FROM outbox_scheduled
                  WHERE (contract_id, payload_version) = (route.contract_id, route.payload_version)
                    AND attempt_at IS NOT NULL) THEN
        'Scheduled events use this version. Wait for them or cancel them; `countersign scheduled list` shows them.'
    -- Unresolved events are pending, parked, unconfirmed under CDC, or without evidence of delivery.
    WHEN EXISTS (
        SELECT FROM (SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane)
                      WHERE l.destination = route.destination
                      UNION ALL SELECT position FROM outbox_parked
                      UNION ALL SELECT position FROM outbox_cdc_pending
                      UNION ALL SELECT position FROM outbox_delivery
                                 WHERE state = 'LEGACY_RECORDED_UNVERIFIED') AS unresolved
         WHERE (SELECT (contract_id, payload_version) = (route.contract_id, route.payload_version)
                  FROM outbox_event e WHERE e.position = unresolved.position)) THEN
        'Unresolved events use this version. Wait for their delivery, and resolve those in `countersign events list`.'
    END;
END $$;

-- Returns the later of an append's time and the version's recorded uses, also as text for messages. Both are null if
-- the version was never used. `exact` says whether `appended_at` is exact, or only an upper bound.
CREATE OR REPLACE FUNCTION last_use(route outbox_route, appended_at timestamptz, exact boolean,
                                    OUT at timestamptz, OUT shown text)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    at := greatest(appended_at, last_recorded_use(route.contract_id, route.payload_version));
    shown := CASE WHEN at = appended_at AND NOT exact THEN 'no later than ' ELSE 'at ' END
          || to_char(at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"');
END $$;

-- Returns why a version cannot be retired, or null if it can. The other arguments are the results of `last_use`.
CREATE OR REPLACE FUNCTION retirement_refusal(route outbox_route, force boolean, used_at timestamptz, shown text)
    RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN coalesce(retirement_obstacle(route),
                    CASE WHEN NOT force AND used_at > clock_timestamp() - interval '1 day' THEN
                        format('This version was last appended or scheduled %s, so a writer may still use it, '
                               'and its transactions would fail. Wait until it has been unused for a day, '
                               'or pass `--force`.', shown) END);
END $$;

-- Closes a version's route with this reason, or opens it again if the reason is null.
CREATE OR REPLACE FUNCTION set_retired_reason(route outbox_route, reason text) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- A freeze of appends takes this lock too, so a concurrent one is not missed.
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    UPDATE outbox_route
       SET retired_reason = reason, open = reason IS NULL AND (SELECT admission = 'OPEN' FROM outbox_gate)
     WHERE (contract_id, payload_version) = (route.contract_id, route.payload_version);
END $$;

-- Retires a version, unless it returns a `refusal`. `last_used` describes the version's last use.
CREATE OR REPLACE FUNCTION retire_version(route outbox_route, reason text, force boolean,
                                          OUT last_used text, OUT refusal text)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    appended record := last_append(route.contract_id, route.payload_version);
    used     record := last_use(route, appended.at, appended.exact);
    latest   timestamptz;
BEGIN
    -- Check before appends are held, so that most refusals do not hold them up.
    refusal := retirement_refusal(route, force, used.at, used.shown);
    IF refusal IS NOT NULL THEN
        RETURN;
    END IF;

    -- Wait for the transactions that have appended, and block new ones. This raises CS003 if it times out.
    PERFORM hold_appends();

    -- Check again, with what those transactions have committed. Writers are waiting, so only one page is searched.
    SELECT max(e.created_at) INTO latest
      FROM newest_events(route.contract_id, cursor => NULL) AS page, outbox_event e
     WHERE e.position = ANY (page.positions) AND e.payload_version = route.payload_version;
    used := last_use(route, appended_at => coalesce(latest, appended.at),
                     exact => latest IS NOT NULL OR appended.exact);
    refusal := retirement_refusal(route, force, used.at, used.shown);
    IF refusal IS NULL THEN
        PERFORM set_retired_reason(route, reason);
        last_used := used.shown;
    END IF;
EXCEPTION
    WHEN object_not_in_prerequisite_state THEN
        refusal := SQLERRM;
    WHEN SQLSTATE 'CS003' THEN
        GET STACKED DIAGNOSTICS refusal = PG_EXCEPTION_DETAIL;
        refusal := format('Transactions that have appended events are still open: %s. Try again when they have ended.',
                          refusal);
END $$;

-- Accepts a retired version again, unless it returns a `refusal`. `last_used` describes the version's last use.
CREATE OR REPLACE FUNCTION unretire_version(route outbox_route, OUT last_used text, OUT refusal text)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    appended record := last_append(route.contract_id, route.payload_version);
    blockers text;
BEGIN
    last_used := (last_use(route, appended.at, appended.exact)).shown;
    PERFORM set_retired_reason(route, reason => NULL);

    -- The version must suit the active CDC connector. That check reads the updated route, so a refusal raises an error
    -- to undo the update. A connector is active while its `epoch` is the one in `outbox_gate`.
    SELECT string_agg(blocker, '. ') INTO blockers
      FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch),
           cdc_catalog_blockers(c.id, c.allow_ordered) AS blocker;
    IF blockers IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('The active connector cannot publish this version: %s.', blockers);
    END IF;
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    refusal := SQLERRM;
END $$;

-- Retires a version, or accepts it again if `reason` is null. Returns `details` for the caller's audit row, or a
-- `refusal` that says why nothing was changed. `force` waives only the rule that it must have been unused for a day.
CREATE OR REPLACE FUNCTION set_retirement(
    contract text, version integer, reason text, force boolean, OUT details json, OUT refusal text
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '5s'
AS $$
DECLARE
    route  outbox_route;
    result record;
BEGIN
    SELECT * INTO STRICT route FROM outbox_route WHERE (contract_id, payload_version) = (contract, version);
    IF reason IS NULL THEN
        result := unretire_version(route);
    ELSE
        result := retire_version(route, reason, force);
    END IF;

    refusal := result.refusal;
    IF refusal IS NULL THEN
        details := json_build_object('destination', route.destination, 'lastAppended', result.last_used,
                                     'forced', force);
    END IF;
END $$;

-- Returns whether reconciliation, the job that checks that sent events have arrived, has work left for an account. An
-- account is its progress for a subscription, or for the destination itself if `consumer_id` is empty.
CREATE OR REPLACE FUNCTION has_work_left(account outbox_account) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    -- It awaits an event, or the report of a verification, which reads the topic and compares it with the outbox.
    IF account.in_transit <> '{}' OR account.report_id IS NOT NULL THEN
        RETURN true;
    END IF;

    -- It has not yet checked a batch that was sent (`outbox_window`). `OFFSET 0` forces an index lookup for each lane.
    RETURN EXISTS (SELECT FROM outbox_lane l WHERE l.destination = account.destination
                      AND EXISTS (SELECT FROM outbox_window w
                                   WHERE w.lane = l.lane AND w.last_position >= account.checked_below OFFSET 0));
END $$;

-- Returns whether a destination is retired, and so is left out of the status, the alerts and reconciliation: all its
-- contracts are retired, and all that was sent to it is accounted for.
CREATE OR REPLACE FUNCTION is_retired(name text) RETURNS boolean LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path FROM CURRENT SET jit = off
AS $$
BEGIN
    IF (SELECT bool_and(retired_reason IS NOT NULL) FROM outbox_route
         WHERE destination = name AND contract_id <> 'countersign.cutover.sentinel') IS NOT TRUE THEN
        RETURN false;
    END IF;

    -- It has no pending event, no failed event, no open discrepancy, and no topic verification whose missing events
    -- have yet to become discrepancies. A discrepancy is an event that reconciliation found missing, or a record that
    -- no event explains.
    RETURN NOT EXISTS (SELECT FROM outbox_lane l WHERE destination = name
                          AND EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = l.lane OFFSET 0))
       AND NOT EXISTS (SELECT FROM outbox_delivery WHERE state IN ('EXHAUSTED', 'HOLD') AND destination = name)
       AND NOT EXISTS (SELECT FROM discrepancy_groups() WHERE destination = name)
       AND unimported_report(name) IS NULL
       -- The account of a subscription that no longer exists does not count.
       AND NOT EXISTS (SELECT FROM outbox_account a
                        WHERE destination = name AND has_work_left(a)
                          AND (consumer_id = '' OR consumer_id IN (SELECT s.consumer_id FROM inbox_subscription s)));
END $$;
