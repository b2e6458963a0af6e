-- Renews a relay worker's lease, and decides which destinations it serves.
--
-- Entry points, and their callers:
-- - `renew_worker`: each worker, every few seconds. Start there.
-- - `refuse_cluster` and `accept_cluster`: a relay that has found another Kafka cluster, and the operator who decides.
-- - `is_original_topic`: everything that would use a topic in a detached copy.
-- - `can_serve` and `is_active_cluster`: the sharing of lanes, the status and the background jobs.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A worker here is the relay of one process. Its one lease (`outbox_worker`) covers all its lanes, and its token
--   identifies it. `lease_until - lease_duration` is when it last renewed. A worker that is `leaving` takes no lanes.
-- - A worker's null `destinations` means every destination, and a null `cluster_id` means their active clusters.
-- - A destination's active cluster (`outbox_cluster`) is the only Kafka cluster that may receive its events.
--   `previous_cluster_id` and `changed_at` describe a move that no operator has accepted yet.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a worker with these destinations shares in the lanes of `destination` (rule L10).
CREATE OR REPLACE FUNCTION can_serve(destinations text[], destination text) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN destinations IS NULL OR destination = ANY (destinations);

-- Returns whether `cluster` is a destination's active one. It is also true if either is unknown.
CREATE OR REPLACE FUNCTION is_active_cluster(name text, cluster text) RETURNS boolean LANGUAGE sql STABLE
    RETURN NOT EXISTS (SELECT FROM outbox_cluster c WHERE c.destination = name AND c.cluster_id <> cluster);

-- Returns whether a topic belongs to the database that this one was detached from. An unknown cluster matches any.
CREATE OR REPLACE FUNCTION is_original_topic(name text, cluster text) RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox_original_topic
                    WHERE topic = name COLLATE "C" AND (cluster_id = cluster) IS NOT FALSE);
END $$;

-- Refuses a cluster for a destination that a live worker serves on another one, until an operator accepts it. It audits
-- the refusal, and does nothing if the cluster is the active one or is refused already.
CREATE OR REPLACE FUNCTION refuse_cluster(name text, cluster text, own_name text) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH refused AS (
        UPDATE outbox_cluster SET refused_cluster_ids = refused_cluster_ids || cluster
         WHERE destination = name AND cluster <> ALL (refused_cluster_ids || cluster_id) RETURNING cluster_id
    )
    INSERT INTO outbox_audit (operator, act, subject, details)
    SELECT 'local:' || session_user, 'refuse_cluster', name,
           json_build_object('recordedClusterId', cluster_id, 'clusterId', cluster, 'worker', own_name)
      FROM refused
$$;

-- Returns whether a worker that has been connected to `cluster` from `since` may serve a destination (rule L11). The
-- destination moves to that cluster if no other worker serves it and the cluster was never refused.
CREATE OR REPLACE FUNCTION admit_cluster(name text, cluster text, since timestamptz, own_token bytea, own_name text)
    RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    active            outbox_cluster;
    other_has_renewed boolean;
    details           json;
BEGIN
    -- The lock makes a worker on another cluster wait until this worker's lease is visible.
    PERFORM FROM outbox_cluster WHERE destination = name AND cluster_id = cluster FOR SHARE;
    IF FOUND THEN
        RETURN true;
    ELSIF EXISTS (SELECT FROM outbox_cluster WHERE destination = name AND cluster = ANY (refused_cluster_ids)) THEN
        RETURN false;
    END IF;

    -- A destination's first cluster becomes its active one. Check again under the row's lock.
    INSERT INTO outbox_cluster (destination, cluster_id) VALUES (name, cluster) ON CONFLICT DO NOTHING;
    SELECT * INTO active FROM outbox_cluster WHERE destination = name FOR UPDATE;
    IF active.cluster_id = cluster OR cluster = ANY (active.refused_cluster_ids) THEN
        RETURN active.cluster_id = cluster;
    END IF;

    -- An unexpired lease may belong to a worker that was killed, or come from a backup. Only a renewal proves that the
    -- worker is alive.
    -- - Null: no worker has a lease on the active cluster, so the destination moves.
    -- - True: one has renewed since this worker arrived, so this cluster is refused.
    -- - False: it is too early to tell, and the next call decides.
    SELECT bool_or(w.lease_until - w.lease_duration > since) INTO other_has_renewed FROM outbox_worker w
     WHERE w.token <> own_token AND w.lease_until > clock_timestamp() AND can_serve(w.destinations, name)
       AND coalesce(w.cluster_id = active.cluster_id, true);

    details := json_build_object('recordedClusterId', active.cluster_id, 'clusterId', cluster, 'worker', own_name);
    IF other_has_renewed IS NULL THEN
        UPDATE outbox_cluster
           SET cluster_id = cluster, previous_cluster_id = active.cluster_id, changed_at = clock_timestamp()
         WHERE destination = name;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'change_cluster', name, details);
        RETURN true;
    END IF;

    IF other_has_renewed THEN
        PERFORM refuse_cluster(name, cluster, own_name);
    END IF;
    RETURN false;
