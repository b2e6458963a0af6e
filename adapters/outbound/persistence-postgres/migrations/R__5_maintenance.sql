-- Current definitions of the functions for consistency checks, background maintenance and retention.
SET LOCAL search_path = countersign, pg_temp;

-- The number that a sequence issued last.
CREATE OR REPLACE FUNCTION last_issued(sequence regclass) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    issued bigint;
BEGIN
    EXECUTE format('SELECT last_value - (NOT is_called)::integer FROM %s', sequence) INTO issued;
    RETURN issued;
END $$;

-- The highest position that was ever sent. Batch records outlive their events. Every lease renewal calls this, so the
-- settings force one index probe per lane whatever the statistics say.
CREATE OR REPLACE FUNCTION last_sent_position() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    SELECT max((SELECT w.last_position FROM outbox_window w
                 WHERE w.lane = l.lane AND w.phase = 'OPENED' AND w.last_position IS NOT NULL
                 ORDER BY w.last_position DESC LIMIT 1))
      FROM outbox_lane l
$$;

-- Raises CS004 if a restore or upgrade left the outbox in a state in which sending is unsafe (L9).
CREATE OR REPLACE FUNCTION check_consistency() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- In this order, so that a concurrent append cannot make the sequence appear to lag.
    stored bigint := greatest((SELECT max(position) FROM outbox_event), last_sent_position());
    issued bigint := last_issued('outbox_position');
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_gate) THEN
        RAISE EXCEPTION 'countersign.outbox_gate is empty, as after a schema-only restore' USING ERRCODE = 'CS004';
    ELSIF issued < stored THEN
        RAISE EXCEPTION 'sequence countersign.outbox_position is at %, behind the stored position %', issued, stored
            USING ERRCODE = 'CS004';
    END IF;
END $$;

-- Whether a physical standby replays this server's WAL, or did so in the last hour and may reconnect. Uses only
-- columns that an unprivileged role can see. Aurora replicas share storage instead of streaming, so one is assumed.
CREATE OR REPLACE FUNCTION has_standby() RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical')
       -- A logical WAL sender is connected to a database; a physical one is not.
       OR EXISTS (SELECT FROM pg_stat_replication JOIN pg_stat_activity USING (pid) WHERE datid IS NULL)
       OR to_regproc('pg_catalog.aurora_version') IS NOT NULL THEN
        UPDATE installation SET standby_seen_at = clock_timestamp()
         WHERE standby_seen_at < clock_timestamp() - interval '1 minute';
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM installation WHERE standby_seen_at > clock_timestamp() - interval '1 hour');
END $$;

-- Truncates one drained partition of `outbox_waiting`. This removes dead rows even while an old snapshot keeps them
-- from vacuum. A partition that is in use is skipped and tried again later.
CREATE OR REPLACE FUNCTION truncate_drained() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    number integer;
    part   regclass;
    empty  boolean;
    latest bigint;
BEGIN
    -- Readers queue behind the lock request, so it must be brief.
    PERFORM set_config('lock_timeout', '20ms', true);
    FOR number IN SELECT p.part FROM outbox_part p WHERE p.after < clock_timestamp() ORDER BY p.part FOR UPDATE SKIP LOCKED LOOP
        part := format('outbox_waiting_%s', number);
        BEGIN
            CONTINUE WHEN pg_relation_size(part) = 0;
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
            SELECT last_value INTO latest FROM outbox_position;
            IF number <> latest >> 16 & 7 THEN
                CONTINUE WHEN NOT empty;
                EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', part);
                EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
                IF empty THEN
                    EXECUTE format('TRUNCATE %s', part);
                END IF;
                EXIT;
            END IF;
            -- This partition receives the appends. Once it holds a few thousand dead rows, or a long transaction pins
            -- it, the sequence skips to the next empty partition so that this one can be truncated later.
            IF pg_relation_size(part) > 1 << 18 AND (empty OR EXISTS (
                SELECT FROM pg_locks drawn JOIN pg_locks own USING (virtualtransaction)
                 WHERE drawn.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                   AND drawn.relation = 'outbox_position'::regclass AND age(own.transactionid) > 1000
            )) THEN
                -- Skipping ahead would hide a sequence that lags.
                PERFORM check_consistency();
                -- PERFORM keeps every result row in memory, and so does a function in FROM.
                PERFORM count(nextval('outbox_position')) FROM (SELECT generate_series(latest & 65535, (
                    SELECT (min(ahead) << 16) - 1 FROM generate_series(1, 7) AS ahead
                     WHERE pg_relation_size(format('outbox_waiting_%s', number + ahead & 7)) = 0))) AS skipped;
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            UPDATE outbox_part p SET after = clock_timestamp() + interval '2 s' WHERE p.part = number;
        END;
    END LOOP;
