-- Current definitions of the functions for command sessions.
SET LOCAL search_path = countersign, pg_temp;

-- Session hosts share the command tables with operators, and must not forge the history of operator actions.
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

-- Appends a command's application updates and outcome, replaces the session's state and dequeues the command. The last
-- array element is the outcome, whose room was reserved at admission. Changes nothing unless it returns 'SAVED'.
CREATE OR REPLACE FUNCTION settle_command(of_session text, command text, worker bytea, cancellable boolean,
                                          kinds text[], names text[], documents text[], new_state text) RETURNS text
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
    SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    room      integer := cardinality(kinds) - 1;
    last      bigint;
    free      bigint;
    cancelled boolean;
BEGIN
    -- The session is locked before the command, as in a cancellation.
    SELECT head, capacity - taken INTO last, free FROM command_session WHERE session = of_session FOR NO KEY UPDATE;
    SELECT cancel_requested INTO cancelled FROM command_pending
     WHERE command_id = command AND session = of_session AND owner = worker FOR UPDATE;
    IF NOT FOUND THEN
        RETURN 'LOST';
    ELSIF cancelled AND cancellable THEN
        RETURN 'CANCEL_REQUESTED';
    ELSIF room > free THEN
        RETURN 'FULL';
    END IF;

    INSERT INTO command_update (session, sequence, command_id, kind, name, data)
    SELECT of_session, last + place, command, kind, name, data
      FROM unnest(kinds, names, documents) WITH ORDINALITY AS saved (kind, name, data, place);
    UPDATE command_session SET head = head + cardinality(kinds), taken = taken + room, state = coalesce(new_state, state)
     WHERE session = of_session;
    PERFORM dequeue_command(of_session, command);
    RETURN 'SAVED';
END $$;

-- Whether a session has a queued command. It is volatile, so a call after `settle_command` in the same statement sees
-- an admission that `settle_command` waited for.
CREATE OR REPLACE FUNCTION has_pending_command(of_session text) RETURNS boolean
    LANGUAGE plpgsql VOLATILE SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM command_pending WHERE session = of_session);
END $$;

-- Returns the host's id and a session, in one row for each of up to `max_updates` updates, or in one row without an
-- update. Only the first row has the state, which can be large. A function keeps its plan even behind a pooler.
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
            SELECT u.sequence, u.command_id, u.kind, u.name, u.data, (extract(epoch FROM u.written_at) * 1000000)::bigint
              FROM command_update u WHERE u.session = of_session AND u.sequence > after_sequence
             ORDER BY u.sequence LIMIT max_updates
        LOOP
            RETURN NEXT;
            state := NULL;
        END LOOP;
    END IF;

    IF sequence IS NULL THEN
        RETURN NEXT;
    END IF;
END $$;
