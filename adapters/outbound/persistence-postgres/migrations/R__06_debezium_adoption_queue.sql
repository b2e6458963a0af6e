-- Turns the queued rows of adopted tables into events, which the names here call admitting or releasing them.
--
-- The queue's statistics are rarely current, so a test for any row is written `(SELECT … ORDER BY … LIMIT 1) IS NULL`
-- instead of with EXISTS: the order makes the planner use the right index.
--
-- Entry points, and their callers:
-- - `release_adopted_rows`: the relay's job for adopted rows. Start there.
-- - `queued_backlog` and `queued_depths`: the status and the backlog metrics.
-- - `lock_adopted_rows`: every change to a queue.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An adopted table's queue is its rows in `outbox_adopted_row`, in the order of `number`. A row is WAITING,
--   QUARANTINED because it cannot become an event, or BLOCKED behind such a row of its key.
-- - The floor is the lowest `number` that a waiting row can have. Every read starts there, and not after the last row
--   that it took, because writers commit out of order; see R__06_debezium_adoption_floor.sql.
-- - An adoption is HOLDING during its handover, while the former publisher's rows must go first.
-- - A row is set aside if it is QUARANTINED or BLOCKED. If its `topic` is empty, it blocks its key on every topic.
-- - Our SQLSTATEs are CS001 (the row is rejected) and CS002 (an operator has frozen appends).
-- - `|| '{}'` decompresses a large jsonb value once, instead of at each access.
SET LOCAL search_path = countersign, pg_temp;

-- Serializes releases and operators' changes to the queue, until the transaction ends.
CREATE OR REPLACE FUNCTION lock_adopted_rows() RETURNS void LANGUAGE sql
AS $$
    SELECT pg_advisory_xact_lock('countersign.outbox_adopted_row'::regclass::oid::integer, 0)
$$;