END $$;

-- One bounded step of maintenance: continues large releases, deletes long-expired workers and reclaims queue space.
-- `may_truncate` null means "unless there is a standby": TRUNCATE takes an ACCESS EXCLUSIVE lock, which a standby must
-- replay, so it would stall replication and then cancel any query there that has read the table, such as pg_dump.
CREATE OR REPLACE FUNCTION maintain(may_truncate boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    scope  record;
    budget bigint := 10000;
BEGIN
    IF EXISTS (SELECT FROM outbox_release) THEN
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        FOR scope IN SELECT * FROM outbox_release r
                      WHERE r.destination NOT IN (SELECT destination FROM outbox_draining) ORDER BY partition_key_text LOOP
            -- Each key has a fixed cost of about four events.
            budget := budget - 4 - release_scope(scope.partition_key_text, budget, scope.done_to);
            EXIT WHEN budget <= 0;
        END LOOP;
    END IF;
    DELETE FROM outbox_worker WHERE lease_until < clock_timestamp() - interval '1 day';
    IF coalesce(may_truncate, NOT has_standby()) THEN
        PERFORM truncate_drained();
    END IF;
END $$;

-- `maintain` with its default policy.
CREATE OR REPLACE FUNCTION tidy() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT maintain(NULL) $$;

-- The first position appended at or after `moment`, by binary search: positions increase with time.
CREATE OR REPLACE FUNCTION position_at(moment timestamptz) RETURNS bigint LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    low    bigint := 0;
    high   bigint := (SELECT last_value + 1 FROM outbox_position);
    middle bigint;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        IF (SELECT created_at < moment FROM outbox_event WHERE position >= middle ORDER BY position LIMIT 1) THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- The time of the last batch record in a page that starts after `after` and ends by `until`; null if there is none. A
-- page has at most 5,000 records, which list at most about 20,000 events.
CREATE OR REPLACE FUNCTION batch_page_end(after timestamptz, until timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(written_at) FROM (
        SELECT written_at, sum(octet_length(positions)) OVER (ORDER BY written_at ROWS UNBOUNDED PRECEDING) - octet_length(positions) AS before
          FROM outbox_window WHERE written_at > after AND written_at <= until ORDER BY written_at LIMIT 5000) AS page
     WHERE before < 20000
$$;

-- Where a scan by time must end to include every batch from before `moment`. That is later if the clock was set back.
CREATE OR REPLACE FUNCTION batch_scan_end(moment timestamptz) RETURNS timestamptz LANGUAGE sql STRICT SET search_path FROM CURRENT
AS $$ SELECT CASE WHEN newest > clock_timestamp() THEN greatest(newest, moment) ELSE moment END FROM (SELECT max(written_at) FROM outbox_window) AS w (newest) $$;

-- The positions after `after` and up to `last` whose events are recorded as delivered.
CREATE OR REPLACE FUNCTION delivered_positions(after bigint, last bigint) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT position FROM outbox_status WHERE position > after AND position <= last AND state = 'DELIVERY_RECORDED' $$;

-- The events that were resolved before `cutoff`, have no legal hold and are not reported as missing. An event is resolved
-- by a settled batch, an operator's decision (O4) or a CDC proof. It has no settings, so that it is inlined into its
-- caller's statement.
CREATE OR REPLACE FUNCTION resolved_before(cutoff timestamptz) RETURNS TABLE ("position" bigint, placed_at timestamptz)
    LANGUAGE sql STABLE
AS $$
        SELECT e.position, e.placed_at FROM outbox_event_lane e
          LEFT JOIN outbox_delivery d ON d.position = e.position
         WHERE coalesce(d.written_at < cutoff, true)
           AND NOT EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position)
           AND e.position < (SELECT republish_floor())
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = e.position)
           AND NOT EXISTS (SELECT FROM outbox_discrepancy m WHERE m.position = e.position AND m.acknowledged_at IS NULL)
           AND CASE WHEN d.state <> 'READY' THEN d.state IN ('SKIPPED', 'COMPENSATED', 'LEGACY_ACCEPTED_UNVERIFIED')
                    WHEN e.lane IS NULL THEN e.position < (SELECT cdc_proved_below())
                         AND (SELECT c.dispatch_authority = 'CDC' FROM outbox_event c WHERE c.position = e.position)
                    ELSE (SELECT s.written_at < cutoff FROM outbox_window s
                           WHERE s.lane = e.lane AND s.last_position >= e.position AND s.phase = 'SETTLED'
                           ORDER BY s.last_position LIMIT 1) END
