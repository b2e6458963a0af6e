-- Passes events to workers: processes of a service that run a subscription's handlers with only a connection to this
-- database. `serve` decides which event is next, and when to retry or hold one. For each attempt it inserts a request,
-- which a worker claims, and deletes in the handler's transaction. R__05_inbox_workers_claims.sql has the worker's side.
--
-- Entry points, and their callers:
-- - `offer_requests`, `collect_requests` and `is_request_claimed`: `serve`.
-- - `missing_workers` and `missing_since`: the status.
-- - `delete_stale_requests`: maintenance.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A request is a row of `inbox_request`, and its token identifies it. Until a worker claims it, it is an offer, which
--   expires after two seconds unless `serve` renews it. After the claim, it expires at the handler's deadline.
-- - A claim (`inbox_claim`) is alive while its handler's transaction is open, and for a while after its last sign of
--   life. It then lapses. One that was neither seen in a transaction nor made by a worker that renews its claims lasts
--   until the deadline. A worker's open transactions also keep its other claims alive, if it has given its id.
-- - An inbox row, in `inbox_consumption`, says that a subscription has applied or skipped an event. It has hashes of
--   the event's content (`envelope_sha256`) and of its key and type (`twin_hash`), which tell a duplicate from another
--   event with the same id.
-- - To screen an event is to check that it has no inbox row, and that no earlier event of its key is waiting.
-- - The epoch changes when the database restarts or fails over, and may therefore have lost transactions.
-- - `inbox_handler` says when a worker with a handler for a contract last asked for requests, or had a live claim.
SET LOCAL search_path = countersign, pg_temp;

-- Returns how long a claim outlasts its last sign of life.
CREATE OR REPLACE FUNCTION claim_lifetime() RETURNS interval LANGUAGE sql IMMUTABLE RETURN interval '15 seconds';

-- Returns whether a contract has lately had a worker, which leaves one the time to restart. The contract '*' in
-- `inbox_handler` stands for all, and as an argument for any. As a SQL function, it would be planned for each offer.
CREATE OR REPLACE FUNCTION has_worker(consumer text, contract text) RETURNS boolean LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM countersign.inbox_handler
                    WHERE consumer_id = consumer COLLATE "C" AND (contract = '*' OR contract_id IN (contract, '*'))
                      AND seen_at > statement_timestamp() - interval '25 seconds');
END $$;

-- Records that these contracts have a worker, unless that was done within five seconds. It waits for no lock.
CREATE OR REPLACE FUNCTION note_worker(consumer text, contracts text[]) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    name   text;
BEGIN
    FOR name IN
        SELECT listed FROM unnest(contracts) AS listed
         WHERE NOT EXISTS (SELECT FROM inbox_handler
                            WHERE (consumer_id, contract_id) = (consumer, listed)
                              AND seen_at BETWEEN moment - interval '5 seconds' AND moment + interval '5 seconds')
    LOOP
        UPDATE inbox_handler SET seen_at = moment
         WHERE (consumer_id, contract_id) = (consumer, name)
           AND id = (SELECT id FROM inbox_handler WHERE (consumer_id, contract_id) = (consumer, name)
                      ORDER BY seen_at DESC LIMIT 1 FOR UPDATE SKIP LOCKED);
        IF NOT FOUND THEN
            INSERT INTO inbox_handler (consumer_id, contract_id, seen_at) VALUES (consumer, name, moment);
        END IF;
    END LOOP;
END $$;

-- Lists the contracts of a subscription for which no worker is running. Workers get a minute to start.
CREATE OR REPLACE FUNCTION missing_workers(consumer text) RETURNS SETOF text LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT contract
      FROM countersign.inbox_subscription s, unnest(s.worker_contracts) AS contract
     WHERE s.consumer_id = consumer AND s.moved_to IS NULL
       AND s.workers_since < statement_timestamp() - interval '1 minute'
       AND NOT countersign.has_worker(consumer, contract)
$$;

