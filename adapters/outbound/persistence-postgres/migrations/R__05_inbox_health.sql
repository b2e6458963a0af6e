-- Shows a subscription's failures to operators and alerts, without payloads.
--
-- Entry points, and their callers:
-- - `subscription_health`: the status, and the relay's subscription check.
-- - `inbox_failed_record`: the lists of the operator API.
-- - `note_incident`, `note_rejection` and `save_initial_ends`: a member.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A stored record is a row of `inbox_hold`, which the view `inbox_stored_record` classifies:
--   - `is_held`: it has failed for good, with the code `trouble`, and waits for an operator. It counts as held even
--     after an operator has `released` it for a retry. `held_by_operator` means that an operator stopped its retries.
--   - `is_retrying`: it is not held, and has a next attempt at `retry_at`.
--   - `is_scheduled`: it is in backoff, because it is retrying, or was released and has failed again.
--   - `is_postponed`: it is scheduled because its handler asked for that, which is no failure.
--   - Any other record is blocked behind an earlier one with the same key (`scope`).
-- - The receiver is the endpoint or handler that gets the records. A worker is a service's process that runs the
--   subscription's handlers through this database, instead of receiving HTTP requests.
-- - A stall is a member's report of why a partition makes no progress (`inbox_partition.reason`), such as a pause.
-- - A reset is an operator's `countersign subscriptions reset`, which discards saved offsets that are no longer valid.
-- - An incident is a problem that does not stall a subscription, such as a dead letter.
-- - A failing key has a record in `alerting_records` that blames the receiver (see `failed_records`).
--
-- Alerts, which `application_core::health::SubscriptionHealth` derives from `subscription_health`:
-- - SUBSCRIPTION_PAUSED: an operator has paused the subscription. This replaces the next two.
-- - SUBSCRIPTION_FAILING: at least 10 keys have been failing for 15 minutes (`keys_failing_15m`), and the failure is
--   widespread: `recent_failing` is above 0 and at least a third of `recent_applied`. Or handlers have rejected
--   at least 10 events into the dead-letter topic in 15 minutes, and a third as many as were applied (`rejections`).
-- - DELIVERY_RETRIED, otherwise: at least 10 failing keys are in backoff and have been failing for 5 minutes
--   (`keys_failing_5m`), or one record has been retried for an hour (`longest_retry_seconds`), or is postponed for
--   longer than the whole retry schedule (`postponed_too_long`).
-- - Each current incident, under its own code: DEAD_LETTER, INBOX_KEEPS_ALL, NOTHING_MATCHED, PAUSE_NEARS_RETENTION,
--   SLOW_KEY and WORKER_MISSING. See `is_current_incident` for how long they last.
-- SUBSCRIPTION_FAILING and DELIVERY_RETRIED need a member that has reported in the last minute. Any stall suppresses
-- them, except a wait for another producer's open transaction. Held records and stalls are reported separately.
SET LOCAL search_path = countersign, pg_temp;

-- Lists the held and retrying records, without payloads and response bodies. `came` is the order of arrival.
-- A held record's `cause` is its `trouble`. A retrying record's `cause` is POSTPONED, its last HTTP status, such as
-- HTTP_503, or HANDLER_FAILED if it has none. A worker's failure is stored with the status 0, which counts as none.
-- A record without a contract (event type) header has the contract of its event, if that is in this outbox. Each
-- branch of the union can use a partial index.
CREATE OR REPLACE VIEW inbox_failed_record AS
SELECT listed_as_held AS is_held, cause, consumer_id, effect_generation, topic, partition, record_offset, scope,
       tenant_scope, event_id, trouble, reason, released, row_version, came, stored_at, attempts, retry_at,
       coalesce(contract_id, (SELECT e.contract_id FROM outbox_event e WHERE e.event_id = h.event_id COLLATE "C"))
         AS contract_id
  FROM (SELECT true AS listed_as_held, trouble AS cause, * FROM inbox_stored_record WHERE is_held
         UNION ALL
        SELECT false, CASE WHEN is_postponed THEN 'POSTPONED'
                           ELSE coalesce('HTTP_' || nullif(last_status, '0'), 'HANDLER_FAILED') END, *
          FROM inbox_stored_record WHERE is_retrying) AS h;

