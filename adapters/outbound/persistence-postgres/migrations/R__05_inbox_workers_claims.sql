-- The functions with which a worker claims requests and reports their outcomes. R__05_inbox_workers.sql defines the
-- terms, and has the side of `serve`.
--
-- Entry points, and their callers:
-- - `claim_requests` and `fail_request`: a worker in plain SQL.
-- - `take_requests`, `listen_for_requests`, `read_request`, `release_request`, `report_failure` and `check_worker`: the
--   client libraries.
-- - `complete_request`, `postpone_request` and `reject_request`: both.
-- - `start_request` and `finish_request`: both, in the handler's transaction.
--
-- All but the last two should run in a transaction of their own, at READ COMMITTED. At SERIALIZABLE, their writes would
-- conflict with the handlers' reads. A worker can freeze at any time, so no other worker waits for their locks, and
-- neither does `serve`.
SET LOCAL search_path = countersign, pg_temp;

-- Claims up to `most` of a subscription's oldest offers for a worker that has handlers for `contracts`, or with '*' for
-- all. Returns their tokens. A claim that `is_renewed` lapses unless its worker renews it or starts its transaction.
CREATE OR REPLACE FUNCTION claim_offers(
    subscription text, contracts text[], most integer, is_renewed boolean, worker uuid
) RETURNS uuid[] LANGUAGE plpgsql
AS $$
DECLARE
    moment  timestamptz := clock_timestamp();
    tokens  uuid[];
    allowed interval;
    -- An assignment is cheaper than PERFORM.
    unused  text;
BEGIN
    -- If a crash loses a claim, two workers may share a token. Only one of them can delete the row.
    SET LOCAL synchronous_commit = off;
    unused := note_worker(subscription, contracts);

    -- An empty poll ends here, before the costlier statement.
    IF NOT EXISTS (SELECT FROM inbox_request
                    WHERE consumer_id = subscription AND NOT is_claimed AND expires_at > moment) THEN
        RETURN NULL;
    END IF;

    WITH claimed AS (
        UPDATE inbox_request SET is_claimed = true, expires_at = moment + time_limit
         WHERE token = ANY (ARRAY(
               SELECT token FROM inbox_request
                WHERE consumer_id = subscription AND NOT is_claimed AND expires_at > moment
                  AND filter_accepts(contracts, contract_id)
                  AND NOT EXISTS (SELECT FROM inbox_pause WHERE consumer_id = subscription AND resumed_at IS NULL)
                ORDER BY offered_at LIMIT most FOR UPDATE SKIP LOCKED))
        RETURNING token, time_limit
    ), noted AS (
        INSERT INTO inbox_claim (token, claimed_at, alive_until, contracts, worker)
        SELECT token, moment, CASE WHEN is_renewed THEN moment + claim_lifetime() END, claim_offers.contracts,
               claim_offers.worker
          FROM claimed
            ON CONFLICT (token) DO UPDATE
           SET claimed_at = moment, checked_at = excluded.checked_at, alive_until = excluded.alive_until,
               contracts = excluded.contracts, worker = excluded.worker
    )
    SELECT array_agg(token), least(min(time_limit), '10 seconds') INTO tokens, allowed FROM claimed;

    -- Disconnect a worker that freezes before its commit, or while it reads the result, which undoes its claims.
    IF tokens IS NOT NULL THEN
        unused := set_config('idle_in_transaction_session_timeout', ceil(extract(epoch FROM allowed) * 1000)::text, true);
        unused := set_config('tcp_user_timeout', ceil(extract(epoch FROM allowed) * 1000)::text, true);
    END IF;
    RETURN tokens;
END $$;

-- Claims requests as `claim_offers` does. `seconds` is each handler's time limit, `headers` a JSON object, and `body`
-- the event's envelope in UTF-8.
CREATE OR REPLACE FUNCTION claim_requests(subscription text, contracts text[], most integer)
    RETURNS TABLE (token uuid, seconds float8, headers text, body bytea)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    tokens uuid[] := claim_offers(subscription, contracts, most, is_renewed => false, worker => NULL);
BEGIN
    IF tokens IS NOT NULL THEN
        RETURN QUERY
        SELECT r.token, extract(epoch FROM r.time_limit)::float8, r.headers, r.body
          FROM inbox_request r WHERE r.token = ANY (tokens) ORDER BY r.offered_at;
    END IF;
END $$;

