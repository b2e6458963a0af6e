-- Passes events to workers: processes of a service that run a subscription's handlers with only a connection to this
-- database. `serve` decides which event is next, and when to retry or hold one. For each attempt it inserts a request,
-- which a worker claims, and deletes in the handler's transaction.
--
-- Entry points, and their callers:
-- - `offer_requests` and `collect_requests`: `serve`.
-- - `claim_requests`, `start_request`, `finish_request` and `fail_request`: a worker.
-- - `missing_workers`: the status.
-- - `delete_stale_requests`: maintenance.
--
-- Terms:
-- - A request is a row of `inbox_request`, and its token identifies it. Until a worker claims it, it is an offer, which
--   expires after two seconds unless `serve` renews it. After the claim, it expires at the handler's deadline.
-- - An inbox row, in `inbox_consumption`, says that a subscription has applied or skipped an event. It has hashes of
--   the event's content (`envelope_sha256`) and of its key and type (`twin_hash`), which tell a duplicate from another
--   event with the same id.
-- - To screen an event is to check that it has no inbox row, and that no earlier event of its key is waiting.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - The epoch changes when the database restarts or fails over, and may therefore have lost transactions.
-- - `inbox_handler` says when a worker with a handler for a contract last asked for requests.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a worker has lately asked for a contract's requests. A busy worker asks again within `time_limit`.
-- The contract '*' in `inbox_handler` stands for all, and as an argument for any.
CREATE OR REPLACE FUNCTION has_worker(consumer text, contract text, time_limit interval) RETURNS boolean
    LANGUAGE sql STABLE
RETURN EXISTS (SELECT FROM inbox_handler
                WHERE consumer_id = consumer COLLATE "C" AND (contract = '*' OR contract_id IN (contract, '*'))
                  AND seen_at > statement_timestamp() - time_limit - interval '10 seconds');

-- Lists the contracts of a subscription for which no worker is running. Workers get a minute to start.
CREATE OR REPLACE FUNCTION missing_workers(consumer text) RETURNS SETOF text LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT contract
      FROM countersign.inbox_subscription s, unnest(s.worker_contracts) AS contract
     WHERE s.consumer_id = consumer AND s.moved_to IS NULL
       AND s.workers_since < statement_timestamp() - interval '1 minute'
       AND NOT countersign.has_worker(consumer, contract, s.request_timeout)
$$;

-- Returns whether a service has applied an event through `receive`, as it did before it had workers.
CREATE OR REPLACE FUNCTION has_receipt(consumer text, tenant text, event text) RETURNS boolean LANGUAGE plpgsql STABLE
AS $$
BEGIN
    -- A subscription gives an event without a tenant the tenant 'system', and a receipt gives it an empty one.
    RETURN EXISTS (SELECT FROM countersign.inbox_receipt
                    WHERE consumer_id = consumer AND event_id = event
                      AND tenant_scope = CASE tenant WHEN 'system' THEN '' ELSE tenant END);
END $$;

-- Offers events that the calling transaction has screened. The arrays have one element for each event, and `allowed` is
-- the handlers' time limit. Returns their tokens in that order; null means that the event must be screened again. An
-- event that a partition's former owner has offered keeps its request.
CREATE OR REPLACE FUNCTION offer_requests(
    consumer text, generation bigint, epoch text, allowed interval, tenants text[], events text[], contracts text[],
    hashes bytea[], twins bytea[], all_headers text[], bodies bytea[]
) RETURNS uuid[] LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    tokens  uuid[] := '{}';
    offered uuid;
BEGIN
    PERFORM require_inbox_epoch(epoch);
    FOR i IN 1 .. cardinality(events) LOOP
        -- Read first: an insert would wait for a worker that has frozen just before its commit.
        SELECT token INTO offered FROM inbox_request
         WHERE (event_id, tenant_scope, consumer_id, effect_generation) = (events[i], tenants[i], consumer, generation);

        IF offered IS NULL AND generation = 0 AND has_receipt(consumer, tenants[i], events[i]) THEN
            -- The event was applied already. Give it an inbox row, which the next screening finds.
            INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256,
                                           twin_hash)
            VALUES (consumer, 0, tenants[i], events[i], hashes[i], twins[i]) ON CONFLICT DO NOTHING;
        ELSIF offered IS NULL THEN
            INSERT INTO inbox_request (consumer_id, effect_generation, tenant_scope, event_id, contract_id,
                                       envelope_sha256, twin_hash, headers, body, time_limit)
            VALUES (consumer, generation, tenants[i], events[i], contracts[i],
                    hashes[i], twins[i], all_headers[i], bodies[i], allowed)
                ON CONFLICT DO NOTHING RETURNING token INTO offered;
        END IF;
        tokens := array_append(tokens, offered);
    END LOOP;
    RETURN tokens;
