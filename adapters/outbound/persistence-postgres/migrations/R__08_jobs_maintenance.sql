-- The outbox's housekeeping, in three parts:
-- - `check_consistency` stops a damaged outbox from sending. `migrate` and every renewal of a relay's lease call it.
-- - `maintain` keeps the queue small and the statistics current. The relay calls it every second.
-- - `forget_deleted_events`, a trigger on `outbox_event`, cleans up after deleted events.
--
-- A position is an event's number in the outbox. Pending events are queued in `outbox_waiting` by lane, of which each
-- topic partition has one. An event is parked (`outbox_parked`) instead while it or an earlier event of its ordering
-- key (`partition_key_text`, or "scope") has failed. `release_scope` returns a key's parked events to the queue.
--
-- A rule number, such as L9, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the number that a sequence issued last, or one less than its start if it has issued none.
CREATE OR REPLACE FUNCTION last_issued(sequence regclass) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    issued bigint;
BEGIN
    EXECUTE format('SELECT last_value - (NOT is_called)::integer FROM %s', sequence) INTO issued;
    RETURN issued;
END $$;

-- Returns the highest position that was ever sent. The batch history (`outbox_window`) outlives its events. Every lease
-- renewal calls this, so the settings force one index probe per lane whatever the statistics say.
CREATE OR REPLACE FUNCTION last_sent_position() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    SELECT max((SELECT w.last_position FROM outbox_window w
                 WHERE w.lane = l.lane AND w.phase = 'OPENED' AND w.last_position IS NOT NULL
                 ORDER BY w.last_position DESC LIMIT 1))
      FROM outbox_lane l
$$;

-- Raises our SQLSTATE CS004 if a restore or upgrade left the outbox in a state in which sending is unsafe (rule L9):
-- its one settings row is missing, or new events would get positions before those of older ones.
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

-- Returns whether a physical standby replays this server's WAL, or did so in the last hour and may reconnect. It saves
-- a sighting at most once a minute, and uses only columns that an unprivileged role can see. Aurora replicas share
-- storage instead of streaming, so one is assumed.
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

-- Returns the virtual ids of the other transactions that hold or await a lock on a table, in one mode or in any.
CREATE OR REPLACE FUNCTION lock_holders(target regclass, in_mode text DEFAULT NULL) RETURNS text[] LANGUAGE sql
AS $$
    SELECT ARRAY(SELECT virtualtransaction FROM pg_locks
                  WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
                    AND relation = target
                    AND mode = coalesce(in_mode, mode) AND pid IS DISTINCT FROM pg_backend_pid())
$$;

-- Locks a table exclusively, or raises `lock_not_available`.
--
-- It must not queue behind a long-lived holder: the workers of a parallel dump lock with NOWAIT, and fail if a request
-- is queued behind their leader. But a busy table may never be free. So it queues only after it has seen all the
-- current holders leave within 15 ms. If one stays in each of three attempts, the table is pinned, and it uses NOWAIT.
CREATE OR REPLACE FUNCTION lock_unless_pinned(target regclass) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    holders   text[];
    is_pinned boolean;
BEGIN
    FOR attempt IN 1..3 LOOP
        holders := lock_holders(target);
        is_pinned := holders <> '{}';
        IF is_pinned THEN
            PERFORM pg_sleep(0.015);
            -- `&&` tests arrays for overlap.
            is_pinned := holders && lock_holders(target);
        END IF;
        EXIT WHEN NOT is_pinned;
    END LOOP;
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE %s', target, CASE WHEN is_pinned THEN 'NOWAIT' END);
END $$;

-- Returns whether a transaction that has drawn a position is over 1,000 transactions old. Drawing one locks the
-- sequence until the transaction ends, and the transaction's lock on its own id gives its age.
CREATE OR REPLACE FUNCTION has_long_writer() RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (SELECT FROM pg_locks sequence_lock JOIN pg_locks transaction_lock USING (virtualtransaction)
                    WHERE sequence_lock.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                      AND sequence_lock.relation = 'outbox_position'::regclass
                      AND age(transaction_lock.transactionid) > 1000)
$$;