-- Like `claim_requests`, for a worker that renews its claims: `waiting` has those that are not in a transaction yet. The
-- result fits into a socket's buffer, so that the claim commits even if the worker never reads it. A request that would
-- not fit has null `headers` and `body`, which `read_request` returns. `worker` is a random id of a worker that has
-- handlers outside a transaction, for `check_claim`.
CREATE OR REPLACE FUNCTION take_requests(
    subscription text, contracts text[], most integer, waiting uuid[] DEFAULT '{}', worker uuid DEFAULT NULL
) RETURNS TABLE (token uuid, seconds float8, headers text, body bytea)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    result_bytes CONSTANT integer := 32768;
    tokens       uuid[] := claim_offers(subscription, contracts, most, is_renewed => true, worker => worker);
    renewed      timestamptz := clock_timestamp() + claim_lifetime();
BEGIN
    -- A claim is renewed at most once a second.
    IF cardinality(waiting) > 0 THEN
        UPDATE inbox_claim c SET alive_until = renewed
         WHERE c.token = ANY (ARRAY(SELECT w.token FROM inbox_claim w
                                     WHERE w.token = ANY (waiting) AND w.alive_until < renewed - interval '1 second'
                                       FOR UPDATE SKIP LOCKED));
    END IF;

    IF tokens IS NOT NULL THEN
        RETURN QUERY
        SELECT r.token, extract(epoch FROM r.time_limit)::float8,
               CASE WHEN fits THEN r.headers END, CASE WHEN fits THEN r.body END
          FROM inbox_request r,
               LATERAL (SELECT octet_length(r.headers) + octet_length(r.body)
                               <= result_bytes / cardinality(tokens)) AS size (fits)
         WHERE r.token = ANY (tokens) ORDER BY r.offered_at;
    END IF;
END $$;

-- Makes this session listen for a subscription's offers, and returns the channel. `backend` is the process id that the
-- driver was told when it connected. A pooler reports another one and would hand the session to other clients, so the
-- result is then null, and the worker must poll.
--
-- The worker must claim once more before it waits, because an offer may precede the commit of this call. It must run
-- UNLISTEN before it uses the connection for a handler or returns it to its pool.
CREATE OR REPLACE FUNCTION listen_for_requests(subscription text, backend bigint) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF backend IS DISTINCT FROM pg_backend_pid() THEN
        RETURN NULL;
    END IF;

    EXECUTE 'LISTEN ' || request_channel(subscription);
    RETURN request_channel(subscription);
END $$;

-- Returns a claimed request's headers and body, or no row if it has been withdrawn. It locks no row.
CREATE OR REPLACE FUNCTION read_request(request uuid) RETURNS TABLE (headers text, body bytea)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$ SELECT headers, body FROM inbox_request WHERE token = request AND is_claimed $$;

-- Must be the first statement of the handler's transaction. It locks no row, and makes the server end the transaction
-- of a worker that hangs, which frees the application's own row locks. CS022 is our SQLSTATE for a lost request.
CREATE OR REPLACE FUNCTION start_request(request uuid) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    -- This lock shows `check_claim` that the transaction is open. An assignment is cheaper than PERFORM.
    unused text := pg_advisory_xact_lock_shared('inbox_request'::regclass::oid::integer, uuid_hash(request));
    millis bigint := (SELECT ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000) FROM inbox_request
                       WHERE token = request AND is_claimed);
BEGIN
    IF millis IS NULL OR millis <= 0 THEN
        RAISE EXCEPTION 'the request has expired or was withdrawn' USING ERRCODE = 'CS022';
    END IF;

    -- `finish_request` checks this setting. The others limit the transaction to the time that the request has left.
    unused := set_config('countersign.request', request::text, true);
    unused := set_config('statement_timeout', millis::text, true);
    unused := set_config('idle_in_transaction_session_timeout', millis::text, true);

    -- Otherwise the server notices a killed worker only when its statement ends. Not every platform has this check.
    IF strpos(version(), 'linux') > 0 THEN
        unused := set_config('client_connection_check_interval', '1s', true);
    END IF;

    -- PostgreSQL 17 has this setting. It keeps a running timer, such as that of the role's own limit, unless 0 stops it.
    IF current_setting('transaction_timeout', true) IS NOT NULL THEN
        unused := set_config('transaction_timeout', '0', true);
        unused := set_config('transaction_timeout', millis::text, true);
    END IF;
END $$;

-- Records an event as applied. It fails if `serve` has given up on the request, or if the event has meanwhile been
-- applied, skipped or erased. A worker calls it after a handler that ran outside a transaction.
CREATE OR REPLACE FUNCTION complete_request(request uuid) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    WITH done AS (
        DELETE FROM inbox_request WHERE token = request AND is_claimed AND is_permanent IS NULL
        RETURNING consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash
    )
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT * FROM done ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the request has expired or was withdrawn' USING ERRCODE = 'CS022';
    END IF;
END $$;

