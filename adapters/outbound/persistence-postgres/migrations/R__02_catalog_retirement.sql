-- Retires contract versions, so that appends of them fail. A destination is retired with its last contract.
--
-- Entry points, and their callers:
-- - `set_retirement`: `countersign contracts retire` and `unretire`.
-- - `is_retired`: the status, the background jobs and reconciliation, which leave such a destination out.
-- - `trim_contract_uses`: retention.
--
-- Terms:
-- - A contract is a versioned event type with a schema, and belongs to a destination.
-- - A route (`outbox_route`) is the one row in which an append finds all the rules for a contract version. A retired
--   version's route has a `retired_reason`, and is not `open`. No route is open while appends are frozen.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - `outbox_contract_use` records the uses that `outbox_event` does not show: schedules, and events that were deleted.
-- - Reconciliation checks that sent events have arrived. An account (`outbox_account`) is its progress for a
--   subscription, or for the destination itself if `consumer_id` is empty. A discrepancy is an event that it found
--   missing, or a record that no event explains.
-- - The sentinel is the contract of the marker events that a cutover to another publisher appends.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns in `at` when a version was last appended, or null if none of its events is stored. It searches the contract's
-- events from the newest, in pages of up to 5,000 or half a second. If it does not reach the event in two seconds, `at`
-- is an upper bound and `exact` is false.
CREATE OR REPLACE FUNCTION last_append(contract text, version integer, OUT at timestamptz, OUT exact boolean)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '2 s';
    page     bigint[];
    cursor   bigint;
BEGIN
    LOOP
        SELECT * INTO page, cursor
          FROM search_events(jsonb_build_object('contract', contract), cursor, true, 5000, '0.5 s');
        SELECT max(created_at) INTO at FROM outbox_event WHERE position = ANY (page) AND payload_version = version;
        exact := at IS NOT NULL OR cursor IS NULL;
        EXIT WHEN exact OR clock_timestamp() > deadline;
    END LOOP;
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

-- Retires a version, or accepts it again if `reason` is null. Returns `details` for the caller's audit row,
-- or a `refusal` that says why nothing was changed. `force` waives only the rule that the version must have
-- been unused for a day.
CREATE OR REPLACE FUNCTION set_retirement(
    contract text, version integer, reason text, force boolean, OUT details json, OUT refusal text
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '5s'
AS $$
DECLARE
    route outbox_route;
    last  record := last_append(contract, version);
    used  timestamptz;
    shown text;
    held  boolean := false;
BEGIN
    SELECT * INTO STRICT route FROM outbox_route WHERE (contract_id, payload_version) = (contract, version);
    -- The checks run before appends are held, so that most refusals do not hold them up, and again afterwards.
    LOOP
        used := greatest(last.at, last_recorded_use(contract, version));
        shown := CASE WHEN used = last.at AND NOT last.exact THEN 'no later than ' ELSE 'at ' END
              || to_char(used AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"');
        EXIT WHEN reason IS NULL;
        refusal := retirement_obstacle(route);
        IF refusal IS NULL AND NOT force AND used > clock_timestamp() - interval '1 day' THEN
            refusal := format('This version was last appended or scheduled %s, so a writer may still use it, '
                              'and its transactions would fail. Wait until it has been unused for a day, '
                              'or pass `--force`.', shown);
        END IF;
        EXIT WHEN refusal IS NOT NULL OR held;

        -- Wait for the transactions that have appended, and block new ones. This raises CS003 if it times out.
        PERFORM hold_appends();
        held := true;
    END LOOP;

    IF refusal IS NULL THEN
        -- The trigger `route` takes this lock too, so a concurrent freeze is not missed.
        LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
        UPDATE outbox_route
           SET retired_reason = reason,
               open = reason IS NULL AND (SELECT admission = 'OPEN' FROM outbox_gate)
         WHERE (contract_id, payload_version) = (contract, version);

        -- A version that is accepted again must suit the active CDC connector. That check reads the updated route, so
        -- a refusal raises an error to undo the update.
        SELECT 'The active connector cannot publish this version: ' || string_agg(blocker, '. ') || '.' INTO refusal
          FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch),
               cdc_catalog_blockers(c.id, c.allow_ordered) AS blocker
         WHERE set_retirement.reason IS NULL;
        IF refusal IS NOT NULL THEN
            RAISE object_not_in_prerequisite_state;
        END IF;
        details := json_build_object('destination', route.destination, 'lastAppended', shown, 'forced', force);
    END IF;
EXCEPTION
    WHEN object_not_in_prerequisite_state THEN
        -- The update is rolled back, and the variables are kept.
        refusal := coalesce(refusal, SQLERRM);
    WHEN SQLSTATE 'CS003' THEN
        GET STACKED DIAGNOSTICS refusal = PG_EXCEPTION_DETAIL;
        refusal := format('Transactions that have appended events are still open: %s. Try again when they have ended.',
                          refusal);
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
    -- have yet to become discrepancies.
    RETURN NOT EXISTS (SELECT FROM outbox_lane l WHERE destination = name
                          AND EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = l.lane OFFSET 0))
       AND NOT EXISTS (SELECT FROM outbox_delivery WHERE state IN ('EXHAUSTED', 'HOLD') AND destination = name)
       AND NOT EXISTS (SELECT FROM discrepancy_groups() WHERE destination = name)
       AND unimported_report(name) IS NULL
       -- No account that is still in use awaits an event or a verification, or has a batch left to check.
       AND NOT EXISTS (
            SELECT FROM outbox_account a
             WHERE destination = name
               AND (consumer_id = '' OR consumer_id IN (SELECT s.consumer_id FROM inbox_subscription s))
               AND (in_transit <> '{}' OR report_id IS NOT NULL OR EXISTS (
                    SELECT FROM outbox_lane l WHERE l.destination = name
                       AND EXISTS (SELECT FROM outbox_window w
                                    WHERE w.lane = l.lane AND w.last_position >= a.checked_below OFFSET 0))));
END $$;
