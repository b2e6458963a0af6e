-- Lets a consumer in any language discard duplicates, in its own transaction. `migrate --only receipts`
-- installs all but `receive_only_consumers` on their own, so any change to their text, even a comment, needs a
-- new receipts revision.
--
-- Entry points, and their callers:
-- - `receive` and `purge_receipts`: applications.
-- - `receive_in_transaction`: the client libraries, which check the transaction themselves.
-- - `receive_only_consumers`: the list of subscriptions.
--
-- Terms:
-- - A receipt (`inbox_receipt`) records that a consumer has applied an event id, with a hash of the event's content.
--   Ids are unique for each consumer and tenant. An event without a tenant has an empty `tenant_scope`.
-- - A consumer's retention is the one on its newest receipt. A shared row would make its handlers wait for each other.
-- - A consumer's horizon (`inbox_receipt_horizon`) is the time before which its receipts have been deleted.
-- - A subscription is a consumer that Countersign itself runs. It has rows in `inbox_subscription`.
SET LOCAL search_path = countersign, pg_temp;

-- Deletes up to `most` of a consumer's receipts that are older than both its own retention and `retention`, advances
-- its horizon past them, and returns how many. It never waits: while another transaction purges, it deletes nothing.
CREATE OR REPLACE FUNCTION purge_receipts(consumer text, retention interval DEFAULT NULL, most integer DEFAULT 10000)
    RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    kept   interval := (SELECT r.retention FROM inbox_receipt r WHERE consumer_id = consumer ORDER BY received_at DESC LIMIT 1);
    cutoff timestamptz := least(clock_timestamp() - kept, clock_timestamp() - retention);
    purged bigint;
    newest timestamptz;
BEGIN
    IF retention < kept THEN
        RAISE WARNING 'receipts are kept for the inbox''s retention of %, and not for %', kept, retention
            USING HINT = 'Omit the argument. To keep them for less time, lower the retention in the application.';
    END IF;
    IF NOT pg_try_advisory_xact_lock('inbox_receipt'::regclass::oid::int, hashtext(consumer)) THEN
        RETURN 0;
    END IF;
    WITH gone AS (
        DELETE FROM inbox_receipt
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_receipt WHERE consumer_id = consumer AND received_at < cutoff
                                  ORDER BY received_at LIMIT most))
        RETURNING received_at
    )
    SELECT count(*), max(received_at) INTO purged, newest FROM gone;
    -- The hour allows for the difference between the producer's clock and this one.
    IF purged > 0 THEN
        INSERT INTO inbox_receipt_horizon AS h VALUES (consumer, newest + interval '1 hour')
            ON CONFLICT (consumer_id) DO UPDATE SET purged_before = greatest(h.purged_before, excluded.purged_before);
    END IF;
    RETURN purged;
END $$;

