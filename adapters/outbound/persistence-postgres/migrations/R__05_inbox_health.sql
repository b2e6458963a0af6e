-- Shows a subscription's failures to operators and alerts, without payloads.
--
-- Entry points, and their callers:
-- - `subscription_health`: the status, and the relay's subscription check.
-- - `inbox_failed_record`: the lists of the operator API.
-- - `note_incident`: a member.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`, which the view `inbox_stored_record` classifies:
--   - `is_held`: it has failed for good, with the code `trouble`, and waits for an operator. It counts as held even
--     after an operator has `released` it for a retry. `held_by_operator` means that an operator stopped its retries.
--   - `is_retrying`: it is not held, and has a next attempt at `retry_at`.
--   - `is_scheduled`: it is in backoff, because it is retrying, or was released and has failed again.
--   - Any other record is blocked behind an earlier one with the same key (`scope`).
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - An incident is a problem that does not stall a subscription, such as a dead letter.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Held and retrying records, without payloads and response bodies. `cause` is a held record's `trouble`, or a retrying
-- one's last HTTP status. A record without a contract (event type) header has the contract of its event, if that is in
-- this outbox. Each branch of the union can use a partial index.
CREATE OR REPLACE VIEW inbox_failed_record AS
SELECT listed_as_held AS is_held, cause, consumer_id, effect_generation, topic, partition, record_offset, scope,
       tenant_scope, event_id, trouble, reason, released, row_version, came, stored_at, attempts, retry_at,
       coalesce(contract_id, (SELECT e.contract_id FROM outbox_event e WHERE e.event_id = h.event_id COLLATE "C"))
         AS contract_id
  FROM (SELECT true AS listed_as_held, trouble AS cause, * FROM inbox_stored_record WHERE is_held
         UNION ALL
        SELECT false, coalesce('HTTP_' || last_status, 'HANDLER_FAILED'), * FROM inbox_stored_record
         WHERE is_retrying) AS h;

-- Returns whether an incident is still shown. A dead letter is shown for an hour. Members repeat any other incident
-- every five minutes while it lasts, so it ends after 15. `abs` allows for a clock that was set back.
CREATE OR REPLACE FUNCTION is_current_incident(code text, noted_at timestamptz) RETURNS boolean LANGUAGE sql STABLE
    RETURN abs(extract(epoch FROM statement_timestamp() - noted_at))
           < CASE code WHEN 'DEAD_LETTER' THEN 3600 ELSE 900 END;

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

-- Returns a JSON array with the measurements of each subscription. The Rust type
-- `application_core::health::SubscriptionHealth` compares them with the alert thresholds.
--
-- A key is failing if its record is in backoff and the last response was not 429 (Too Many Requests). A key that its
-- handler's failures put on hold is failing too, but only within a burst: ten failing keys that first failed within the
-- same 15 minutes of the last day. Old poison messages therefore cannot add up to an alert. A record's age counts from
-- its first failure, or from the end of the last pause.
--
-- - `held`: the held records, including those of replays.
-- - `keys_failing_5m`: the failing keys in backoff whose age is at least 5 minutes.
-- - `keys_failing_15m`: the failing keys, in backoff or held, whose age is at least 15 minutes.
-- - `keys_held`: the failing keys whose record is held.
-- - `longest_retry_seconds`: the greatest age of a record in backoff, or 0.
-- - `oldest_failure_seconds`: the time since the first failure of any held or retrying record, or null.
-- - `paused_seconds`: the length of the current pause, or null.
-- - `reports`: the stall reasons that members have reported in the last minute. A member that is not stalled adds null.
-- - `stalls`: the kinds of those reasons. Only 0.1.9 reads `reports`.
-- - `recent_failing`: the recent stored records of failing keys, including the blocked ones. It is 0 unless
--   `keys_failing_15m` is at least ten, because the alert needs that many (`MANY_KEYS`).
-- - `recent_applied`: the recently applied events. The alert only asks whether they are more than three times
--   `recent_failing`, so counting stops there.
-- - `incidents`: the current incidents.
--
-- "Recent" means the subscription's last 15 minutes of traffic, so that a quiet night does not change
-- the failing share.
CREATE OR REPLACE FUNCTION subscription_health() RETURNS json
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH held_or_retrying AS (
        -- Blocked records can be far more numerous, and are not read here.
        SELECT * FROM inbox_stored_record WHERE is_held
         UNION ALL
        SELECT * FROM inbox_stored_record WHERE is_retrying
    ), failed AS MATERIALIZED (
        SELECT consumer_id, effect_generation, topic, scope, stored_at, is_held, is_scheduled,
               coalesce(first_failed_at, CASE WHEN is_held THEN stored_at END) AS first_failed,
               last_status IS DISTINCT FROM '429'
               AND (is_scheduled OR trouble = 'HANDLER_FAILED' AND NOT held_by_operator) AS is_failing
          FROM held_or_retrying
    ), last_day AS (
        -- A failure starts a burst if nine more follow within 15 minutes.
        SELECT *, lead(first_failed, 9) OVER (PARTITION BY consumer_id ORDER BY first_failed)
                  <= first_failed + interval '15 minutes' AS starts_burst
          FROM failed
         WHERE effect_generation = 0 AND is_failing AND first_failed > statement_timestamp() - interval '24 hours'
    ), last_day_with_bursts AS (
        SELECT *, count(*) FILTER (WHERE starts_burst)
                   OVER (PARTITION BY consumer_id ORDER BY first_failed RANGE '15 minutes' PRECEDING) > 0 AS is_in_burst
          FROM last_day
    ), in_backoff_or_burst AS (
        SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed, stored_at
          FROM failed WHERE effect_generation = 0 AND is_scheduled
         UNION ALL
        -- A hold resets `stored_at`. That must not count as traffic, whose last time decides `recent.start` below.
        SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed,
               least(stored_at, first_failed) AS stored_at
          FROM last_day_with_bursts WHERE is_in_burst AND NOT is_scheduled
    ), stuck AS MATERIALIZED (
        -- The records that can raise an alert.
        SELECT *, statement_timestamp() - greatest(
                      first_failed,
                      (SELECT resumed_at FROM inbox_pause WHERE consumer_id = in_backoff_or_burst.consumer_id)) AS age
          FROM in_backoff_or_burst
    ), held AS MATERIALIZED (
        SELECT consumer_id, count(*) AS records, min(first_failed) AS first_failed
          FROM failed WHERE is_held GROUP BY consumer_id
    ), subscription (name) AS (
        SELECT consumer_id FROM inbox_subscription UNION SELECT consumer_id FROM held
    )
    SELECT coalesce(json_agg(json_build_object(
               'name', name,
               'held', coalesce(held.records, 0),
               'keys_failing_5m', totals.keys_failing_5m,
               'keys_failing_15m', totals.keys_failing_15m,
               'keys_held', totals.keys_held,
               'longest_retry_seconds', greatest(extract(epoch FROM totals.longest_retry), 0)::bigint,
               'oldest_failure_seconds', abs(
                   extract(epoch FROM statement_timestamp() - least(totals.first_failed, held.first_failed)))::bigint,
               'paused_seconds', (SELECT greatest(extract(epoch FROM statement_timestamp() - paused_at), 0)::bigint
                                    FROM inbox_pause WHERE consumer_id = name AND resumed_at IS NULL),
               'reports', ARRAY(SELECT DISTINCT reason FROM inbox_partition
                                 WHERE consumer_id = name
                                   AND reported_at > statement_timestamp() - interval '1 minute'),
               'stalls', ARRAY(SELECT DISTINCT stall_kind(reason) FROM inbox_partition
                                WHERE consumer_id = name
                                  AND reported_at > statement_timestamp() - interval '1 minute'),
               'recent_failing', recent_failing.records,
               'recent_applied', (SELECT count(*) FROM (
                                      SELECT FROM inbox_consumption
                                       WHERE consumer_id = name AND applied_at > recent.start
                                       ORDER BY applied_at LIMIT 3 * recent_failing.records + 1) AS applied),
               'incidents', ARRAY(SELECT json_build_object('code', code, 'detail', detail, 'occurrences', occurrences)
                                    FROM inbox_incident
                                   WHERE consumer_id = name AND is_current_incident(code, noted_at) ORDER BY code)
           ) ORDER BY name), '[]')
      FROM subscription
      LEFT JOIN held ON held.consumer_id = name
     CROSS JOIN LATERAL (
            SELECT count(*) FILTER (WHERE is_failing AND is_scheduled AND age >= interval '5 minutes')
                       AS keys_failing_5m,
                   count(*) FILTER (WHERE is_failing AND age >= interval '15 minutes') AS keys_failing_15m,
                   count(*) FILTER (WHERE is_failing AND is_held) AS keys_held,
                   max(age) FILTER (WHERE is_scheduled) AS longest_retry,
                   min(first_failed) AS first_failed,
                   max(stored_at) AS last_stored
              FROM stuck WHERE consumer_id = name) AS totals
     CROSS JOIN LATERAL (
            -- 15 minutes before the last record that was stored or applied.
            SELECT least(statement_timestamp(),
                         greatest(totals.last_stored,
                                  (SELECT applied_at FROM inbox_consumption WHERE consumer_id = name
                                    ORDER BY applied_at DESC LIMIT 1))) - interval '15 minutes' AS start
            OFFSET 0) AS recent
     CROSS JOIN LATERAL (
            -- Counts the records of each failing key since then.
            SELECT coalesce(sum((SELECT count(*) FROM inbox_hold
                                  WHERE (consumer_id, effect_generation, topic, scope)
                                      = (stuck.consumer_id, 0, stuck.topic, stuck.scope)
                                    AND stored_at > recent.start)), 0)::bigint AS records
              FROM stuck WHERE consumer_id = name AND is_failing AND totals.keys_failing_15m >= 10) AS recent_failing
$$;
