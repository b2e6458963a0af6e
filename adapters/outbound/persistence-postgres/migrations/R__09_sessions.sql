-- Admits idempotent commands, leases them to workers, and saves their outcomes.
--
-- A command is a client's request for a service to do some work. The client can retry it under the same id without
-- submitting it twice. A session runs related commands in order, and keeps a history of them that clients can follow.
--
-- The normal order of calls:
-- 1. `admit_command` queues the command. If the session is idle, it can also lease it to the caller's worker.
-- 2. Otherwise `claim_commands` leases it, once it is first in its session.
-- 3. The worker runs the handler, and `finish_command` saves the outcome and makes the session's next command due.
--
-- Entry points, and their callers:
-- - `admit_command`, `unlease_command`, `claim_commands` and `finish_command`: a service that hosts sessions.
-- - `read_session`: its requests and followers. `dequeue_command`: a cancellation.
--
-- Terms:
-- - A session is a numbered history of updates: admissions, progress and outcomes. `head` is the last number, and
--   `state` is the application's view as of it. `taken` is the used part of its `capacity`, including one place that
--   each admitted command reserves for its outcome.
-- - An actor and a profile name a kind of session. With a command's name they form its route, which
--   selects the handler.
-- - A host is a service that serves sessions. The id in `command_host` tells clients which database they have reached.
-- - A follower is a client that receives a session's updates as they are written.
-- - `lease` is in seconds, and `written_at` in microseconds since 1970.
--
-- A command is pending (`command_pending`) until it has an outcome. A session runs one command at a time. States:
-- - Behind another command of its session: `due_at` is infinity.
-- - Ready from `due_at`, which may be the end of a backoff: `owner` is null.
-- - Leased: the worker `owner` runs it, and another may take it over after `owned_until`.
--
-- The planner settings hold each statement to its index, whatever the tables' sizes were when its plan was cached.
SET LOCAL search_path = countersign, pg_temp;

-- Rejects a write to the session "operators" unless the caller may also write the audit log. Session hosts share the
-- command tables with operators, and must not forge the history of operator actions.
CREATE OR REPLACE FUNCTION protect_operator_session() RETURNS trigger
    LANGUAGE plpgsql
AS $$
BEGIN
    IF NOT pg_catalog.has_table_privilege('countersign.outbox_audit', 'INSERT') THEN
        RAISE insufficient_privilege USING MESSAGE = 'only countersign_operator can write to the session "operators"';
    END IF;
    RETURN NEW;
END $$;

-- Removes a command from the queue and makes the session's next one due. A command is queued with `due_at` at infinity
-- while it has a predecessor, so that claims do not scan one session's backlog. The caller has locked the session.
CREATE OR REPLACE FUNCTION dequeue_command(of_session text, command text) RETURNS void
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    DELETE FROM command_pending WHERE command_id = command;
    UPDATE command_pending SET due_at = clock_timestamp()
     WHERE session = of_session AND sequence = (SELECT min(sequence) FROM command_pending WHERE session = of_session)
       AND NOT isfinite(due_at);
END $$;

-- Returns the host's id and a session, in one row for each of up to `max_updates` updates after `after_sequence`, or in
-- one row without an update. Only the first row has the state, which can be large. The session's columns are null if it
-- does not exist, and there is no row if the host's id is missing. A function keeps its plan even behind a pooler.
CREATE OR REPLACE FUNCTION read_session(of_session text, after_sequence bigint, max_updates bigint)
    RETURNS TABLE (id text, session text, actor text, profile text, capacity bigint, creator text, head bigint,
                   state text, sequence bigint, command_id text, kind text, name text, data text, written_at bigint)
    LANGUAGE plpgsql STABLE SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
BEGIN
    SELECT replace(h.id::text, '-', '') INTO id FROM command_host h WHERE h.only_row;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    SELECT s.session, s.actor, s.profile, s.capacity, s.creator, s.head, s.state
      INTO session, actor, profile, capacity, creator, head, state
      FROM command_session s WHERE s.session = of_session;

    IF max_updates > 0 AND head > after_sequence THEN
        FOR sequence, command_id, kind, name, data, written_at IN
            SELECT u.sequence, u.command_id, u.kind, u.name, u.data,
                   (extract(epoch FROM u.written_at) * 1000000)::bigint
              FROM command_update u WHERE u.session = of_session AND u.sequence > after_sequence
             ORDER BY u.sequence LIMIT max_updates
        LOOP
            RETURN NEXT;
            state := NULL;
        END LOOP;
    END IF;

    -- Without an update, return the session in a row of its own.
    IF sequence IS NULL THEN
        RETURN NEXT;
    END IF;
END $$;

-- Identifies the handler that a command needs. It is a hash, because a profile can be too long for an index.
CREATE OR REPLACE FUNCTION command_route(actor text, name text, profile text) RETURNS bytea
    LANGUAGE sql STABLE PARALLEL SAFE
    RETURN sha256(convert_to(actor || ' ' || name || ' ' || profile, 'UTF8'));