$$;

-- Replaces the retention periods of these contract versions; a null period restores the profile's. Audits each change.
CREATE OR REPLACE FUNCTION publish_retention(contracts text[], versions integer[], periods interval[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    change record;
BEGIN
    FOR change IN SELECT given.* FROM unnest(contracts, versions, periods) AS given (contract_id, payload_version, period)
                    LEFT JOIN outbox_contract_retention r USING (contract_id, payload_version)
                   WHERE given.period IS DISTINCT FROM r.period LOOP
        -- Waits for `remove_old`, which then starts again from the oldest event.
        LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
        DELETE FROM outbox_contract_retention WHERE (contract_id, payload_version) = (change.contract_id, change.payload_version);
        INSERT INTO outbox_contract_retention SELECT change.contract_id, change.payload_version, change.period WHERE change.period IS NOT NULL;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'set_retention', change.contract_id,
                json_build_object('payloadVersion', change.payload_version, 'seconds', extract(epoch FROM change.period)::bigint));
    END LOOP;
END $$;

-- Advances a period's cursor over the events that are older than it, until `most` are queued or `deadline` has passed.
CREATE OR REPLACE FUNCTION queue_expired(of_period interval, default_period interval, most bigint, deadline timestamptz) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    bound    bigint := least(position_at(clock_timestamp() - of_period), (SELECT max(position) + 1 FROM outbox_event));
    start    bigint := coalesce((SELECT next_position FROM outbox_retention_cursor WHERE period = of_period), 0);
    next     bigint;
    queued   bigint;
BEGIN
    WHILE start < bound AND most > 0 AND clock_timestamp() < deadline LOOP
        next := least(bound, (SELECT position FROM outbox_event WHERE position >= start ORDER BY position OFFSET 5000 LIMIT 1));
        INSERT INTO outbox_retention_due
        SELECT of_period, e.position FROM outbox_event e LEFT JOIN outbox_contract_retention r USING (contract_id, payload_version)
         WHERE e.position >= start AND e.position < next AND coalesce(r.period, default_period) = of_period
            ON CONFLICT DO NOTHING;
        GET DIAGNOSTICS queued = ROW_COUNT;
        most := most - queued;
        start := next;
    END LOOP;
    -- A long transaction or an import can commit events below the cursor, so a cursor that has caught up starts over daily.
    INSERT INTO outbox_retention_cursor AS c VALUES (of_period, default_period, start)
        ON CONFLICT (period) DO UPDATE SET next_position = start WHERE c.next_position <> start;
    DELETE FROM outbox_retention_cursor WHERE period = of_period AND start >= bound AND started_at < clock_timestamp() - interval '1 day';
END $$;

-- Deletes up to `most` events that were resolved more than `older_than` ago, or longer ago than their contract's own
-- period, and returns their number. Batch records and proofs are deleted at twice `older_than`, once their events are
-- gone. No role has the DELETE privilege on events; this function and an erasure are the only ways.
CREATE OR REPLACE FUNCTION remove_old(older_than interval, most bigint) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    cutoff    timestamptz := clock_timestamp() - older_than;
    deadline  timestamptz := clock_timestamp() + interval '2 seconds';
    bound     bigint;
    of_period interval;
    positions bigint[] := '{}';
    placed    timestamptz[] := '{}';
    removed   bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_contract_retention) THEN
        bound := position_at(cutoff);
        SELECT array_agg(r.position), array_agg(r.placed_at) INTO positions, placed
          FROM (SELECT * FROM resolved_before(cutoff) e WHERE e.position < bound ORDER BY e.position LIMIT most) AS r;
        PERFORM note_expiry(positions, cutoff);
        RETURN delete_expired(positions, placed, cutoff - older_than, most);
    END IF;
    LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
    -- A cursor is valid only for the default period that it was advanced with.
    IF EXISTS (SELECT FROM outbox_retention_cursor WHERE default_period <> older_than) THEN
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
    END IF;
    FOR of_period IN SELECT period FROM outbox_contract_retention UNION SELECT older_than ORDER BY 1 LOOP
        EXIT WHEN cardinality(positions) >= most;
        PERFORM queue_expired(of_period, older_than, most - cardinality(positions), deadline);
        cutoff := clock_timestamp() - of_period;
        SELECT positions || array_agg(r.position), placed || array_agg(r.placed_at) INTO positions, placed FROM (
            SELECT e.* FROM outbox_retention_due due
             CROSS JOIN LATERAL (SELECT * FROM resolved_before(cutoff) e WHERE e.position = due.position OFFSET 0) AS e
             WHERE due.period = of_period ORDER BY due.position LIMIT most - cardinality(positions)) AS r;
    END LOOP;
    PERFORM note_expiry(positions, clock_timestamp() - least(older_than, (SELECT min(period) FROM outbox_contract_retention)));
    removed := delete_expired(positions, placed, clock_timestamp() - 2 * older_than, most);
    DELETE FROM outbox_retention_due due WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = due.position);
    RETURN removed;