-- Completes a request. It must be the last statement of the handler's transaction, so that a handler that hangs holds
-- none of these locks.
CREATE OR REPLACE FUNCTION finish_request(request uuid) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    -- After a rollback, this would record an event that has no effects.
    IF current_setting('countersign.request', true) IS DISTINCT FROM request::text THEN
        RAISE EXCEPTION 'finish_request must run in the transaction that called start_request'
            USING ERRCODE = 'invalid_transaction_state',
                  HINT = 'Turn autocommit off, and do not commit or roll back in the handler.';
    END IF;

    PERFORM complete_request(request);
END $$;

-- Records a handler's failure, after its transaction has been rolled back. It does nothing if that committed after all.
CREATE OR REPLACE FUNCTION fail_request(request uuid, permanent boolean, error text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    UPDATE inbox_request SET is_permanent = permanent IS TRUE, excerpt = left(error, 512)
     WHERE token = request AND is_claimed AND is_permanent IS NULL
$$;

-- Asks for the event again after at least a second and at most 30 days, at no cost to it. The handler's transaction must
-- have been rolled back.
CREATE OR REPLACE FUNCTION postpone_request(request uuid, seconds float8) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    WITH ended AS (
        UPDATE inbox_request SET is_permanent = false, excerpt = 'the handler asked to be retried later'
         WHERE token = request AND is_claimed AND is_permanent IS NULL RETURNING token
    )
    UPDATE inbox_claim SET postponed_for = least(greatest(seconds, 1), 30 * 86400) * interval '1 second'
     WHERE token = (TABLE ended)
$$;

-- Gives an event up without another attempt. The handler's transaction must have been rolled back.
CREATE OR REPLACE FUNCTION reject_request(request uuid, reason text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    WITH ended AS (
        UPDATE inbox_request SET is_permanent = true, excerpt = left(reason, 512)
         WHERE token = request AND is_claimed AND is_permanent IS NULL RETURNING token
    )
    UPDATE inbox_claim SET is_final = true WHERE token = (TABLE ended)
$$;

-- Offers a claimed request again, at no cost to its event. The handler must not be running. The request gets a new
-- token, which is returned, so that the former claim can no longer commit. `serve` finds it by its event.
CREATE OR REPLACE FUNCTION release_request(request uuid) RETURNS uuid
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    UPDATE inbox_request SET token = DEFAULT, is_claimed = false, expires_at = DEFAULT
     WHERE token = request AND is_claimed AND is_permanent IS NULL
    RETURNING token
$$;

-- Like `fail_request`, with the error's SQLSTATE, or null. The first three serialization failures and deadlocks of an
-- attempt are not failures of its event, which is offered again at once.
CREATE OR REPLACE FUNCTION report_failure(request uuid, permanent boolean, error text, state text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    earlier smallint := (SELECT conflicts FROM inbox_claim WHERE token = request);
BEGIN
    IF state IN ('40001', '40P01') AND earlier < 3 THEN
        INSERT INTO inbox_claim (token, conflicts)
        SELECT token, earlier + 1 FROM release_request(request) AS token WHERE token IS NOT NULL;
    ELSE
        PERFORM fail_request(request, permanent, error);
    END IF;
END $$;

-- Returns a message for a worker's log if `serve` has no such subscription, or that lacks some of the `contracts`.
-- Otherwise it returns null. A deploy may be about to add them.
CREATE OR REPLACE FUNCTION check_worker(subscription text, contracts text[]) RETURNS text
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    listed  text[] := ARRAY(SELECT DISTINCT unnest(worker_contracts) FROM inbox_subscription
                             WHERE consumer_id = subscription AND moved_to IS NULL ORDER BY 1);
    unknown text[] := ARRAY(SELECT name FROM unnest(contracts) AS name
                             WHERE name <> '*' AND NOT filter_accepts(listed, name) ORDER BY 1);
BEGIN
    IF listed = '{}' THEN
        RETURN format('no subscription named %s delivers to workers in this database; those that do are: %s. Correct '
                      'the name, or add the subscription to the profile and restart `countersign serve`', subscription,
                      (SELECT coalesce(string_agg(DISTINCT consumer_id, ', '), 'none') FROM inbox_subscription
                        WHERE worker_contracts IS NOT NULL AND moved_to IS NULL));
    ELSIF unknown <> '{}' THEN
        RETURN format('subscription %s does not deliver %s; its contracts are: %s. Correct the handler''s contract, or '
                      'add it to subscriptions.%1$s.contracts and restart `countersign serve`', subscription,
                      array_to_string(unknown, ', '), array_to_string(listed, ', '));
    END IF;
    RETURN NULL;
END $$;