-- Moves appends to the next empty partition of the queue, by drawing all positions from the `latest` one up to it.
-- The queue is a ring of eight table partitions, each of which takes 65,536 consecutive positions in turn.
CREATE OR REPLACE FUNCTION skip_to_empty_partition(latest bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    partitions     CONSTANT integer := 8;
    partition_size CONSTANT integer := 65536;
    current_number integer := latest / partition_size % partitions;
    used           integer := latest % partition_size;
    steps          integer;  -- Null if no partition is empty.
BEGIN
    SELECT min(step) INTO steps FROM generate_series(1, partitions - 1) AS step
     WHERE pg_relation_size(format('outbox_waiting_%s', (current_number + step) % partitions)) = 0;
    -- `count` saves memory: PERFORM keeps every result row, as does a function in FROM.
    PERFORM count(nextval('outbox_position'))
       FROM (SELECT generate_series(1, steps * partition_size - used)) AS skipped;
END $$;

-- Truncates one drained partition of `outbox_waiting`. This removes dead rows even while an old snapshot keeps them
-- from vacuum. A partition that is in use is skipped and tried again later.
--
-- A position's partition is (position / 65536) % 8, written `position >> 16 & 7`. `outbox_part` has a row for each
-- partition, whose `after` is the earliest time for the next attempt.
CREATE OR REPLACE FUNCTION truncate_drained() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    part_number     integer;
    part            regclass;
    is_empty        boolean;
    latest_position bigint;
BEGIN
    -- Readers queue behind the lock request, so it must be brief.
    PERFORM set_config('lock_timeout', '20ms', true);
    FOR part_number IN SELECT p.part FROM outbox_part p WHERE p.after < clock_timestamp()
                        ORDER BY p.part FOR UPDATE SKIP LOCKED LOOP
        part := format('outbox_waiting_%s', part_number);
        BEGIN
            CONTINUE WHEN pg_relation_size(part) = 0;
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO is_empty;
            -- A policy can make a partition look empty, and TRUNCATE ignores policies.
            CONTINUE WHEN row_security_active(part);
            SELECT last_value INTO latest_position FROM outbox_position;

            -- Appends go to another partition, so truncate this one if it is still empty under the lock.
            IF part_number <> (latest_position >> 16 & 7) THEN
                CONTINUE WHEN NOT is_empty;
                PERFORM lock_unless_pinned(part);
                EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO is_empty;
                IF is_empty THEN
                    EXECUTE format('TRUNCATE %s', part);
                END IF;
                EXIT;
            END IF;

            -- This partition receives the appends. Once it exceeds 256 KiB, a few thousand rows, and is drained or a
            -- long transaction pins it, they move on so that it can be truncated later.
            IF pg_relation_size(part) > 256 * 1024 AND (is_empty OR has_long_writer()) THEN
                -- Skipping ahead would hide a sequence that lags.
                PERFORM check_consistency();
                PERFORM skip_to_empty_partition(latest_position);
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            UPDATE outbox_part p SET after = clock_timestamp() + interval '2 s' WHERE p.part = part_number;
        END;
    END LOOP;
END $$;

-- Returns whether the 8 KiB pages of a table's partial index have quadrupled since it was analyzed. It does not wait
-- for a table that is locked.
CREATE OR REPLACE FUNCTION has_grown_index(relation regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10ms'
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_index i WHERE i.indrelid = relation AND i.indpred IS NOT NULL
                      AND pg_relation_size(i.indexrelid) / 8192
                          > (SELECT 4 * relpages::bigint FROM pg_class WHERE oid = i.indexrelid));
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END $$;

-- Analyzes the tables that have outgrown their statistics, for about a second. The planner takes a table or partial
-- index that was empty at its last analysis to be empty at any size, and scans all of it once per row of a join.
-- Autovacuum corrects that a minute later at best. A table that was never analyzed is planned by its size, and the
-- queue's partitions have only one index.
CREATE OR REPLACE FUNCTION refresh_statistics() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
    SET default_statistics_target = 10 SET client_min_messages = error
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '1 second';
    changed  record;
BEGIN
    -- The analyzed tables of this schema in which over 200 rows have changed since.
    FOR changed IN
        SELECT c.oid::regclass AS name, c.reltuples FROM pg_depend d JOIN pg_class c ON c.oid = d.objid
         WHERE (d.refclassid, d.refobjid, d.classid)
               = ('pg_namespace'::regclass, 'countersign'::regnamespace, 'pg_class'::regclass)
           AND pg_stat_get_mod_since_analyze(d.objid) > 200 AND c.relkind = 'r' AND NOT c.relispartition
           AND c.reltuples >= 0
    LOOP
        -- Analyze it if its rows or a partial index have quadrupled.
        -- The row count notices a table that refills its free pages.
        IF pg_stat_get_live_tuples(changed.name) > 4 * changed.reltuples + 200 OR has_grown_index(changed.name) THEN
            EXECUTE format('ANALYZE (SKIP_LOCKED) %s', changed.name);
            EXIT WHEN clock_timestamp() > deadline;
        END IF;
    END LOOP;
END $$;

-- Runs one bounded step of maintenance: refreshes statistics, deletes old delivery counts and stale requests to
-- workers, continues to release parked events, deletes long-expired relay workers, and reclaims queue space.
--
-- `may_truncate` null means "unless there is a standby": TRUNCATE takes an ACCESS EXCLUSIVE lock, which a standby must
-- replay, so it would stall replication and then cancel any query there that has read the table, such as pg_dump.
CREATE OR REPLACE FUNCTION maintain(may_truncate boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- The work that one step may spend on parked events, measured in events, and the fixed cost of each key.
    budget       bigint := 10000;
    cost_per_key CONSTANT integer := 4;
    pending_key  record;
BEGIN
    PERFORM refresh_statistics();
    PERFORM prune_delivery_counts();
    PERFORM delete_stale_requests();

    -- Return more parked events to the queue, for ordering keys that had too many to release at once.
    -- A destination is skipped while the lanes of its former topic or partitions still have pending events.
    IF EXISTS (SELECT FROM outbox_release) THEN
        -- Lanes are always locked in ascending order, which prevents deadlocks.
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        FOR pending_key IN SELECT * FROM outbox_release r
                            WHERE r.destination NOT IN (SELECT destination FROM outbox_draining)
                            ORDER BY partition_key_text LOOP
            budget := budget - cost_per_key
                      - release_scope(pending_key.partition_key_text, most => budget, done_to => pending_key.done_to);
            EXIT WHEN budget <= 0;
        END LOOP;
    END IF;

    DELETE FROM outbox_worker WHERE lease_until < clock_timestamp() - interval '1 day';
    IF coalesce(may_truncate, NOT has_standby()) THEN
        PERFORM truncate_drained();
    END IF;
END $$;

-- Deletes the queue and delivery rows in a range of positions whose events are gone, and releases the events parked
-- behind them. Returns the positions of those that were unresolved: pending, parked, failed (EXHAUSTED or HOLD), or
-- without evidence of delivery (LEGACY_RECORDED_UNVERIFIED).
CREATE OR REPLACE FUNCTION remove_orphans(first bigint, last bigint) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    -- A parked row at position 0 is no event, but marks its key as paused.
    orphans bigint[] := ARRAY(
        SELECT position FROM (
            SELECT w.position FROM outbox_lane l JOIN outbox_waiting w USING (lane)
             WHERE w.position BETWEEN first AND last
             UNION SELECT position FROM outbox_parked WHERE position BETWEEN greatest(first, 1) AND last
             UNION SELECT position FROM outbox_delivery WHERE position BETWEEN first AND last) AS known
         WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = known.position));
    parked_keys text[];
    unresolved  bigint[];
BEGIN
    IF orphans = '{}' THEN
        RETURN orphans;
    END IF;

    -- A new revision makes the relays discard their earlier fetches, which may include these events (rule L6).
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
                 UNION SELECT position FROM deliveries
                  WHERE state IN ('EXHAUSTED', 'HOLD', 'LEGACY_RECORDED_UNVERIFIED') ORDER BY 1)
      INTO parked_keys, unresolved;

    PERFORM release_scope(key) FROM unnest(parked_keys) AS key
     WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
    RETURN unresolved;