-- Records an event in the caller's transaction. Returns true if the caller must apply it, and false for a duplicate. A
-- concurrent call for the same event waits until the first one's transaction ends. `content` is the record's value or
-- the request's body, and `written_at` the record's timestamp. Only a receipt that `is_checked` gets the statement's
-- start time, which marks it for `refuse_lone_receipt`. The clock may not have advanced since then.
--
-- Errors:
-- - CS001: an argument is invalid. The error's constraint is `inbox_settings` if the consumer or the retention is, which
--   fails every event, and otherwise `event_identity`. The libraries of 0.2.0 look for `consumer:` and `retention:` in
--   the detail instead, so keep those words.
-- - CS020: the id was already received with other content.
-- - CS021: the event has no receipt, but `written_at` is before the horizon, so its receipt may have been deleted.
--
-- It also deletes old receipts, 256 for every 64 new ones on average, but only under READ COMMITTED.
CREATE OR REPLACE FUNCTION receive_in_transaction(
    consumer text, event_id text, content bytea, tenant_id text DEFAULT NULL, written_at timestamptz DEFAULT NULL,
    retention interval DEFAULT '60 days', is_checked boolean DEFAULT false
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    digest bytea := sha256(coalesce(content, ''));
    scope  text := coalesce(tenant_id, '');
    stamp  timestamptz := CASE WHEN is_checked THEN statement_timestamp()
                               ELSE greatest(clock_timestamp(), statement_timestamp() + '1 microsecond') END;
    known  bytea;
    has_name      boolean := octet_length(consumer) BETWEEN 1 AND 128 IS TRUE;
    has_retention boolean := retention >= '31 days' IS TRUE;
    wrong  text := concat_ws(E'\n',
        CASE WHEN NOT has_name THEN 'consumer: must be 1 to 128 bytes' END,
        CASE WHEN octet_length(event_id) BETWEEN 1 AND 512 IS NOT TRUE THEN 'event_id: must be 1 to 512 bytes' END,
        CASE WHEN octet_length(scope) > 96 THEN 'tenant_id: must be at most 96 bytes' END,
        CASE WHEN NOT has_retention
             THEN 'retention: must be at least 31 days, because an event can be sent again for 30' END);
BEGIN
    IF wrong <> '' THEN
        RAISE EXCEPTION 'cannot record the event in the inbox' USING ERRCODE = 'CS001', DETAIL = wrong,
            CONSTRAINT = CASE WHEN has_name AND has_retention THEN 'event_identity' ELSE 'inbox_settings' END;
    END IF;
    -- It repeats only if the receipt is purged between the two statements.
    LOOP
        INSERT INTO inbox_receipt VALUES (consumer, scope, event_id, digest, stamp, retention) ON CONFLICT DO NOTHING;
        EXIT WHEN FOUND;
        SELECT r.content_sha256 INTO known FROM inbox_receipt r
         WHERE r.consumer_id = consumer AND r.tenant_scope = scope AND r.event_id = event_id;
        IF known = digest THEN
            RETURN false;
        ELSIF FOUND THEN
            RAISE EXCEPTION 'the event id was already received with different content' USING ERRCODE = 'CS020',
                HINT = 'Two events share an id, or the bytes were changed on the way. Set this one aside and check its producer.';
        END IF;
    END LOOP;
    IF written_at < (SELECT purged_before FROM inbox_receipt_horizon WHERE consumer_id = consumer) THEN
        RAISE EXCEPTION 'the event is older than the inbox remembers, and may already have been applied' USING ERRCODE = 'CS021',
            HINT = 'Check whether its effect exists. To apply it anyway, omit its timestamp.';
    END IF;
    -- About one event in 64 purges, so receipts go faster than they come. At a stricter isolation level, concurrent
    -- purges could fail the caller's transaction.
    IF random() < 1 / 64.0 AND current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM purge_receipts(consumer, most => 256);
    END IF;
    RETURN true;
END $$;

-- Like `receive_in_transaction`, but the commit fails with 25P01 if the receipt would commit alone, as in autocommit
-- mode.
CREATE OR REPLACE FUNCTION receive(
    consumer text, event_id text, content bytea, tenant_id text DEFAULT NULL, written_at timestamptz DEFAULT NULL,
    retention interval DEFAULT '60 days'
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    callers text;
BEGIN
    -- A calling function is the handler, and may rightly decide that an event has no effect.
    GET DIAGNOSTICS callers = PG_CONTEXT;
    IF strpos(callers, chr(10)) > 0 THEN
        RETURN receive_in_transaction(consumer, event_id, content, tenant_id, written_at, retention);
    END IF;

    -- The transaction may have run SET CONSTRAINTS ALL IMMEDIATE.
    SET CONSTRAINTS refuse_lone_receipt DEFERRED;
    RETURN receive_in_transaction(consumer, event_id, content, tenant_id, written_at, retention, is_checked => true);
END $$;

-- Fails the commit if no statement has begun since the receipt's, and the transaction has no other write. A write that
-- matches no row counts, because it locks its table too. A notification does not, because SQL cannot see one.
CREATE OR REPLACE FUNCTION refuse_lone_receipt() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF NEW.received_at <> statement_timestamp() THEN
        RETURN NULL;
    END IF;

    -- The statements of one string share their start time. A string whose first statement begins a transaction, or
    -- whose last one commits it, is not in autocommit mode. A literal can be at neither end.
    IF current_query() ~* E'^(\\s|--[^\\n]*\\n|/\\*[^*]*\\*/)*(BEGIN|START)\\M'
       OR current_query() ~* E';\\s*(COMMIT|END)(\\s+(WORK|TRANSACTION))?[\\s;]*$' THEN
        RETURN NULL;
    END IF;

    IF NOT EXISTS (SELECT FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
                    WHERE l.pid = pg_backend_pid() AND l.mode <> 'AccessShareLock' AND c.relkind IN ('r', 'p', 'f')
                      AND c.oid NOT IN (TG_RELID, 'inbox_receipt_horizon'::regclass)) THEN
        RAISE EXCEPTION 'countersign.receive was called outside a transaction, so the event was not recorded'
            USING ERRCODE = 'no_active_sql_transaction',
                  HINT = 'Begin a transaction, call receive, apply the event in it, and commit. Otherwise an event '
                         'whose effect fails would be dropped as a duplicate.';
    END IF;
    RETURN NULL;
END $$;

-- A constraint trigger cannot be replaced, and creating one blocks the table's writers.
DO $trigger$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger
                    WHERE (tgrelid, tgname) = ('inbox_receipt'::regclass, 'refuse_lone_receipt')) THEN
        CREATE CONSTRAINT TRIGGER refuse_lone_receipt AFTER INSERT ON inbox_receipt DEFERRABLE INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.received_at = statement_timestamp()) EXECUTE FUNCTION refuse_lone_receipt();
    END IF;
END $trigger$;

-- Returns the first 1,000 consumers that have receipts but no subscription, each with its latest receipt. A webhook's
-- receiver that shares its subscription's name is left out, because it is monitored as that subscription.
CREATE OR REPLACE FUNCTION receive_only_consumers()
    RETURNS TABLE (consumer_id text, event_id text, received_at timestamptz)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH RECURSIVE consumer (name) AS (
        -- A skip scan: one index lookup finds each next consumer, without reading the receipts between.
        SELECT min(consumer_id) FROM inbox_receipt
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_receipt WHERE consumer_id > name) FROM consumer
         WHERE name IS NOT NULL
    )
    SELECT latest.*
      FROM (SELECT name FROM consumer
             WHERE name NOT IN (SELECT consumer_id FROM inbox_subscription) LIMIT 1000) AS listed
     CROSS JOIN LATERAL (
            -- The range is an equality. Written so, `consumer_id` stays in the sort order, which only the index by
            -- consumer and age can provide.
            SELECT consumer_id, event_id, received_at FROM inbox_receipt
             WHERE consumer_id >= name AND consumer_id <= name
             ORDER BY consumer_id DESC, received_at DESC LIMIT 1) AS latest
     ORDER BY 1
$$;