-- Returns a queued row's topic, or the empty string if it has none. It is cut at 250 characters, one more than Kafka
-- allows, so that an overlong name cannot equal a valid one.
CREATE OR REPLACE FUNCTION queued_topic(mapping jsonb, columns jsonb) RETURNS text LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN coalesce(left(routed_topic(mapping -> 'route', field_text(columns, mapping #> '{route,field}')), 250), '');
EXCEPTION WHEN SQLSTATE 'CS001' OR data_exception OR feature_not_supported THEN
    RETURN '';
END $$;

-- Quarantines the waiting row at `place` if `problem` gives a reason. Otherwise it blocks the row if another of its
-- topic and key (`hash`) is set aside. Returns whether it did either.
CREATE OR REPLACE FUNCTION set_row_aside(adopted outbox_adoption, place tid, hash bytea, columns jsonb, problem text)
    RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    routed text := queued_topic(adopted.mapping, columns);
BEGIN
    IF problem IS NULL AND NOT EXISTS (SELECT FROM outbox_adopted_row WHERE adoption = adopted.name AND key_hash = hash
                                          AND topic IN (routed, '') AND state <> 'WAITING') THEN
        RETURN false;
    END IF;
    UPDATE outbox_adopted_row q
       SET state = CASE WHEN problem IS NULL THEN 'BLOCKED' ELSE 'QUARANTINED' END, reason = problem, topic = routed,
           row_id = coalesce(left(q.columns ->> (adopted.mapping #>> '{id,column}'), 256), 'row' || number)
     WHERE ctid = place;
    RETURN true;
END $$;

-- Appends up to `batch` waiting rows with one statement. `done` counts the rows that it appended or blocked. `partial`
-- is true if it stopped at 4 MiB, or did nothing because a row is rejected or repeats an id, or appends are frozen.
CREATE OR REPLACE FUNCTION admit_batch(adopted outbox_adoption, batch integer, OUT done integer, OUT partial boolean)
    LANGUAGE plpgsql
AS $$
DECLARE
    -- Whether any row is set aside. Usually none is, which saves a lookup for each row.
    has_rows_aside boolean := (SELECT topic FROM outbox_adopted_row WHERE adoption = adopted.name AND state <> 'WAITING'
                                ORDER BY key_hash, topic LIMIT 1) IS NOT NULL;
    max_bytes      CONSTANT bigint := 4 * 1024 * 1024;
    batch_bytes    bigint := 0;
    events         outbox_event[] := '{}';
    appended_rows  tid[] := '{}';
    queued         record;
    event          record;
    route          outbox_route;
    built          outbox_event;
BEGIN
    done := 0;
    -- `nextval` takes a lock that makes changes to the routes (each contract's append rules) wait, so it comes first.
    PERFORM nextval('outbox_position');

    FOR queued IN SELECT ctid AS place, key_hash, columns FROM outbox_adopted_row
                   WHERE adoption = adopted.name AND state = 'WAITING'
                     AND number >= (SELECT queue_floor(adopted.name)) ORDER BY number LIMIT batch LOOP
        done := done + 1;
        CONTINUE WHEN has_rows_aside
                  AND set_row_aside(adopted, queued.place, queued.key_hash, queued.columns, problem => NULL);

        event := row_event(adopted.mapping, queued.columns || '{}');
        -- Consecutive rows of one contract share a route. Under other isolation levels, `build_event` has to lock it.
        IF route.contract_id IS DISTINCT FROM event.contract
           AND current_setting('transaction_isolation') = 'read committed' THEN
            SELECT * INTO route FROM outbox_route WHERE contract_id = event.contract AND payload_version = 1;
        END IF;

        built := build_event_row(event.contract, event.aggregate, event.payload::text, event.id, route);
        events := events || built;
        appended_rows := appended_rows || queued.place;
        batch_bytes := batch_bytes + octet_length(built.envelope_bytes);
        partial := batch_bytes > max_bytes;
        EXIT WHEN partial;
    END LOOP;

    PERFORM store_events(events);
    DELETE FROM outbox_adopted_row WHERE ctid = ANY (appended_rows);
EXCEPTION WHEN SQLSTATE 'CS001' OR SQLSTATE 'CS002' OR unique_violation
               OR data_exception OR feature_not_supported OR program_limit_exceeded THEN
    -- The whole batch is rolled back. The caller continues with `admit_singly`, which finds the row at fault.
    done := 0;
    partial := true;
END $$;

-- Appends, blocks or quarantines up to `batch` waiting rows, each in a subtransaction, and returns their number. It
-- stops if appends are frozen.
CREATE OR REPLACE FUNCTION admit_singly(adopted outbox_adoption, batch integer) RETURNS integer LANGUAGE plpgsql
AS $$
DECLARE
    done    integer := 0;
    queued  record;
    failure text;
    code    text;
BEGIN
    FOR queued IN SELECT ctid AS place, key_hash, columns FROM outbox_adopted_row
                   WHERE adoption = adopted.name AND state = 'WAITING'
                     AND number >= (SELECT queue_floor(adopted.name)) ORDER BY number LIMIT batch LOOP
        IF NOT set_row_aside(adopted, queued.place, queued.key_hash, queued.columns, problem => NULL) THEN
            BEGIN
                PERFORM append_row(adopted.mapping, queued.columns || '{}');
                DELETE FROM outbox_adopted_row WHERE ctid = queued.place;
            EXCEPTION
                WHEN SQLSTATE 'CS002' THEN
                    RETURN done;
                WHEN SQLSTATE 'CS001' OR data_exception OR feature_not_supported OR program_limit_exceeded THEN
                    GET STACKED DIAGNOSTICS failure = PG_EXCEPTION_DETAIL, code = RETURNED_SQLSTATE;
                    -- The server's own messages may quote a value.
                    PERFORM set_row_aside(adopted, queued.place, queued.key_hash, queued.columns,
                        CASE code WHEN 'CS001' THEN failure
                                  ELSE format('a column cannot be converted (SQLSTATE %s)', code) END);
            END;
        END IF;
        done := done + 1;
    END LOOP;
    RETURN done;
END $$;

-- Appends or quarantines up to `batch` waiting rows of each table, oldest first. Returns their number, or null if no
-- table is adopted. Callers rely on it taking 60 rows (`RELEASE_BATCH` in the Rust code) if there are that many.
CREATE OR REPLACE FUNCTION release_adopted_rows(batch integer) RETURNS integer LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
    SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- Each single row is a subtransaction, and over 64 of them slow down every snapshot.
    max_single_rows CONSTANT integer := 60;
    adopted         outbox_adoption;
    admitted        record;
    lowest          bigint;
    done            integer; -- stays null if there is no adoption
BEGIN
    FOR adopted IN SELECT * FROM outbox_adoption ORDER BY name LOOP
        done := coalesce(done, 0);
        CONTINUE WHEN adopted.state = 'HOLDING' OR EXISTS (SELECT FROM outbox_gate WHERE admission = 'FROZEN');

        lowest := raise_queue_floor(adopted.name);
        -- An empty queue needs no lock.
        CONTINUE WHEN (SELECT number FROM outbox_adopted_row
                        WHERE adoption = adopted.name AND state = 'WAITING' AND number >= lowest
                        ORDER BY number LIMIT 1) IS NULL;
        PERFORM lock_adopted_rows();

        -- An operator may have changed the mapping while this waited for the lock.
        SELECT * INTO adopted FROM outbox_adoption WHERE name = adopted.name AND state <> 'HOLDING';
        CONTINUE WHEN NOT FOUND;
        adopted.mapping := adopted.mapping || '{}';

        -- Try the whole batch at once. If it stops early, take further rows one at a time.
        admitted := admit_batch(adopted, batch);
        done := done + admitted.done;
        IF admitted.partial THEN
            done := done + admit_singly(adopted, greatest(least(batch, max_single_rows) - admitted.done, 0));
        END IF;
    END LOOP;
    RETURN done;
END $$;

-- Returns each table's backlog: the number of waiting rows, up to `most`, and when the oldest was queued. Rows behind a
-- handover or a freeze do not count, because operators freeze appends to let the backlog drain.
CREATE OR REPLACE FUNCTION queued_backlog(most bigint) RETURNS TABLE (adoption text, waiting bigint, oldest timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT a.name, q.waiting, q.oldest FROM outbox_adoption a CROSS JOIN LATERAL (
        SELECT count(*) AS waiting, min(queued_at) AS oldest
          FROM (SELECT queued_at FROM outbox_adopted_row r WHERE r.adoption = a.name AND r.state = 'WAITING'
                   AND number >= (SELECT queue_floor(a.name)) ORDER BY number LIMIT most) AS r) AS q
     WHERE a.state <> 'HOLDING' AND q.waiting > 0 AND NOT EXISTS (SELECT FROM outbox_gate WHERE admission = 'FROZEN')
$$;

-- Returns that backlog by table and topic, with the topic's destination. Routing a row reads all of it, so this also
-- stops after 4 MiB of each table's rows. `capped` means that it left some out.
CREATE OR REPLACE FUNCTION queued_depths(most bigint)
    RETURNS TABLE (destination text, oldest timestamptz, waiting bigint, capped boolean)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH routed AS MATERIALIZED (
        SELECT a.name, a.mapping -> 'topics' ->> r.topic AS contract, r.oldest, r.waiting,
               sum(r.waiting) OVER (PARTITION BY a.name) < b.waiting AS capped
          -- Counting one more row than is routed reveals whether any is left out.
          FROM queued_backlog(most + 1) AS b
         -- `OFFSET 0` keeps the subquery apart, so that the mapping is decompressed once for each table.
         CROSS JOIN LATERAL (SELECT name, mapping || '{}' AS mapping FROM outbox_adoption
                              WHERE name = b.adoption OFFSET 0) AS a
         CROSS JOIN LATERAL (
                -- The table's oldest waiting rows, within both limits, counted by topic.
                SELECT queued_topic(a.mapping, columns) AS topic, min(queued_at) AS oldest, count(*) AS waiting
                  FROM (SELECT queued_at, columns,
                               sum(pg_column_size(columns)) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING)
                                 - pg_column_size(columns) AS bytes_before
                          FROM outbox_adopted_row WHERE adoption = a.name AND state = 'WAITING'
                           AND number >= (SELECT queue_floor(a.name)) ORDER BY number LIMIT most) AS oldest_rows
                 WHERE bytes_before < 4 * 1024 * 1024 GROUP BY 1) AS r
    )
    SELECT c.destination, r.oldest, r.waiting, r.capped
      FROM routed r JOIN outbox_contract c ON c.contract_id = r.contract COLLATE "C" AND c.payload_version = 1
$$;