END $$;

-- Deletes events that `resolved_before` returned, and the batch records and proofs from before `history_cutoff` whose
-- events are gone. Returns the number of events.
CREATE OR REPLACE FUNCTION delete_expired(positions bigint[], placed timestamptz[], history_cutoff timestamptz, most bigint) RETURNS bigint
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH resolved AS MATERIALIZED (
        SELECT * FROM unnest(positions, placed) AS given (position, placed_at)
    ), old AS MATERIALIZED (
        -- A position that is pending in any lane is kept, not only one in the event's own lane.
        SELECT * FROM resolved WHERE position NOT IN (
            SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane)
             WHERE w.position BETWEEN (SELECT min(position) FROM resolved) AND (SELECT max(position) FROM resolved)
            INTERSECT SELECT position FROM resolved)
    ), placements AS (
        -- A row that a concurrent resend has written stays, and its foreign key then rolls this statement back.
        DELETE FROM outbox_placement p USING old WHERE p.position = old.position AND p.placed_at = old.placed_at
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position IN (SELECT position FROM old)
    ), events AS (
        DELETE FROM outbox_event WHERE position IN (SELECT position FROM old) RETURNING 1
    ), windows AS (
        -- A batch has two rows, and may hold a single event.
        DELETE FROM outbox_window WHERE ctid = ANY (ARRAY(
            SELECT w.ctid FROM outbox_window w
             WHERE w.written_at < history_cutoff
               AND NOT EXISTS (SELECT FROM outbox_window o
                                 JOIN outbox_event e ON e.position BETWEEN o.first_position AND o.last_position
                                WHERE o.window_id = w.window_id)
             ORDER BY w.written_at LIMIT 2 * most))
    ), proofs AS (
        DELETE FROM outbox_cdc_proof p
         WHERE p.id = ANY (ARRAY(SELECT id FROM outbox_cdc_proof ORDER BY id LIMIT most))
           AND p.proved_at < history_cutoff
           AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position BETWEEN p.first_position AND p.last_position)
    )
    SELECT count(*) FROM events
$$;