END $$;

-- Returns why a request has ended, or null if it is still open. `is_permanent` is null until the worker reports a
-- failure, and then says whether a retry is pointless.
CREATE OR REPLACE FUNCTION request_outcome(request inbox_request, moment timestamptz) RETURNS text LANGUAGE sql STABLE
RETURN CASE WHEN request.is_permanent THEN 'REJECTED'
            WHEN NOT request.is_permanent THEN 'FAILED'
            WHEN request.is_claimed THEN CASE WHEN request.expires_at < moment THEN 'TIMED_OUT' END
            WHEN NOT has_worker(request.consumer_id, request.contract_id, request.time_limit) THEN 'NO_WORKER' END;

-- Deletes and returns those of the requests that have ended, and renews the offers of the others. It waits for no lock.
-- `events` has the `tenant` and `id` of each token's event, in the same order.
--
-- The `outcome` is that of `request_outcome`, with the handler's error as `detail`, or GONE. GONE proves nothing, because
-- only the inbox row shows that the event was applied. If there is one, `detail` has its two hashes, joined and in hex.
CREATE OR REPLACE FUNCTION collect_requests(
    consumer text, generation bigint, tokens uuid[], events jsonb, OUT request uuid, OUT outcome text, OUT detail text
) RETURNS SETOF record LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    moment  timestamptz := clock_timestamp();
    is_gone boolean;
    event   jsonb;
    locked  inbox_request;
BEGIN
    -- Visit the requests that are gone, have failed, or have expired, and the offers that are in their last second.
    -- `OFFSET 0` keeps the lookup an index probe for each token.
    FOR request, event, is_gone IN
        SELECT given, events -> (place::integer - 1), stored.token IS NULL
          FROM unnest(tokens) WITH ORDINALITY AS listed (given, place)
          LEFT JOIN LATERAL (SELECT token, is_permanent, is_claimed, expires_at FROM inbox_request
                              WHERE token = given OFFSET 0) AS stored ON true
         WHERE stored.token IS NULL OR stored.is_permanent IS NOT NULL
            OR stored.expires_at < CASE WHEN stored.is_claimed THEN moment ELSE moment + interval '1 second' END
    LOOP
        IF is_gone THEN
            outcome := 'GONE';
            SELECT encode(envelope_sha256 || coalesce(twin_hash, ''), 'hex') INTO detail FROM inbox_consumption
             WHERE (consumer_id, effect_generation, tenant_scope, event_id)
                 = (consumer, generation, event ->> 'tenant', event ->> 'id');
            RETURN NEXT;
            CONTINUE;
        END IF;

        SELECT * INTO locked FROM inbox_request WHERE token = request FOR UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        outcome := request_outcome(locked, moment);
        detail := locked.excerpt;
        IF outcome IS NULL THEN
            UPDATE inbox_request SET expires_at = moment + interval '2 seconds'
             WHERE token = request AND NOT is_claimed;
        ELSE
            DELETE FROM inbox_request WHERE token = request;
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;

-- Claims up to `most` of a subscription's oldest offers for a worker that has handlers for `contracts`, or with '*' for
-- all. It must be a transaction of its own. `seconds` is each handler's time limit, `headers` a JSON object, and `body`
-- the event's envelope in UTF-8.
CREATE OR REPLACE FUNCTION claim_requests(subscription text, contracts text[], most integer)
    RETURNS TABLE (token uuid, seconds float8, headers text, body bytea)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    moment timestamptz := clock_timestamp();