END $$;

-- Makes a refused cluster the destination's active one and refuses the previous one, or confirms the active cluster.
-- Returns the cluster that was active, or null if `cluster` is neither. The caller writes the audit row.
CREATE OR REPLACE FUNCTION accept_cluster(name text, cluster text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active text;
BEGIN
    SELECT cluster_id INTO active FROM outbox_cluster
     WHERE destination = name AND cluster = ANY (refused_cluster_ids || cluster_id) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    UPDATE outbox_cluster
       SET cluster_id = cluster, refused_cluster_ids = array_remove(refused_cluster_ids || active, cluster),
           previous_cluster_id = NULL, changed_at = NULL
     WHERE destination = name;

    IF active <> cluster THEN
        -- Fences the batches that are in flight to the previous cluster, so that their events go to the new one.
        PERFORM FROM outbox_lane WHERE destination = name ORDER BY lane FOR NO KEY UPDATE;
        UPDATE outbox_lane SET owner = NULL, owned_since = clock_timestamp()
         WHERE destination = name AND owner IS NOT NULL;
    END IF;
    RETURN active;
END $$;

-- Expires the worker leases that were renewed over two seconds in the future, which shows that the clock has been set
-- back (rule L12). Other stored deadlines move back by the same step, but not below now plus a margin, because some may
-- have been set after the step.
CREATE OR REPLACE FUNCTION correct_clock_step() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    step     interval;
    deadline record;
BEGIN
    WITH future AS MATERIALIZED (
        SELECT token, lease_until - lease_duration AS renewed_at FROM outbox_worker
         WHERE lease_until - lease_duration > clock_timestamp() + interval '2 seconds' ORDER BY token FOR UPDATE
    ), expired AS (
        UPDATE outbox_worker w
           SET lease_until = clock_timestamp(), lease_duration = '0', cluster_since = clock_timestamp()
          FROM future WHERE w.token = future.token
    )
    SELECT max(renewed_at) - clock_timestamp() INTO step FROM future;
    IF step IS NULL THEN
        RETURN;
    END IF;

    RAISE LOG 'countersign: the clock was set back by at least %; correcting leases and retry times', step;
    -- The first two are leases, which get a margin because a live process may hold them. The others say when waiting
    -- work is next due: commands, consumers' retries, bulk actions, republishes and the queue's maintenance.
    FOR deadline IN SELECT * FROM (VALUES
        ('command_pending',     'owned_until',   interval '30 seconds'),
        ('outbox_verification', 'lease_until',   '90 seconds'),
        ('command_pending',     'due_at',        '0'),
        ('inbox_hold',          'retry_at',      '0'),
        ('outbox_bulk',         'paced_to',      '0'),
        ('outbox_republish',    'next_batch_at', '0'),
        ('outbox_part',         'after',         '0')) AS listed (relation, field, margin)
    LOOP
        -- Moves each finite deadline back by the step ($1), but not below now plus the margin ($2). It skips locked
        -- rows and has a limit, because the caller's lease depends on this transaction.
        EXECUTE format('UPDATE %1$I SET %2$I = greatest(%2$I - $1, $2)
                         WHERE ctid = ANY (ARRAY(SELECT ctid FROM %1$I WHERE %2$I > $2 AND isfinite(%2$I)
                                                  LIMIT 20000 FOR NO KEY UPDATE SKIP LOCKED))',
                       deadline.relation, deadline.field)
          USING step, clock_timestamp() + deadline.margin;
    END LOOP;
END $$;

-- The signatures of earlier releases, which would make calls ambiguous.
DROP FUNCTION IF EXISTS renew_worker(bytea, text, smallint, interval, boolean, text[], text),
                        renew_worker(bytea, text, smallint, interval, boolean, text[], text, integer);

-- Renews a worker's lease for those of its `configured` destinations that it may serve on `cluster`. A null
-- `configured` stands for all destinations, and a null `cluster` is not checked. The capability `level` says which
-- wire options the worker's release can render. Destinations that need a higher one are left out. `topics` is a JSON
-- object with the topic that the worker sends each destination to, which is by default the published one.
--
-- Returns a row for each problem that the worker should report, by `kind`:
-- - REFUSED: the worker may not serve the destination, because its own cluster (the other one) is not the active one.
-- - ORIGINAL: the worker may not serve the destination, because its topic belongs to the original of this copy.
-- - CHANGED: the destination moved from the other cluster in the last hour, and no operator has accepted that.
-- - UNSERVED: the destination has pending events, and no worker has had a lease for it in the last minute.
CREATE OR REPLACE FUNCTION renew_worker(
    own_token bytea, own_name text, worker_count smallint, duration interval, is_leaving boolean, configured text[],
    cluster text, level integer DEFAULT 0, topics jsonb DEFAULT '{}'
) RETURNS TABLE (kind text, destination text, active_cluster_id text, other_cluster_id text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
DECLARE
    own             outbox_worker;
    connected_since timestamptz;
    admitted        text[];
    originals       text[] := '{}';
    candidate       text;
    candidate_topic text;
BEGIN
    PERFORM correct_clock_step();
    IF EXISTS (SELECT FROM outbox_destination WHERE capability_level > level) THEN
        configured := ARRAY(SELECT destination FROM outbox_destination
                             WHERE capability_level <= level AND can_serve(configured, destination));
    END IF;

    -- Find out since when this worker has been connected to `cluster`.
    SELECT * INTO own FROM outbox_worker WHERE token = own_token;
    connected_since := coalesce(CASE WHEN own.cluster_id = cluster THEN own.cluster_since END, clock_timestamp());

    -- Decide which destinations are `admitted`; null means all. A leaving worker keeps those that it had.
    IF configured IS NOT NULL AND is_leaving THEN
        admitted := coalesce(own.destinations, '{}');
    ELSIF configured IS NOT NULL THEN
        admitted := '{}';
        FOR candidate, candidate_topic IN
            SELECT destination, coalesce(topics ->> destination, topic) FROM outbox_destination
             WHERE destination = ANY (configured) ORDER BY 1
        LOOP
            IF is_original_topic(candidate_topic, cluster) THEN
                originals := originals || candidate;
            ELSIF cluster IS NULL OR admit_cluster(candidate, cluster, connected_since, own_token, own_name) THEN
                admitted := admitted || candidate;
            END IF;
        END LOOP;
    END IF;

    -- Take or renew the lease.
    INSERT INTO outbox_worker (token, worker, workers, lease_until, leaving, lease_duration, destinations, cluster_id,
                               cluster_since, capability_level)
    VALUES (own_token, own_name, worker_count, clock_timestamp() + duration, is_leaving, duration, admitted, cluster,
            connected_since, level)
    ON CONFLICT (token) DO UPDATE
       SET lease_until = excluded.lease_until, leaving = excluded.leaving, lease_duration = excluded.lease_duration,
           destinations = excluded.destinations, cluster_id = excluded.cluster_id,
           cluster_since = excluded.cluster_since;

    -- Report the problems. A worker that serves all destinations has none.
    IF configured IS NULL THEN
        RETURN;
    END IF;

    RETURN QUERY
    SELECT 'REFUSED', c.destination::text COLLATE "default", c.cluster_id, cluster FROM outbox_cluster c
     WHERE c.destination = ANY (configured) AND c.destination <> ALL (admitted || originals) AND c.cluster_id <> cluster
    UNION ALL
    SELECT 'ORIGINAL', unnest(originals), NULL, NULL
    UNION ALL
    SELECT 'CHANGED', c.destination, c.cluster_id, c.previous_cluster_id FROM outbox_cluster c
     WHERE c.destination = ANY (admitted) AND c.changed_at > clock_timestamp() - interval '1 hour'
    UNION ALL
    -- The minute lets another service restart its relay. `OFFSET 0` keeps each subquery apart, so that the queue is
    -- read by index, and only for unserved destinations. `outbox_open_lane` has the lanes that may send now.
    SELECT 'UNSERVED', d.destination, NULL, NULL
      FROM (SELECT destination FROM outbox_destination d
             WHERE destination <> ALL (configured)
               AND NOT EXISTS (SELECT FROM outbox_worker w WHERE can_serve(w.destinations, d.destination)
                                  AND w.lease_until > clock_timestamp() - interval '1 minute')
            OFFSET 0) AS d
     WHERE EXISTS (SELECT FROM outbox_open_lane l WHERE l.destination = d.destination
                      AND EXISTS (SELECT FROM outbox_waiting q WHERE q.lane = l.lane OFFSET 0))
     ORDER BY 2, 1;
END $$;
