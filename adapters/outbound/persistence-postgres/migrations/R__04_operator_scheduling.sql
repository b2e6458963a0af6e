-- Lets operators read a scheduled event, send it early, and end a suspension.
--
-- Entry points, and their callers:
-- - `scheduled_document`, `send_scheduled_now` and `restore_scheduled`: the operator API.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A scheduled event waits in `outbox_scheduled` until `due_at`. `attempt_at` is when the relay next tries to move
--   it to the outbox.
-- - A suspended event has a null `attempt_at`. `countersign outbox detach` sets that in a copy of a database, which
--   must not send the original's events.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a scheduled event's envelope with its payload, or null unless this transaction has audited the access. The
-- test of `xmin` accepts only an audit row that this transaction wrote, outside any savepoint.
CREATE OR REPLACE FUNCTION scheduled_document(event text) RETURNS bytea
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.envelope_bytes FROM outbox_scheduled s
     WHERE s.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Makes an event due now, unless it is suspended or due already. The envelope stays as it is, so that its id never has
-- two contents. Returns no row if the event is not scheduled. `suspended` and `due` describe it before the call, so it
-- was changed if both are false. `details` is for the audit row, which the caller writes.
CREATE OR REPLACE FUNCTION send_scheduled_now(event text) RETURNS TABLE (suspended boolean, due boolean, details json)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    WITH before AS MATERIALIZED (
        SELECT event_id, contract_id, payload_version, due_at, attempt_at IS NULL AS suspended,
               due_at <= statement_timestamp() AS due
          FROM outbox_scheduled WHERE event_id = event FOR NO KEY UPDATE
    ), changed AS (
        UPDATE outbox_scheduled s SET due_at = statement_timestamp(), attempt_at = statement_timestamp()
          FROM before b WHERE s.event_id = b.event_id AND NOT b.suspended AND NOT b.due
    )
    SELECT suspended, due,
           json_build_object('contract', contract_id || '.v' || payload_version, 'previousDueAt', due_at)
      FROM before
$$;

-- Ends the suspension of all scheduled events, and returns their number. The caller writes the audit row.
CREATE OR REPLACE FUNCTION restore_scheduled() RETURNS bigint LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH restored AS (UPDATE outbox_scheduled SET attempt_at = due_at WHERE attempt_at IS NULL RETURNING 1)
    SELECT count(*) FROM restored
$$;
