-- Shows a subscription's failures to operators and alerts, without payloads.
--
-- Entry points, and their callers:
-- - `subscription_health`: the status, and the relay's subscription check.
-- - `inbox_failed_record`: the lists of the operator API.
-- - `note_incident`: a member.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - An incident is a problem that does not stall a subscription, such as a dead letter.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Held and retrying records, without payloads and response bodies. A record without a contract header has the contract
-- of its event, if that is in this outbox.
CREATE OR REPLACE VIEW inbox_failed_record AS
SELECT listed_as_held AS is_held, cause, consumer_id, effect_generation, topic, partition, record_offset, scope,
       tenant_scope, event_id, trouble, reason, released, row_version, came, stored_at, attempts, retry_at,
       coalesce(contract_id, (SELECT e.contract_id FROM outbox_event e WHERE e.event_id = h.event_id COLLATE "C"))
         AS contract_id
  FROM (SELECT true AS listed_as_held, trouble AS cause, * FROM inbox_stored_record WHERE is_held
         UNION ALL
        SELECT false, coalesce('HTTP_' || last_status, 'HANDLER_FAILED'), * FROM inbox_stored_record
         WHERE is_retrying) AS h;

-- Whether an incident is still reported. Members renew all but dead letters every five minutes.
CREATE OR REPLACE FUNCTION is_current_incident(code text, noted_at timestamptz) RETURNS boolean LANGUAGE sql STABLE
    RETURN abs(extract(epoch FROM statement_timestamp() - noted_at)) < CASE code WHEN 'DEAD_LETTER' THEN 3600
                                                                            ELSE 900 END;

-- Records an occurrence of a problem, or with a null `description` its end.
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

-- Each subscription as `application_core::health::SubscriptionHealth`, which has the thresholds.
--
-- A record's age counts from its first failure, or from the last unpause. A key is failing if its record is in backoff
-- and the last response was not 429. The recent records are those of the subscription's last 15 minutes of traffic, so
-- that a quiet night neither raises nor lowers the failing share. Blocked records are read only behind failing ones.
--
-- A key that its handler's failures put on hold is failing too, if it is one of ten that first failed within the same
-- 15 minutes of the last day. Old poison messages therefore cannot add up to a page.
CREATE OR REPLACE FUNCTION subscription_health() RETURNS json
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH failed AS MATERIALIZED (
        SELECT consumer_id, effect_generation, topic, scope, stored_at, is_held, is_scheduled,
               coalesce(first_failed_at, CASE WHEN is_held THEN stored_at END) AS first_failed,
               last_status IS DISTINCT FROM '429'
           AND (is_scheduled OR trouble = 'HANDLER_FAILED' AND NOT held_by_operator) AS is_failing
          FROM (SELECT * FROM inbox_stored_record WHERE is_held UNION ALL
                SELECT * FROM inbox_stored_record WHERE is_retrying) AS h
    ), bursts AS (
        SELECT *, count(*) FILTER (WHERE starts_burst)
                   OVER (PARTITION BY consumer_id ORDER BY first_failed RANGE '15 minutes' PRECEDING) > 0 AS is_in_burst
          FROM (SELECT *, lead(first_failed, 9) OVER (
              PARTITION BY consumer_id ORDER BY first_failed) <= first_failed + interval '15 minutes' AS starts_burst
                  FROM failed WHERE effect_generation = 0 AND is_failing
                   AND first_failed > statement_timestamp() - interval '24 hours') AS f
    ), stuck AS MATERIALIZED (
        SELECT *, statement_timestamp() - greatest(
            first_failed, (SELECT p.resumed_at FROM inbox_pause p WHERE p.consumer_id = k.consumer_id)) AS age
          FROM (SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed, stored_at
                  FROM failed WHERE effect_generation = 0 AND is_scheduled
                 UNION ALL
                -- A hold restarts `stored_at`, but is no traffic.
                SELECT consumer_id, topic, scope, is_held, is_scheduled, is_failing, first_failed,
                       least(stored_at, first_failed)
                  FROM bursts WHERE is_in_burst AND NOT is_scheduled) AS k
    ), held AS MATERIALIZED (
        SELECT consumer_id, count(*) AS records, min(first_failed) AS first_failed FROM failed WHERE is_held
         GROUP BY consumer_id
    )
    SELECT coalesce(json_agg(json_build_object(
               'name', s.name, 'held', coalesce(held.records, 0), 'keys_failing_5m', r.keys_5m,
               'keys_failing_15m', r.keys_15m, 'keys_held', r.keys_held,
               'longest_retry_seconds', greatest(extract(epoch FROM r.age), 0)::bigint,
               'oldest_failure_seconds', abs(
                   extract(epoch FROM statement_timestamp() - least(r.first_failed, held.first_failed)))::bigint,
               'paused_seconds', (SELECT greatest(extract(epoch FROM statement_timestamp() - p.paused_at), 0)::bigint
                                    FROM inbox_pause p
                                   WHERE p.consumer_id = s.name AND p.resumed_at IS NULL),
               'reports', ARRAY(SELECT DISTINCT reason FROM inbox_partition
                                 WHERE consumer_id = s.name
                                   AND reported_at > statement_timestamp() - interval '1 minute'),
               'recent_failing', recent.records,
               'recent_applied', (SELECT count(*) FROM (SELECT FROM inbox_consumption
                                                         WHERE consumer_id = s.name AND applied_at > period.start
                                                         ORDER BY applied_at LIMIT 3 * recent.records + 1) AS applied),
               'incidents', ARRAY(SELECT json_build_object('code', code, 'detail', detail, 'occurrences', occurrences)
                                    FROM inbox_incident
                                   WHERE consumer_id = s.name AND is_current_incident(code, noted_at) ORDER BY code)
           ) ORDER BY s.name), '[]')
      FROM (SELECT consumer_id FROM inbox_subscription UNION SELECT consumer_id FROM held) AS s (name)
      LEFT JOIN held ON held.consumer_id = s.name
     CROSS JOIN LATERAL (
            SELECT count(*) FILTER (WHERE is_failing AND is_scheduled AND age >= interval '5 minutes') AS keys_5m,
                   count(*) FILTER (WHERE is_failing AND age >= interval '15 minutes') AS keys_15m,
                   count(*) FILTER (WHERE is_failing AND is_held) AS keys_held,
                   max(age) FILTER (WHERE is_scheduled) AS age, min(first_failed) AS first_failed,
                   max(stored_at) AS last_stored
              FROM stuck WHERE consumer_id = s.name) AS r
     CROSS JOIN LATERAL (
            SELECT least(statement_timestamp(),
                         greatest(r.last_stored, (SELECT applied_at FROM inbox_consumption WHERE consumer_id = s.name
                                                   ORDER BY applied_at DESC LIMIT 1))) - interval '15 minutes' AS start
            OFFSET 0) AS period
     CROSS JOIN LATERAL (
            SELECT coalesce(sum((SELECT count(*) FROM inbox_hold h
                                  WHERE (h.consumer_id, h.effect_generation, h.topic,
                                         h.scope) = (k.consumer_id, 0, k.topic, k.scope)
                                    AND h.stored_at > period.start)), 0)::bigint AS records
              FROM stuck k WHERE k.consumer_id = s.name AND k.is_failing AND r.keys_15m >= 10) AS recent
$$;