-- Fills in the route of a command that is queued without `admit_command`. It is a trigger.
CREATE OR REPLACE FUNCTION set_command_route() RETURNS trigger
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    SELECT command_route(s.actor, u.name, s.profile) INTO NEW.route
      FROM command_session s JOIN command_update u USING (session)
     WHERE s.session = NEW.session AND u.sequence = NEW.sequence;
    RETURN NEW;
END $$;

-- Admits a new command, if the host has the expected id and the session still has the actor, profile and creator that
-- the caller authorized. Returns the host's `id`, and the admission's `sequence` and time. If there is a `worker` and
-- the session is idle, it also leases the command, and returns the session's `state`, which is otherwise null.
--
-- This is the fast path for a new command. `sequence` is null after any obstacle, including a full session and a
-- command id that is taken. The caller must then roll back and take its general path (`submit_expecting` in
-- src/sessions/queue.rs), which identifies the obstacle and gives a retry the receipt of its earlier admission.
CREATE OR REPLACE FUNCTION admit_command(of_session text, command text, command_name text, input text, principal text,
                                         expected_id text, of_actor text, of_profile text, of_creator text,
                                         worker bytea, lease double precision,
                                         OUT id text, OUT sequence bigint, OUT written_at bigint, OUT state text)
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
DECLARE
    new_head bigint;
    is_idle  boolean;
BEGIN
    SELECT replace(h.id::text, '-', '') INTO id FROM command_host h WHERE h.only_row;
    IF NOT FOUND OR id <> expected_id THEN
        RETURN;
    END IF;

    -- An admission reserves room for its outcome, so `taken - head` is the number of commands without one. RETURNING
    -- sees the values after the update, so `s.taken = s.head + 1` means that the new command is the only such command.
    UPDATE command_session s SET head = s.head + 1, taken = s.taken + 2
     WHERE s.session = of_session AND s.taken + 2 <= s.capacity
       AND s.actor = of_actor AND s.profile = of_profile AND s.creator IS NOT DISTINCT FROM of_creator
    RETURNING s.head, s.taken = s.head + 1, s.state INTO new_head, is_idle, state;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    -- `taken - head` is too high if a queued command was deleted by hand, so check the queue itself.
    IF NOT is_idle THEN
        is_idle := NOT EXISTS (SELECT FROM command_pending WHERE session = of_session);
    END IF;

    -- From here on, a null `worker` means that the command is not leased.
    IF NOT is_idle OR worker IS NULL THEN
        worker := NULL;
        state := NULL;
    END IF;

    INSERT INTO command_update AS u (session, sequence, command_id, kind, name, data)
    VALUES (of_session, new_head, command, 'ACCEPTED', command_name, input) ON CONFLICT DO NOTHING
    RETURNING u.sequence, (extract(epoch FROM u.written_at) * 1000000)::bigint INTO sequence, written_at;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    INSERT INTO command_pending (session, sequence, command_id, submitter, route, due_at, owner, owned_until, attempts)
    VALUES (of_session, new_head, command, principal, command_route(of_actor, command_name, of_profile),
            CASE WHEN is_idle THEN now() ELSE 'infinity' END,
            -- A lease is the command's first attempt.
            worker,
            CASE WHEN worker IS NOT NULL THEN clock_timestamp() + lease * interval '1 second' END,
            CASE WHEN worker IS NOT NULL THEN 1 ELSE 0 END);
END $$;

-- Undoes the lease of `admit_command`, for a command whose handler was never started.
CREATE OR REPLACE FUNCTION unlease_command(of_session text, command text, worker bytea) RETURNS void
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    -- Waits for an admission that is still committing.
    PERFORM FROM command_session WHERE session = of_session FOR NO KEY UPDATE;
    UPDATE command_pending SET owner = NULL, owned_until = NULL, attempts = 0
     WHERE command_id = command AND owner = worker;
END $$;

