-- Collects what `countersign status` shows about the relays, destinations and contracts.
--
-- Entry points, and their callers:
-- - `report_process`: each `serve`, to save its findings.
-- - `live_relays` and `deployment_inventory`: the status.
-- - `change_has_ended`: reconciliation.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A relay holds a lease (`outbox_worker`) while it can send. It is blocked while it cannot reach Kafka.
-- - A finding is a problem that a process has noticed, with a code such as DESTINATION_CHANGED. A process's report
--   (`outbox_process`) is the list of its findings.
-- - Reconciliation checks that events have arrived. An account (`outbox_account`) is its progress for a subscription,
--   or for the destination itself if `consumer_id` is empty.
-- - A verification reads a topic and compares it with the outbox.
SET LOCAL search_path = countersign, pg_temp;

-- Lists the destinations whose topics, according to a process's findings, are not as its configuration declares.
CREATE OR REPLACE FUNCTION changed_destinations(findings jsonb) RETURNS SETOF text LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT finding ->> 'destination' FROM jsonb_array_elements(findings) AS finding
     WHERE finding ->> 'code' = 'DESTINATION_CHANGED' AND finding ->> 'destination' IS NOT NULL
$$;

-- Saves a process's findings if they have changed. `seconds` has the age of each finding. A relay gives up its lease
-- while it cannot reach Kafka (rule L7), so a blocked one's report is saved every time, as a sign of life.
CREATE OR REPLACE FUNCTION report_process(
    own_token bytea, own_name text, own_version text, is_blocked boolean, own_findings jsonb, seconds bigint[]
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    -- Remember the changed destinations, so that each is verified once its topic is right again.
    INSERT INTO outbox_changed_destination SELECT changed_destinations(own_findings) ORDER BY 1 ON CONFLICT DO NOTHING;
    -- Confirm the report once a minute, or at once if the clock was set back.
    UPDATE outbox_process p SET confirmed_at = clock_timestamp()
     WHERE p.token = own_token
       AND p.confirmed_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp();

    -- An unchanged report is not written again.
    IF NOT is_blocked AND EXISTS (SELECT FROM outbox_process p
                                   WHERE p.token = own_token AND NOT p.blocked AND p.findings = own_findings) THEN
        RETURN;
    END IF;

    INSERT INTO outbox_process (token, name, version, blocked, findings, ages, reported_at)
    VALUES (own_token, own_name, own_version, is_blocked, own_findings, seconds, clock_timestamp())
        ON CONFLICT (token) DO UPDATE
       SET blocked = excluded.blocked, findings = excluded.findings, ages = excluded.ages,
           reported_at = excluded.reported_at;

    -- Forget the processes that have had neither a report nor a lease for a minute.
    DELETE FROM outbox_process p
     WHERE p.reported_at < clock_timestamp() - interval '1 minute'
       AND NOT EXISTS (SELECT FROM outbox_worker w
                        WHERE w.token = p.token AND w.lease_until > clock_timestamp() - interval '1 minute');
END $$;

-- Lists the relays that hold a lease, and the blocked ones that have reported in the last 15 seconds without one. A
-- sign of life from over two seconds in the future predates a step of the clock, and does not count (rule L12).
-- `version` is null for a relay that does not report its findings. `destinations` are those that it can serve, `lanes`
-- counts those that it owns, and each finding has its current age in `seconds`.
CREATE OR REPLACE FUNCTION live_relays()
    RETURNS TABLE (name text, version text, leased boolean, blocked boolean, cluster_id text, destinations text[],
                   lanes bigint, findings jsonb)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH leased AS MATERIALIZED (
        -- `lease_until - lease_duration` is the time of the last renewal.
        SELECT w.token, w.worker AS name, true AS leased, w.cluster_id, w.destinations FROM outbox_worker w
         WHERE w.lease_until > clock_timestamp()
           AND (w.lease_until - w.lease_duration > clock_timestamp() + interval '2 seconds') IS NOT TRUE
    )
    SELECT relay.name, p.version, relay.leased, p.blocked IS TRUE AS blocked, relay.cluster_id,
           ARRAY(SELECT d.destination::text FROM outbox_destination d
                  WHERE can_serve(relay.destinations, d.destination) ORDER BY 1) AS destinations,
           (SELECT count(*) FROM outbox_lane l WHERE l.owner = relay.token) AS lanes,
           -- A finding's age is its age at the report (`ages`), plus the time since.
           (SELECT coalesce(jsonb_agg(listed.finding || jsonb_build_object(
                       'seconds',
                       p.ages[listed.place]
                           + greatest(extract(epoch FROM clock_timestamp() - p.reported_at), 0)::bigint)
                       ORDER BY listed.place), '[]')
              FROM jsonb_array_elements(p.findings) WITH ORDINALITY AS listed (finding, place)) AS findings
      FROM (TABLE leased
             UNION ALL
            -- The blocked relays without a lease.
            SELECT p.token, p.name, false AS leased, w.cluster_id, coalesce(w.destinations, '{}')
              FROM outbox_process p LEFT JOIN outbox_worker w USING (token)
             WHERE p.blocked
               AND p.reported_at BETWEEN clock_timestamp() - interval '15 seconds'
                                     AND clock_timestamp() + interval '2 seconds'
               AND p.token NOT IN (SELECT token FROM leased)) AS relay
      LEFT JOIN outbox_process p USING (token)
     ORDER BY relay.name
$$;

-- Returns whether the destination $1 was reported as changed, no live relay reports that any longer, and no
-- verification has started since. Reconciliation deletes the row in `outbox_changed_destination` when it starts one.
CREATE OR REPLACE FUNCTION change_has_ended(text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox_changed_destination WHERE destination = $1) THEN
        RETURN false;
    END IF;
    RETURN $1 NOT IN (SELECT changed_destinations(r.findings) FROM live_relays() AS r);
END $$;

-- Returns the live relays, the destinations and the contracts as one JSON document, which is read as
-- `application_core::status::ports::Inventory`.
CREATE OR REPLACE FUNCTION deployment_inventory() RETURNS json
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT json_build_object(
        'relays', (SELECT coalesce(json_agg(r), '[]') FROM live_relays() AS r),
        -- The seconds since each relay with a lease last confirmed its report.
        'report_ages', (
            SELECT coalesce(json_object_agg(
                p.name, greatest(extract(epoch FROM clock_timestamp() - p.confirmed_at), 0)::bigint), '{}')
              FROM outbox_process p JOIN outbox_worker w USING (token) WHERE w.lease_until > clock_timestamp()),

        -- `t` is the topic that relays last saw behind the destination. A log is kept in PostgreSQL, and has no topic.
        'destinations', (
            SELECT coalesce(json_agg(d ORDER BY d.name), '[]') FROM (
                SELECT d.destination AS name, d.topic, d.partitions,
                       CASE WHEN t.topic = d.topic COLLATE "C"
                            THEN greatest(extract(epoch FROM clock_timestamp() - t.last_seen_at), 0)::bigint
                       END AS seconds_since_seen,

                       -- `replaced` means that events may be lost, and that reconciliation (`watch_topic`) will
                       -- start a verification at its next call. The destination's own account remembers two values
                       -- from the last call, and a change of either is such a sign:
                       -- - `incarnation` increases when the topic is replaced.
                       -- - `server` identifies this run of the database, and is computed as in `watch_topic`. Its
                       --   start time changes with a restart or failover, and the table's file with a restored dump.
                       --   'refused' is present while this database is refused as a copy of another.
                       EXISTS (SELECT FROM outbox_account a
                                WHERE (a.destination, a.consumer_id) = (d.destination, '') AND NOT is_log(d.topic)
                                  AND (a.server IS NOT NULL AND coalesce(a.incarnation, 1) <> t.incarnation
                                       OR a.server <> concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
                                                                pg_relation_filepath('outbox_gate'),
                                                                (SELECT 'refused' WHERE is_refused()))))
                       OR change_has_ended(d.destination) AS replaced
                  FROM outbox_destination d
                  LEFT JOIN LATERAL (SELECT * FROM outbox_topic t WHERE t.destination = d.destination
                                      ORDER BY t.incarnation DESC LIMIT 1) AS t ON true
                 WHERE NOT is_retired(d.destination)) AS d),

        -- Why scheduled events are stalled, or null.
        'schedule_stall', schedule_stall(),
        -- The age of each subscription's oldest record in backoff. Generation 0 is live delivery, as
        -- opposed to a replay.
        'retries', (
            SELECT coalesce(json_agg(r), '[]') FROM (
                SELECT consumer_id AS subscription, topic,
                       greatest(extract(epoch FROM clock_timestamp() - min(stored_at)), 0)::bigint AS seconds
                  FROM inbox_stored_record WHERE effect_generation = 0 AND is_retrying
                 GROUP BY consumer_id, topic) AS r),

        'contracts', (
            SELECT coalesce(json_agg(c ORDER BY c.name, c.version), '[]') FROM (
                SELECT contract_id AS name, payload_version AS version, c.destination, c.aggregate_type, ordered,
                       sensitivity, retired_reason IS NOT NULL AS retired
                  FROM outbox_contract c LEFT JOIN outbox_route USING (contract_id, payload_version)) AS c))
$$;

-- Returns the size of a table with its indexes and TOAST data. While the table is locked, as by VACUUM FULL, it returns
-- the size at the last VACUUM or ANALYZE instead of waiting.
CREATE OR REPLACE FUNCTION table_bytes(relation oid) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '10ms'
AS $$
BEGIN
    RETURN pg_total_relation_size(relation);
EXCEPTION WHEN lock_not_available THEN
    -- The pages of the table and its TOAST table (`heap`), and of their indexes.
    RETURN (WITH heap AS (SELECT unnest(ARRAY[oid, reltoastrelid]) AS oid FROM pg_class WHERE oid = relation)
            SELECT sum(relpages) * current_setting('block_size')::bigint FROM pg_class
             WHERE oid IN (TABLE heap UNION ALL SELECT indexrelid FROM pg_index WHERE indrelid IN (TABLE heap)));
END $$;