-- Returns when a contract last had a worker or, if it never had one, since when the subscription has needed one.
CREATE OR REPLACE FUNCTION missing_since(consumer text, contract text) RETURNS timestamptz LANGUAGE sql STABLE
RETURN coalesce((SELECT max(seen_at) FROM inbox_handler
                  WHERE consumer_id = consumer COLLATE "C" AND (contract = '*' OR contract_id IN (contract, '*'))),
                (SELECT min(workers_since) FROM inbox_subscription
                  WHERE consumer_id = consumer COLLATE "C" AND moved_to IS NULL));

-- Returns whether a service has applied an event through `receive`, as it did before it had workers.
CREATE OR REPLACE FUNCTION has_receipt(consumer text, tenant text, event text) RETURNS boolean LANGUAGE plpgsql STABLE
AS $$
BEGIN
    -- A subscription gives an event without a tenant the tenant 'system', and a receipt gives it an empty one.
    RETURN EXISTS (SELECT FROM countersign.inbox_receipt
                    WHERE consumer_id = consumer AND event_id = event
                      AND tenant_scope = CASE tenant WHEN 'system' THEN '' ELSE tenant END);
END $$;

-- Returns the channel on which a subscription's idle workers are notified of an offer. It needs no quotes.
CREATE OR REPLACE FUNCTION request_channel(consumer text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'countersign_' || to_hex(hashtext(consumer COLLATE "C"));

-- The signature of 0.2.0, which would make calls ambiguous.
DROP FUNCTION IF EXISTS offer_requests(text, bigint, text, interval, text[], text[], text[], bytea[], bytea[], text[],
                                       bytea[]);

-- Offers events that the calling transaction has screened. The arrays have one element for each event, and `allowed` is
-- the handlers' time limit. Returns their tokens in that order; null means that the event must be screened again. An
-- event that a partition's former owner has offered keeps its request. With `needs_worker`, an event whose contract has
-- no worker is not offered, and its token is all zeros.
CREATE OR REPLACE FUNCTION offer_requests(
    consumer text, generation bigint, epoch text, allowed interval, tenants text[], events text[], contracts text[],
    hashes bytea[], twins bytea[], all_headers text[], bodies bytea[], needs_worker boolean DEFAULT false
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
        ELSIF offered IS NULL AND needs_worker AND NOT has_worker(consumer, contracts[i]) THEN
            offered := '00000000-0000-0000-0000-000000000000';
        ELSIF offered IS NULL THEN
            -- A worker may have finished an earlier request for the event since it was screened.
            INSERT INTO inbox_request (consumer_id, effect_generation, tenant_scope, event_id, contract_id,
                                       envelope_sha256, twin_hash, headers, body, time_limit)
            SELECT consumer, generation, tenants[i], events[i], contracts[i],
                   hashes[i], twins[i], all_headers[i], bodies[i], allowed
             WHERE NOT EXISTS (SELECT FROM inbox_consumption
                                WHERE (consumer_id, effect_generation, tenant_scope, event_id)
                                    = (consumer, generation, tenants[i], events[i]))
                ON CONFLICT DO NOTHING RETURNING token INTO offered;
        END IF;
        tokens := array_append(tokens, offered);
    END LOOP;

    -- A frozen listener keeps the server's queue of notifications from being trimmed, and a full one would fail this
    -- transaction. Workers find the offers without a notification too.
    IF pg_notification_queue_usage() < 0.01 THEN
        PERFORM pg_notify(request_channel(consumer), '');
    END IF;
    RETURN tokens;
END $$;

-- Returns why a request has ended, or null if it is still open. `is_permanent` is null until the worker reports a
-- failure, and then says whether a retry is pointless.
CREATE OR REPLACE FUNCTION request_outcome(request inbox_request, moment timestamptz) RETURNS text LANGUAGE sql STABLE
RETURN CASE WHEN request.is_permanent THEN 'REJECTED'
            WHEN NOT request.is_permanent THEN 'FAILED'
            WHEN request.is_claimed THEN CASE WHEN request.expires_at < moment THEN 'TIMED_OUT' END
            WHEN NOT has_worker(request.consumer_id, request.contract_id) THEN 'NO_WORKER' END;

-- The signature of 0.2.0, on which its `request_outcome` depended.
DROP FUNCTION IF EXISTS has_worker(text, text, interval);

-- Returns whether a request's handler has a transaction open. `start_request` holds this lock. A killed process frees
-- it, and a blocked event loop does not.
CREATE OR REPLACE FUNCTION is_in_transaction(request uuid) RETURNS boolean LANGUAGE sql
RETURN NOT pg_try_advisory_xact_lock('inbox_request'::regclass::oid::integer, uuid_hash(request));

-- Looks for a claim's transaction, and returns whether the claim has lapsed. A worker with a live claim counts as
-- running, even if it is too busy to ask for requests. It waits for no lock.
CREATE OR REPLACE FUNCTION check_claim(consumer text, request uuid) RETURNS boolean LANGUAGE plpgsql
AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    claim  inbox_claim;
BEGIN
    SELECT * INTO claim FROM inbox_claim WHERE token = request FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    IF is_in_transaction(request) THEN
        claim.alive_until := moment + claim_lifetime();
    ELSIF claim.worker IS NOT NULL AND claim.alive_until < moment + claim_lifetime() / 2 THEN
        -- The renewal is late, and may be waiting for a connection that another of the worker's handlers has.
        IF EXISTS (SELECT FROM (SELECT token FROM inbox_claim WHERE worker = claim.worker OFFSET 0) AS sibling
                    WHERE is_in_transaction(token)) THEN
            claim.alive_until := moment + claim_lifetime();
        END IF;
    END IF;

    IF claim.alive_until < moment THEN
        RETURN true;
    END IF;

    UPDATE inbox_claim SET checked_at = moment, alive_until = claim.alive_until WHERE token = request;
    IF claim.alive_until IS NULL OR claim.alive_until = moment + claim_lifetime() THEN
        PERFORM note_worker(consumer, claim.contracts);
    END IF;
    RETURN false;
END $$;

-- 0.2.0's `collect_requests` has fewer columns, and a function cannot be replaced by one with more.
DO $drop$
BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = 'collect_requests'
                                     AND 'is_final' <> ALL (proargnames)) THEN
        DROP FUNCTION collect_requests;
    END IF;
END $drop$;

-- Deletes and returns those of the requests that have ended, and renews the offers of the others. It waits for no lock.
-- `events` has the `tenant` and `id` of each token's event, in the same order.
--
-- The `outcome` is that of `request_outcome`, with the handler's error as `detail`, or GONE. GONE proves nothing, because
-- only the inbox row shows that the event was applied. If there is one, `detail` has its two hashes, joined and in hex.
-- A claim that has lapsed is TIMED_OUT, with the `detail` LAPSED.
--
-- A postponed request is FAILED, and has `postponed_seconds`. One from `reject_request` is REJECTED, and `is_final`.
-- `handler_seconds` is the time from the claim to the result, if there were both.
CREATE OR REPLACE FUNCTION collect_requests(
    consumer text, generation bigint, tokens uuid[], events jsonb, OUT request uuid, OUT outcome text, OUT detail text,
    OUT postponed_seconds float8, OUT is_final boolean, OUT handler_seconds float8
) RETURNS SETOF record LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET jit = off
AS $$
DECLARE
    moment     timestamptz := clock_timestamp();
    is_gone    boolean;
    is_checked boolean;
    has_lapsed boolean;
    event      jsonb;
    locked     inbox_request;
    ended_at   timestamptz;
    ended      uuid[];
BEGIN
    -- Visit the requests that are gone, have failed, or have expired, the offers that are in their last second, and
    -- each claim once a second. `OFFSET 0` keeps the lookup an index probe for each token.
    FOR request, event, is_gone, is_checked IN
        SELECT given, events -> (place::integer - 1), stored.token IS NULL, stored.is_check_due
          FROM unnest(tokens) WITH ORDINALITY AS listed (given, place)
          LEFT JOIN LATERAL (
                SELECT token, is_permanent, is_claimed, expires_at,
                       is_claimed AND expires_at - time_limit < moment - interval '1 second'
                       AND (SELECT checked_at NOT BETWEEN moment - interval '1 second' AND moment + interval '1 second'
                              FROM inbox_claim c WHERE c.token = given) AS is_check_due
                  FROM inbox_request WHERE token = given OFFSET 0) AS stored ON true
         WHERE stored.token IS NULL OR stored.is_permanent IS NOT NULL OR stored.is_check_due
            OR stored.expires_at < CASE WHEN stored.is_claimed THEN moment ELSE moment + interval '1 second' END
    LOOP
        IF is_gone THEN
            outcome := 'GONE';
            SELECT encode(envelope_sha256 || coalesce(twin_hash, ''), 'hex'), applied_at INTO detail, ended_at
              FROM inbox_consumption
             WHERE (consumer_id, effect_generation, tenant_scope, event_id)
                 = (consumer, generation, event ->> 'tenant', event ->> 'id');
        ELSE
            has_lapsed := CASE WHEN is_checked THEN check_claim(consumer, request) ELSE false END;

            -- Lock only a request that may have ended, or an offer.
            SELECT * INTO locked FROM inbox_request
             WHERE token = request
               AND (has_lapsed OR NOT is_claimed OR is_permanent IS NOT NULL OR expires_at < moment)
               FOR UPDATE SKIP LOCKED;
            CONTINUE WHEN NOT FOUND;

            outcome := request_outcome(locked, moment);
            detail := locked.excerpt;
            ended_at := CASE WHEN outcome IS NOT NULL THEN moment END;
            IF outcome IS NULL AND has_lapsed THEN
                outcome := 'TIMED_OUT';
                detail := 'LAPSED';
            ELSIF outcome IS NULL THEN
                UPDATE inbox_request SET expires_at = moment + interval '2 seconds'
                 WHERE token = request AND NOT is_claimed;
                CONTINUE;
            END IF;
            DELETE FROM inbox_request WHERE token = request;
        END IF;

        SELECT extract(epoch FROM c.postponed_for), c.is_final, extract(epoch FROM ended_at - c.claimed_at)
          INTO postponed_seconds, is_final, handler_seconds FROM inbox_claim c WHERE c.token = request;
        ended := ended || request;
        RETURN NEXT;
    END LOOP;

    IF ended IS NOT NULL THEN
        -- If a crash loses this transaction, its requests are merely collected again.
        SET LOCAL synchronous_commit = off;
        DELETE FROM inbox_claim
         WHERE token = ANY (ARRAY(SELECT token FROM inbox_claim WHERE token = ANY (ended) FOR UPDATE SKIP LOCKED));
    END IF;
END $$;

-- Returns whether a worker has claimed a request.
CREATE OR REPLACE FUNCTION is_request_claimed(request uuid) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$ SELECT EXISTS (SELECT FROM inbox_request WHERE token = request AND is_claimed) $$;

-- Deletes the requests that no `serve` has collected, such as those of one that was killed, and their claims. It works
-- once a minute, on the requests that have expired since the last time.
CREATE OR REPLACE FUNCTION delete_stale_requests() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off
AS $$
DECLARE
    cutoff timestamptz := clock_timestamp() - interval '1 minute';
    since  timestamptz := (SELECT swept_until FROM inbox_request_sweep WHERE only_row);
BEGIN
    IF since BETWEEN cutoff - interval '1 minute' AND cutoff
       OR NOT pg_try_advisory_xact_lock('inbox_request_sweep'::regclass::oid::integer, 0) THEN
        RETURN;
    END IF;

    -- Start from the beginning if the clock was set back.
    since := CASE WHEN since <= cutoff THEN since ELSE '-infinity' END;
    DELETE FROM inbox_request
     WHERE token = ANY (ARRAY(SELECT token FROM inbox_request WHERE expires_at BETWEEN since AND cutoff
                                 FOR UPDATE SKIP LOCKED));
    DELETE FROM inbox_claim
     WHERE token = ANY (ARRAY(SELECT token FROM inbox_claim c
                               WHERE NOT EXISTS (SELECT FROM inbox_request r WHERE r.token = c.token OFFSET 0)
                               ORDER BY token FOR UPDATE SKIP LOCKED));

    -- The next time starts at a request that was locked, if there was one.
    INSERT INTO inbox_request_sweep (swept_until)
    SELECT coalesce(min(expires_at), cutoff) FROM inbox_request WHERE expires_at BETWEEN since AND cutoff
        ON CONFLICT (only_row) DO UPDATE SET swept_until = excluded.swept_until;
END $$;
