-- Lets operators read a scheduled event, and send it early.
--
-- Entry points, and their callers:
-- - `scheduled_document` and `send_scheduled_now`: the operator API.
--
-- Terms:
-- - An envelope is the JSON document that holds an event's payload. Its header is everything but the payload.
-- - A suspended event is one that a detached copy of the database must not send.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a scheduled event's envelope with its payload, provided that this transaction has audited the access.
CREATE OR REPLACE FUNCTION scheduled_document(event text) RETURNS bytea
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.envelope_bytes FROM outbox_scheduled s
     WHERE s.event_id = event
       AND EXISTS (SELECT FROM outbox_audit a WHERE a.subject = event AND a.permission = 'outbox:payload'
                      AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Makes an event due now, unless it is suspended or due already, and returns what it was before; no row if it is not
-- scheduled. The envelope stays as it is, so that its id never has two contents. The caller writes the audit row.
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
           json_build_object('contract', contract_id || '.v' || payload_version, 'previousDueAt', due_at) FROM before
$$;