-- Returns whether an incident is still shown. A dead letter is shown for an hour, and NOTHING_MATCHED until a member
-- ends it. Members repeat the others while they last, so those end soon after their process: SLOW_KEY after 90 seconds,
-- and the rest after 15 minutes. `abs` allows for a clock that was set back.
CREATE OR REPLACE FUNCTION is_current_incident(code text, noted_at timestamptz) RETURNS boolean LANGUAGE sql STABLE
    RETURN code = 'NOTHING_MATCHED'
        OR abs(extract(epoch FROM statement_timestamp() - noted_at))
           < CASE code WHEN 'DEAD_LETTER' THEN 3600 WHEN 'SLOW_KEY' THEN 90 ELSE 900 END;

-- Records an occurrence of the incident with the code `problem`, or with a null `description` its end. The count starts
-- again if the previous occurrence is no longer shown.
CREATE OR REPLACE FUNCTION note_incident(consumer text, problem text, description text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF description IS NULL THEN
        DELETE FROM inbox_incident WHERE (consumer_id, code) = (consumer, problem);
        RETURN;
    END IF;
    INSERT INTO inbox_incident AS i (consumer_id, code, detail) VALUES (consumer, problem, left(description, 1000))
        ON CONFLICT (consumer_id, code) DO UPDATE
       SET detail = excluded.detail, noted_at = excluded.noted_at,
           occurrences = CASE WHEN is_current_incident(i.code, i.noted_at) THEN i.occurrences + 1 ELSE 1 END;
END $$;

-- Counts an event that was dead-lettered because its handler rejected it, and deletes the counts that have expired.
CREATE OR REPLACE FUNCTION note_rejection(consumer text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_rejection WHERE consumer_id = consumer AND minute < statement_timestamp() - interval '1 hour';
    INSERT INTO inbox_rejection AS r (consumer_id, minute) VALUES (consumer, date_trunc('minute', statement_timestamp()))
        ON CONFLICT (consumer_id, minute) DO UPDATE SET records = r.records + 1;
$$;

-- Returns how many events were `rejected` into the dead-letter topic in the last 15 minutes, and how many were
-- `applied`. The alert only asks whether that is more than three times as many, so counting stops there.
CREATE OR REPLACE FUNCTION recent_rejections(consumer text) RETURNS json LANGUAGE sql STABLE
AS $$
    SELECT json_build_object('rejected', rejected, 'applied', (
               SELECT count(*) FROM (SELECT FROM inbox_consumption
                                      WHERE consumer_id = consumer COLLATE "C" AND applied_at > since
                                      ORDER BY applied_at LIMIT 3 * rejected + 1) AS counted))
      FROM (SELECT statement_timestamp() - interval '15 minutes') AS recent (since),
           LATERAL (SELECT coalesce(sum(records), 0)::bigint FROM inbox_rejection
                     WHERE consumer_id = consumer AND minute BETWEEN since AND statement_timestamp()) AS total (rejected)
$$;

-- Returns the held and retrying records. Blocked records can be far more numerous, and are not read. A record
-- `blames_receiver` if it is in backoff, or its handler's failures put it on hold, unless the last response was 429
-- (Too Many Requests). A postponed record is not in backoff.
CREATE OR REPLACE FUNCTION failed_records()
    RETURNS TABLE (consumer_id text, is_replayed boolean, topic text, key bytea, stored_at timestamptz,
                   is_held boolean, is_in_backoff boolean, first_failed timestamptz, blames_receiver boolean)
    LANGUAGE sql STABLE
AS $$
    SELECT consumer_id, effect_generation > 0 AS is_replayed, topic, scope AS key, stored_at, is_held,
           is_scheduled AND NOT is_postponed AS is_in_backoff,
           coalesce(first_failed_at, CASE WHEN is_held THEN stored_at END) AS first_failed,
           last_status IS DISTINCT FROM '429' AND NOT is_postponed
               AND (is_scheduled OR (trouble = 'HANDLER_FAILED' AND NOT held_by_operator)) AS blames_receiver
      FROM (SELECT * FROM inbox_stored_record WHERE is_held
             UNION ALL
            SELECT * FROM inbox_stored_record WHERE is_retrying) AS held_or_retrying
$$;

-- Returns the records of normal delivery that can raise an alert, one for each key: those in backoff, and held ones
-- that are part of a burst. A burst is ten records that blame the receiver, and first failed within the same 15 minutes
-- of the last day. Old poison messages therefore cannot add up to an alert.
--
-- `age` counts from a record's first failure, or from the end of the last pause. `arrived_at` is about when it was
-- read.
CREATE OR REPLACE FUNCTION alerting_records()
    RETURNS TABLE (consumer_id text, topic text, key bytea, is_held boolean, is_in_backoff boolean,
                   blames_receiver boolean, first_failed timestamptz, arrived_at timestamptz, age interval)
    LANGUAGE sql STABLE
AS $$
    WITH failed AS MATERIALIZED (
        SELECT * FROM failed_records() WHERE NOT is_replayed
    ), last_day AS (
        -- A record starts a burst if the ninth one after it, which makes ten, failed within 15 minutes.
        SELECT *, lead(first_failed, 9) OVER (PARTITION BY consumer_id ORDER BY first_failed)
                  <= first_failed + interval '15 minutes' AS starts_burst
          FROM failed WHERE blames_receiver AND first_failed > statement_timestamp() - interval '24 hours'
    ), with_bursts AS (
        -- A record is in a burst if one started in the 15 minutes up to its own failure.
        SELECT *, count(*) FILTER (WHERE starts_burst)
                   OVER (PARTITION BY consumer_id ORDER BY first_failed RANGE '15 minutes' PRECEDING) > 0 AS is_in_burst
          FROM last_day
    ), alerting AS (
        SELECT consumer_id, topic, key, is_held, is_in_backoff, blames_receiver, first_failed, stored_at AS arrived_at
          FROM failed WHERE is_in_backoff
         UNION ALL
        -- Holding a record resets its `stored_at`.
        SELECT consumer_id, topic, key, is_held, is_in_backoff, blames_receiver, first_failed,
               least(stored_at, first_failed)
          FROM with_bursts WHERE is_in_burst AND NOT is_in_backoff
    )
    SELECT alerting.*, statement_timestamp() - greatest(first_failed, pause.resumed_at) AS age
      FROM alerting LEFT JOIN inbox_pause pause USING (consumer_id)
$$;

-- Compares a subscription's failures with its successes, in its last 15 minutes of traffic, so that a quiet night does
-- not change their ratio. `last_failed` is when its last alerting record arrived, and `topics` and `keys` name its
-- failing keys. `failing` counts their stored records, including the blocked ones. The alert only asks whether
-- `applied` is more than three times that, so counting stops there.
CREATE OR REPLACE FUNCTION recent_traffic(consumer text, last_failed timestamptz, topics text[], keys bytea[],
                                          OUT failing bigint, OUT applied bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    last_applied timestamptz := (SELECT applied_at FROM inbox_consumption WHERE consumer_id = consumer COLLATE "C"
                                  ORDER BY applied_at DESC LIMIT 1);
    window_start timestamptz := least(statement_timestamp(), greatest(last_failed, last_applied))
                                - interval '15 minutes';
BEGIN
    SELECT coalesce(sum((SELECT count(*) FROM inbox_hold h
                          WHERE (h.consumer_id, h.effect_generation, h.topic, h.scope)
                              = (consumer COLLATE "C", 0, k.topic COLLATE "C", k.key)
                            AND h.stored_at > window_start)), 0)
      INTO failing FROM unnest(topics, keys) AS k (topic, key) WHERE k.key IS NOT NULL;

    SELECT count(*) INTO applied
      FROM (SELECT FROM inbox_consumption WHERE consumer_id = consumer COLLATE "C" AND applied_at > window_start
             ORDER BY applied_at LIMIT 3 * failing + 1) AS counted;
END $$;

-- Saves the end offset that each partition has when a subscription first reads its topic.
CREATE OR REPLACE FUNCTION save_initial_ends(consumer text, topic_name text, ends bigint[]) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE inbox_subscription SET initial_ends = ends
     WHERE (consumer_id, topic) = (consumer, topic_name) AND initial_ends IS NULL
$$;

-- Returns the partitions that have unread records, among those that a member has reported in the last minute.
-- `is_initial` is true while a partition has unread records from before the subscription was created, that is, below
-- its offset in `initial_ends`. It is false after a reset of all partitions or a replacement of the topic, because the
-- saved offsets then no longer apply.
CREATE OR REPLACE FUNCTION unread_ranges(consumer text) RETURNS json LANGUAGE sql STABLE
AS $$
    SELECT coalesce(json_agg(json_build_object(
               'partition', p.partition, 'next', p.next_offset, 'end', p.end_offset,
               'is_initial', (p.next_offset < s.initial_ends[p.partition + 1]
                              AND s.reset_revision = 0 AND s.replaced_topic_ids = '{}') IS TRUE)), '[]')
      FROM inbox_subscription s JOIN inbox_partition p USING (consumer_id, topic)
     WHERE s.consumer_id = consumer AND s.moved_to IS NULL AND p.next_offset < p.end_offset
       AND p.reported_at > statement_timestamp() - interval '1 minute'
$$;

-- Returns a subscription's current incidents. NOTHING_MATCHED, which says that it accepts none of the records that it
-- reads, is outdated by a change of its accepted contracts (a new `inbox_filter` row). WORKER_MISSING is not stored,
-- and has the contracts for which no handler process is running as its `detail`.
CREATE OR REPLACE FUNCTION current_incidents(consumer text) RETURNS json LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN (SELECT coalesce(json_agg(incident ORDER BY code), '[]') FROM (
        SELECT code, detail, occurrences FROM inbox_incident
         WHERE consumer_id = consumer AND is_current_incident(code, noted_at)
           AND (code <> 'NOTHING_MATCHED'
                OR noted_at > ALL (SELECT first_seen_at FROM inbox_filter f WHERE f.consumer_id = consumer))
        UNION ALL
        SELECT 'WORKER_MISSING', string_agg(contract, ', ' ORDER BY contract), 1
          FROM missing_workers(consumer) AS contract HAVING count(*) > 0) AS incident);
END $$;

-- Returns a JSON array of the contracts that have no running worker, each with the time since which it has had none.
CREATE OR REPLACE FUNCTION worker_absences(consumer text) RETURNS json LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN (SELECT coalesce(json_agg(json_build_object(
                       'contract', contract, 'since_micros', (extract(epoch FROM since) * 1000000)::bigint,
                       'seconds', greatest(extract(epoch FROM statement_timestamp() - since), 0)::bigint
                   ) ORDER BY contract), '[]')
              FROM missing_workers(consumer) AS contract, missing_since(consumer, contract) AS since);
END $$;

-- Returns the number of a subscription's dead letters with the latest of them, or null if it has none.
CREATE OR REPLACE FUNCTION dead_letter_total(consumer text) RETURNS json LANGUAGE sql STABLE
AS $$
    SELECT json_build_object('records', records, 'latest', json_build_object(
               'sent_micros', (extract(epoch FROM sent_at) * 1000000)::bigint,
               'failure_class', failure_class, 'topic', topic, 'status', status))
      FROM inbox_dead_letter_count WHERE consumer_id = consumer
$$;

-- Returns a JSON array with the measurements of each subscription, for the alerts listed at the top of this file.
--
-- `keys_5m` requires `is_in_backoff`, because DELIVERY_RETRIED reports that retries continue. `keys_15m` also counts
-- the held records of a burst, so that SUBSCRIPTION_FAILING does not end merely because the retries have run out.
CREATE OR REPLACE FUNCTION subscription_health() RETURNS json
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH held AS MATERIALIZED (
        -- These include the held records of replays.
        SELECT consumer_id, count(*) AS records, min(first_failed) AS first_failed
          FROM failed_records() WHERE is_held GROUP BY consumer_id
    ), alerting AS MATERIALIZED (
        SELECT consumer_id,
               count(*) FILTER (WHERE blames_receiver AND is_in_backoff AND age >= interval '5 minutes') AS keys_5m,
               count(*) FILTER (WHERE blames_receiver AND age >= interval '15 minutes') AS keys_15m,
               count(*) FILTER (WHERE blames_receiver AND is_held) AS keys_held,
               array_agg(topic) FILTER (WHERE blames_receiver) AS topics,
               array_agg(key) FILTER (WHERE blames_receiver) AS keys,
               max(age) FILTER (WHERE is_in_backoff) AS longest_retry,
               min(first_failed) AS first_failed,
               max(arrived_at) AS last_arrived
          FROM alerting_records() GROUP BY consumer_id
    ), postponed AS MATERIALIZED (
        SELECT consumer_id, count(*) AS too_long FROM inbox_stored_record
         WHERE is_retrying AND is_postponed_too_long GROUP BY consumer_id
    ), subscription (name) AS (
        SELECT consumer_id FROM inbox_subscription UNION SELECT consumer_id FROM held
    )
    SELECT coalesce(json_agg(json_build_object(
               'name', name,
               'held', coalesce(held.records, 0),
               'keys_failing_5m', coalesce(alerting.keys_5m, 0),
               'keys_failing_15m', coalesce(alerting.keys_15m, 0),
               'keys_held', coalesce(alerting.keys_held, 0),
               'longest_retry_seconds', greatest(extract(epoch FROM alerting.longest_retry), 0)::bigint,
               'postponed_too_long', coalesce(postponed.too_long, 0),
               -- Of any held record, or any retrying one of normal delivery.
               'oldest_failure_seconds', abs(
                   extract(epoch FROM statement_timestamp() - least(alerting.first_failed, held.first_failed)))::bigint,
               'paused_seconds', (SELECT greatest(extract(epoch FROM statement_timestamp() - paused_at), 0)::bigint
                                    FROM inbox_pause WHERE consumer_id = name AND resumed_at IS NULL),
               'stalls', reported.kinds,
               'recent_failing', traffic.failing,
               'recent_applied', traffic.applied,
               'rejections', recent_rejections(name),
               'unread', unread_ranges(name),
               'missing_workers', worker_absences(name),
               'dead_letters', dead_letter_total(name),
               'incidents', current_incidents(name)
           ) ORDER BY name), '[]')
      FROM subscription
      LEFT JOIN held ON held.consumer_id = name
      LEFT JOIN alerting ON alerting.consumer_id = name
      LEFT JOIN postponed ON postponed.consumer_id = name
     -- The alert needs ten failing keys, so the records of fewer are not counted.
     CROSS JOIN LATERAL recent_traffic(name, alerting.last_arrived, alerting.topics,
                                       CASE WHEN alerting.keys_15m >= 10 THEN alerting.keys END) AS traffic
     CROSS JOIN LATERAL (
            -- Why members were stalled in the last minute. A member that is not stalled adds a null.
            SELECT coalesce(array_agg(DISTINCT stall_kind(reason)), '{}') AS kinds
              FROM inbox_partition
             WHERE consumer_id = name AND reported_at > statement_timestamp() - interval '1 minute') AS reported
$$;