-- Cancels bulk selections that were not started within `older_than`, and deletes the items of finished ones and
-- the verifications of that age. An erasure that was not applied is cancelled after 30 days at the earliest.
CREATE OR REPLACE FUNCTION forget_selections(older_than interval, most bigint) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE outbox_erasure SET state = 'CANCELLED', aggregate_id = NULL
     WHERE state IN ('PREVIEWED', 'APPROVED') AND requested_at < clock_timestamp() - greatest(older_than, '30 days');
    UPDATE outbox_bulk SET state = 'CANCELLED'
     WHERE state = 'PREVIEWED' AND selected_at < clock_timestamp() - older_than;
    DELETE FROM inbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN inbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);
    DELETE FROM outbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);
    DELETE FROM outbox_verification_item WHERE (report_id, position) IN (
        SELECT i.report_id, i.position FROM outbox_verification v JOIN outbox_verification_item i USING (report_id)
         WHERE v.lease_until < clock_timestamp() AND v.requested_at < clock_timestamp() - older_than LIMIT most);
    -- A report that has lost items is marked as failed, so that no republish uses it.
    UPDATE outbox_verification SET state = 'FAILED', finished_at = NULL, error = 'the report is older than the retention period'
     WHERE state <> 'FAILED' AND lease_until < clock_timestamp() AND requested_at < clock_timestamp() - older_than;
    DELETE FROM outbox_verification v
     WHERE v.state = 'FAILED' AND v.requested_at < clock_timestamp() - older_than
       AND NOT EXISTS (SELECT FROM outbox_verification_item i WHERE i.report_id = v.report_id)
$$;

-- Deletes the queue and delivery rows in a range of positions whose events are gone, and releases the events parked behind
-- them. Returns the positions of those that were unresolved.
CREATE OR REPLACE FUNCTION remove_orphans(first bigint, last bigint) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    orphans bigint[] := ARRAY(
        SELECT position FROM (
            SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane) WHERE w.position BETWEEN first AND last
             UNION SELECT position FROM outbox_parked WHERE position BETWEEN greatest(first, 1) AND last
             UNION SELECT position FROM outbox_delivery WHERE position BETWEEN first AND last) AS known
         WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = known.position));
    keys       text[];
    unresolved bigint[];
BEGIN
    IF orphans = '{}' THEN
        RETURN orphans;
    END IF;
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1;
    WITH pending AS (
        DELETE FROM outbox_waiting w
         WHERE w.lane = ANY (ARRAY(SELECT lane FROM outbox_lane)) AND w.position BETWEEN first AND last
           AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = w.position)
        RETURNING w.position
    ), parked AS (
        DELETE FROM outbox_parked WHERE position = ANY (orphans) RETURNING position, partition_key_text
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position = ANY (orphans) RETURNING position, state
    )
    SELECT ARRAY(SELECT DISTINCT partition_key_text FROM parked),
           ARRAY(TABLE pending UNION SELECT position FROM parked
                 UNION SELECT position FROM deliveries WHERE state IN ('EXHAUSTED', 'HOLD', 'LEGACY_RECORDED_UNVERIFIED') ORDER BY 1)
      INTO keys, unresolved;
    PERFORM release_scope(key) FROM unnest(keys) AS key WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
    RETURN unresolved;
END $$;

CREATE OR REPLACE FUNCTION audit_deleted_events(positions bigint[], event_ids text[]) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'delete_unresolved_events', CASE cardinality(event_ids) WHEN 1 THEN event_ids[1] ELSE 'outbox' END,
           json_build_object('events', cardinality(positions), 'positions', positions[:100], 'eventIds', event_ids)
     WHERE positions <> '{}'
$$;

-- An event that is deleted by hand would otherwise stay in the backlog and block its aggregate, with no id to list or
-- skip it by. Retention and erasure leave no such rows, so for them this only reads.
CREATE OR REPLACE FUNCTION forget_deleted_events() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    unresolved bigint[];
    event_ids  text[];
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        unresolved := remove_orphans(1, 9223372036854775807);
    ELSE
        SELECT remove_orphans(min(position), max(position)) INTO unresolved FROM deleted HAVING count(*) > 0;
        IF unresolved <> '{}' THEN
            event_ids := ARRAY(SELECT event_id FROM deleted WHERE position = ANY (unresolved[:100]) ORDER BY position);
        END IF;
    END IF;
    PERFORM audit_deleted_events(unresolved, event_ids);
    RETURN NULL;
END $$;

-- Creating a trigger blocks appends, so it happens only once, after the rows that earlier deletions left are removed.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'forget_deleted_events') THEN
        PERFORM audit_deleted_events(remove_orphans(1, 9223372036854775807), NULL);
        CREATE TRIGGER forget_deleted_events AFTER DELETE ON outbox_event REFERENCING OLD TABLE AS deleted
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
        CREATE OR REPLACE TRIGGER forget_truncated_events AFTER TRUNCATE ON outbox_event
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
    END IF;
END $$;