END $$;

-- Writes an audit entry for unresolved events that were deleted, and lists the first 100.
CREATE OR REPLACE FUNCTION audit_deleted_events(positions bigint[], event_ids text[]) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'delete_unresolved_events',
           CASE cardinality(event_ids) WHEN 1 THEN event_ids[1] ELSE 'outbox' END,
           json_build_object('events', cardinality(positions), 'positions', positions[:100], 'eventIds', event_ids)
     WHERE positions <> '{}'
$$;

-- Cleans up after events are deleted or truncated, and audits those that were unresolved. An event that is deleted by
-- hand would otherwise stay in the backlog and block its aggregate, with no id to list or skip it by. Retention and
-- erasure leave no such rows, so for them this only records the contracts' uses and trims the logs. A log
-- (`outbox_log`) lists the events of a destination whose broker is PostgreSQL.
CREATE OR REPLACE FUNCTION forget_deleted_events() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    unresolved bigint[];
    event_ids  text[];
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        -- All positions, up to the largest bigint.
        unresolved := remove_orphans(1, 9223372036854775807) || trim_log(ARRAY(SELECT position FROM outbox_log));
    ELSE
        -- `contracts retire` still needs to know when each version was last used.
        INSERT INTO outbox_contract_use (contract_id, payload_version, used_at)
        SELECT contract_id, payload_version, max(created_at) FROM deleted GROUP BY contract_id, payload_version;
        SELECT remove_orphans(min(position), max(position)) INTO unresolved FROM deleted HAVING count(*) > 0;
        -- `trim_log` returns the positions that a subscription had not read, which count as unresolved too.
        IF EXISTS (TABLE outbox_log) THEN
            unresolved := unresolved || trim_log(ARRAY(SELECT position FROM deleted));
        END IF;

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
    IF NOT EXISTS (SELECT FROM pg_trigger
                    WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'forget_deleted_events') THEN
        PERFORM audit_deleted_events(remove_orphans(1, 9223372036854775807), NULL);
        CREATE TRIGGER forget_deleted_events AFTER DELETE ON outbox_event REFERENCING OLD TABLE AS deleted
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
        CREATE OR REPLACE TRIGGER forget_truncated_events AFTER TRUNCATE ON outbox_event
            FOR EACH STATEMENT EXECUTE FUNCTION forget_deleted_events();
    END IF;
END $$;