BEGIN
    -- If a crash loses a claim, two workers may share a token. Only one of them can delete the row.
    SET LOCAL synchronous_commit = off;

    -- Record that these contracts have a worker, unless that was done for all of them within five seconds. The sorted
    -- order keeps two workers from deadlocking.
    IF (SELECT count(*) FROM inbox_handler
         WHERE consumer_id = subscription AND contract_id = ANY (contracts)
           AND seen_at BETWEEN moment - interval '5 seconds' AND moment + interval '5 seconds')
       < cardinality(contracts) THEN
        INSERT INTO inbox_handler (consumer_id, contract_id, seen_at)
        SELECT DISTINCT subscription, name, moment FROM unnest(contracts) AS name ORDER BY 2
            ON CONFLICT (consumer_id, contract_id) DO UPDATE SET seen_at = excluded.seen_at;
    END IF;

    -- An empty poll ends here, before the costlier statement.
    IF NOT EXISTS (SELECT FROM inbox_request
                    WHERE consumer_id = subscription AND NOT is_claimed AND expires_at > moment) THEN
        RETURN;
    END IF;

    RETURN QUERY
    UPDATE inbox_request claimed SET is_claimed = true, expires_at = moment + time_limit
     WHERE claimed.token = ANY (ARRAY(
           SELECT offer.token FROM inbox_request offer
            WHERE consumer_id = subscription AND NOT is_claimed AND expires_at > moment
              AND filter_accepts(contracts, contract_id)
              AND NOT EXISTS (SELECT FROM inbox_pause WHERE consumer_id = subscription AND resumed_at IS NULL)
            ORDER BY offered_at LIMIT most FOR UPDATE SKIP LOCKED))
    RETURNING claimed.token, extract(epoch FROM time_limit)::float8, claimed.headers, claimed.body;
END $$;

-- Must be the first statement of the handler's transaction. It locks nothing, and makes the server end the transaction
-- of a worker that hangs, which frees the application's own row locks. CS022 is our SQLSTATE for a lost request.
CREATE OR REPLACE FUNCTION start_request(request uuid) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    millis bigint := (SELECT ceil(extract(epoch FROM expires_at - clock_timestamp()) * 1000) FROM inbox_request
                       WHERE token = request AND is_claimed);
    -- An assignment is cheaper than PERFORM.
    unused text;
BEGIN
    IF millis IS NULL OR millis <= 0 THEN
        RAISE EXCEPTION 'the request has expired or was withdrawn' USING ERRCODE = 'CS022';
    END IF;

    -- `finish_request` checks this setting. The others limit the transaction to the time that the request has left.
    unused := set_config('countersign.request', request::text, true);
    unused := set_config('statement_timeout', millis::text, true);
    unused := set_config('idle_in_transaction_session_timeout', millis::text, true);
    -- PostgreSQL 17 has this setting.
    IF current_setting('transaction_timeout', true) IS NOT NULL THEN
        unused := set_config('transaction_timeout', millis::text, true);
    END IF;
END $$;

-- Must be the last statement of the handler's transaction, so that a handler that hangs holds none of these locks. It
-- fails if `serve` has given up on the request, or if the event has meanwhile been applied, skipped or erased.
CREATE OR REPLACE FUNCTION finish_request(request uuid) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    -- After a rollback, this would record an event that has no effects.
    IF current_setting('countersign.request', true) IS DISTINCT FROM request::text THEN
        RAISE EXCEPTION 'finish_request must run in the transaction that called start_request'
            USING ERRCODE = 'invalid_transaction_state',
                  HINT = 'Turn autocommit off, and do not commit or roll back in the handler.';
    END IF;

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

-- Records a handler's failure, after its transaction has been rolled back. It does nothing if that committed after all.
CREATE OR REPLACE FUNCTION fail_request(request uuid, permanent boolean, error text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
    UPDATE inbox_request SET is_permanent = permanent IS TRUE, excerpt = left(error, 512)
     WHERE token = request AND is_claimed AND is_permanent IS NULL
$$;

-- Deletes the requests that no `serve` has collected, such as those of one that was killed.
CREATE OR REPLACE FUNCTION delete_stale_requests() RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_request
     WHERE token = ANY (ARRAY(SELECT token FROM inbox_request WHERE expires_at < clock_timestamp() - interval '1 minute'
                                 FOR UPDATE SKIP LOCKED))
$$;
