-- Makes the writers of an aggregate take turns, so that its events get their positions in commit order (rule L4).
--
-- The lock is the aggregate's row in `outbox_aggregate_lock`, which an append inserts or locks before it draws its
-- position. Row locks need no shared memory, so a transaction can have any number of them. The row is never updated, so
-- a hot aggregate leaves no dead rows. The table is logged, so a prepared transaction keeps its locks through a crash.
--
-- Explaining a failed wait takes an exception block, and writing in one takes a subtransaction id. A transaction's
-- first 16 appends therefore take an advisory lock first, and wait for that. Order does not depend on it: without it,
-- a wait for the row fails with PostgreSQL's own message.
--
-- Entry points, and their callers:
-- - `lock_aggregate`: `append`. `lock_aggregates`: `append_many`. Scheduled events, compensations and the rows of
--   adopted tables take no lock, so that no background job waits for an application.
-- - `trim_aggregate_locks`: the relay's maintenance job, every second.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `patience` is the caller's `lock_timeout`, which bounds a wait. If it is 0, the bound is 30 seconds.
SET LOCAL search_path = countersign, pg_temp;

-- Identifies an aggregate's lock. Only the last argument can contain a space.
CREATE OR REPLACE FUNCTION aggregate_lock_id(destination text, aggregate_type text, tenant_id text, aggregate_id text)
    RETURNS bigint LANGUAGE sql STABLE PARALLEL SAFE
    RETURN hashtextextended(format('%s %s %s %s', destination, aggregate_type, tenant_id, aggregate_id) COLLATE "C", 0);

-- Takes an aggregate's advisory lock, and returns false if another transaction has it. From a transaction's 17th call
-- on, it returns true without locking, because advisory locks use shared memory.
--
-- The calls are counted in a transaction-local setting, as a string with one dot for each, up to 17. That needs no
-- parsing, and works while the setting is unset or empty. `set_config` returns the new value.
CREATE OR REPLACE FUNCTION try_advisory_lock(lock_id bigint) RETURNS boolean LANGUAGE sql
    RETURN set_config('countersign.appends', left(concat('.', current_setting('countersign.appends', true)), 17), true)
               = repeat('.', 17)
        OR pg_try_advisory_xact_lock(lock_id);

-- Waits for an aggregate's advisory lock, and returns true. Its errors keep PostgreSQL's SQLSTATEs, by which frameworks
-- decide to retry. They omit the aggregate's id, which may name a person.
CREATE OR REPLACE FUNCTION await_advisory_lock(lock_id bigint) RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    deadlock_detail text;
BEGIN
    PERFORM pg_advisory_xact_lock(lock_id);
    RETURN true;
EXCEPTION
    WHEN lock_not_available THEN
        RAISE lock_not_available USING
            MESSAGE = format('lock timeout after %s: another open transaction has appended an event for this aggregate',
                             current_setting('lock_timeout')),
            DETAIL = coalesce(
                (SELECT min(coalesce('Session ' || pid, 'A prepared transaction')) || ' holds the aggregate''s lock.'
                   FROM pg_locks
                  -- `pg_locks` shows a 64-bit key in two halves.
                  WHERE locktype = 'advisory' AND granted AND (classid::bigint << 32) | objid::bigint = lock_id
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())),
                'That transaction has now ended.'),
            HINT = 'Retry the transaction. If it runs inside the other one, as with REQUIRES_NEW, append in only one '
                   'of them, or publish the contract with `aggregate-lock = "off"`.';
    WHEN deadlock_detected THEN
        GET STACKED DIAGNOSTICS deadlock_detail = PG_EXCEPTION_DETAIL;
        RAISE deadlock_detected USING
            MESSAGE = 'deadlock detected: another open transaction has appended an event for this aggregate',
            DETAIL = deadlock_detail,
            HINT = 'Retry the transaction. To avoid deadlocks, write first and then append, and append for several '
                   'aggregates in one order or with `append_many`.';
END $$;

-- Locks an aggregate until the transaction ends. Errors: 55P03, the wait timed out; 40P01, a deadlock; 40001, another
-- transaction has inserted or deleted the row since a snapshot above READ COMMITTED.
CREATE OR REPLACE FUNCTION lock_aggregate(lock_id bigint, patience text) RETURNS void
    LANGUAGE plpgsql SET lock_timeout = '30s'
AS $$
BEGIN
    IF patience <> '0' THEN
        PERFORM set_config('lock_timeout', patience, true);
    END IF;

    IF NOT countersign.try_advisory_lock(lock_id) THEN
        PERFORM countersign.await_advisory_lock(lock_id);
    END IF;
    -- ON CONFLICT locks the row although it updates nothing.
    INSERT INTO countersign.outbox_aggregate_lock VALUES (lock_id) ON CONFLICT (id) DO UPDATE SET id = 0 WHERE false;
END $$;

-- `lock_aggregate` for several distinct ids, in their order and in one statement.
CREATE OR REPLACE FUNCTION lock_aggregates(lock_ids bigint[], patience text) RETURNS void
    LANGUAGE plpgsql SET lock_timeout = '30s' SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    IF patience <> '0' THEN
        PERFORM set_config('lock_timeout', patience, true);
    END IF;

    INSERT INTO countersign.outbox_aggregate_lock
    SELECT lock_id FROM unnest(lock_ids) WITH ORDINALITY AS given (lock_id, place)
     -- The condition is always true, and takes each id's advisory lock just before its row is inserted. Only the first
     -- 16 ids can get one, so the first test saves the calls for the others.
     WHERE CASE WHEN place > 16 OR countersign.try_advisory_lock(lock_id) THEN true
                ELSE countersign.await_advisory_lock(lock_id) END
        ON CONFLICT (id) DO UPDATE SET id = 0 WHERE false;
END $$;

-- Deletes the unused rows in 128 random pages, while the table has more than 100,000 rows. An append waits for the
-- deletion of its row, so this needs a transaction of its own.
CREATE OR REPLACE FUNCTION trim_aggregate_locks() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    max_rows      CONSTANT integer := 100000;
    pages_per_run CONSTANT integer := 128;
    -- A row is unused if this many transactions have got an id since the last one that locked it (`xmax`).
    min_idle_age  CONSTANT integer := 1000;
    table_pages   bigint;
    first_page    bigint;
BEGIN
    IF pg_stat_get_live_tuples('outbox_aggregate_lock'::regclass) <= max_rows THEN
        RETURN;
    END IF;

    -- Choose a random page, and round it down to a multiple of `pages_per_run`.
    table_pages := pg_relation_size('outbox_aggregate_lock') / current_setting('block_size')::integer;
    first_page := floor(random() * table_pages)::bigint / pages_per_run * pages_per_run;

    -- Rows in recent use stay. Deleting a hot aggregate's row again and again would leave dead rows in the way of its
    -- appends for as long as an old snapshot exists.
    DELETE FROM outbox_aggregate_lock WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM outbox_aggregate_lock
         WHERE ctid >= format('(%s,0)', first_page)::tid AND ctid < format('(%s,0)', first_page + pages_per_run)::tid
           AND age(xmax) > min_idle_age
           FOR UPDATE SKIP LOCKED));
END $$;