-- Leases and returns up to `most` of the longest-waiting commands that are first in their sessions, and have one of the
-- routes that the three parallel arrays spell. An owner that is still set has let its lease expire, so its attempt
-- counts among the `failures`, and is `in_doubt`: it may have had an effect. `state` is the session's, and `data` is
-- the command's input.
CREATE OR REPLACE FUNCTION claim_commands(actors text[], names text[], profiles text[], worker bytea,
                                          lease double precision, most bigint)
    RETURNS TABLE (session text, command_id text, submitter text, attempts integer, failures integer, in_doubt boolean,
                   cancel_requested boolean, actor text, profile text, state text, name text, data text)
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off
    SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET enable_material = off
    SET enable_sort = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH claimed AS MATERIALIZED (
        SELECT due.session, due.sequence, handler.actor, handler.name, handler.profile
          FROM unnest(actors, names, profiles) AS handler (actor, name, profile)
         CROSS JOIN LATERAL (
            -- The oldest ready commands of each route, from the index `command_route_due` (route, due_at). With `=` in
            -- place of `= ANY`, the order would also suit the index `command_due`, and a scan of that reads every
            -- route's commands.
            SELECT p.session, p.sequence, p.due_at FROM command_pending p
             WHERE p.route = ANY (ARRAY[command_route(handler.actor, handler.name, handler.profile)])
               AND p.due_at <= now() AND (p.owner IS NULL OR p.owned_until <= clock_timestamp())
               -- Being due does not prove that a command is first in its session. A row that is inserted without
               -- `due_at`, as by `admit` in src/sessions/commands.rs, is due at once.
               AND p.sequence = (SELECT min(sequence) FROM command_pending WHERE session = p.session)
             ORDER BY p.route, p.due_at LIMIT most FOR UPDATE OF p SKIP LOCKED) AS due
         ORDER BY due.due_at LIMIT most
    )
    UPDATE command_pending p
       SET owner = worker, owned_until = clock_timestamp() + lease * interval '1 second', attempts = attempts + 1,
           failures = failures + (owner IS NOT NULL)::integer, in_doubt = in_doubt OR owner IS NOT NULL
      FROM claimed WHERE p.session = claimed.session AND p.sequence = claimed.sequence
    RETURNING p.session, p.command_id, p.submitter, p.attempts, p.failures, p.in_doubt, p.cancel_requested,
              claimed.actor, claimed.profile,
              (SELECT s.state FROM command_session s WHERE s.session = p.session), claimed.name,
              (SELECT u.data FROM command_update u WHERE u.session = p.session AND u.sequence = p.sequence);
END $$;

-- Appends a command's application updates and outcome, replaces the session's state unless `new_state` is null, and
-- dequeues the command. The three arrays are parallel. Their last element is the outcome, whose room was reserved at
-- admission. The command is found by its id alone, which is unique in the database; the caller must pass that command's
-- session as `of_session`.
--
-- `result` is one of these, and nothing changes unless it is the first:
-- - SAVED.
-- - LOST: `worker` does not own the command, or it is no longer pending.
-- - CANCEL_REQUESTED: a cancellation was requested, and `cancellable` lets it win.
-- - FULL: the session has no room for the application updates.
--
-- After a failure, only `result` is valid. After SAVED:
-- - `has_next`: whether the session has another pending command. It comes from `taken - head`, which is too high if a
--   queued command was deleted by hand. A wrong true costs only a needless claim.
-- - `head` and `written_at`: the outcome's sequence, and the time of the saved updates.
-- - `id` (the host's) and the session's `actor`, `profile`, `capacity` and `creator`: the caller needs them to
--   authorize followers and send them the updates without another read.
CREATE OR REPLACE FUNCTION finish_command(of_session text, command text, worker bytea, cancellable boolean,
                                          kinds text[], names text[], documents text[], new_state text,
                                          OUT result text, OUT has_next boolean, OUT id text, OUT actor text,
                                          OUT profile text, OUT capacity bigint, OUT creator text, OUT head bigint,
                                          OUT written_at bigint)
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
DECLARE
    -- The application's updates, without the outcome.
    update_count integer := cardinality(kinds) - 1;
    old_head     bigint;
    free_places  bigint;
    saved_at     timestamptz;
BEGIN
    -- The session is locked before the command, as in a cancellation.
    SELECT s.head, s.capacity - s.taken, s.taken > s.head + 1, s.actor, s.profile, s.capacity, s.creator,
           (SELECT replace(h.id::text, '-', '') FROM command_host h WHERE h.only_row)
      INTO old_head, free_places, has_next, actor, profile, capacity, creator, id
      FROM command_session s WHERE s.session = of_session FOR NO KEY UPDATE;

    -- One statement checks all the conditions. Only a failure pays for finding out which one it was.
    DELETE FROM command_pending
     WHERE command_id = command AND owner = worker AND NOT (cancel_requested AND cancellable)
       AND update_count <= free_places;
    IF NOT FOUND THEN
        SELECT CASE WHEN cancel_requested AND cancellable THEN 'CANCEL_REQUESTED' ELSE 'FULL' END INTO result
          FROM command_pending WHERE command_id = command AND owner = worker;
        result := coalesce(result, 'LOST');
        RETURN;
    END IF;

    saved_at := clock_timestamp();
    INSERT INTO command_update (session, sequence, command_id, kind, name, data, written_at)
    SELECT of_session, old_head + place, command, kind, name, data, saved_at
      FROM unnest(kinds, names, documents) WITH ORDINALITY AS given (kind, name, data, place);
    UPDATE command_session s
       SET head = old_head + update_count + 1, taken = s.taken + update_count, state = coalesce(new_state, s.state)
     WHERE s.session = of_session;
    IF has_next THEN
        PERFORM dequeue_command(of_session, command);
    END IF;

    result := 'SAVED';
    head := old_head + update_count + 1;
    written_at := extract(epoch FROM saved_at) * 1000000;
END $$;
