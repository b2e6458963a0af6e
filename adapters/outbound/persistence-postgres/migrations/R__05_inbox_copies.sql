-- Tells a database from its copies, so that a staging copy takes no records from production.
--
-- A copy has its original's rows, store id and system identifier, so the consumer group is the witness. A database
-- takes a rank when it first joins a group: the time in microseconds, or its negative after `outbox claim`. A database
-- that sees a member with a lower rank than its own, or that has no rank, is refused. A rank does not survive a change
-- of `database_instance()`, unless a running member brings it along, as it does after a restart or failover of the
-- server.
--
-- Entry points, and their callers:
-- - `unchecked_groups`, `check_group`, `own_group` and `mark_served`: `serve` and Rust consumers, before they publish
--   or consume.
-- - `refusing_group`: the status and reconciliation.
-- - `claim_groups`, `is_in_service` and `detach_outbox`: `countersign outbox claim` and `detach`.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A group is a Kafka consumer group. The store id identifies an outbox, and changes when a copy is detached.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - A lane's revision changes whenever a worker must discard the events that it has fetched.
-- - An instance is one run of one database. A rival is a member of a group that belongs to a database with precedence.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
-- - A rule number, such as L6, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Differs between a database and every copy of it: a physical copy has another server process, a copy of a template has
-- another database OID, and a restored dump has other table OIDs.
CREATE OR REPLACE FUNCTION database_instance() RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), oid, 'inbox_group'::regclass::oid)
      FROM pg_database WHERE datname = current_database()
$$;

-- The rule: whether a member of a group belongs to another database that has precedence. A member without a rank does
-- not.
CREATE OR REPLACE FUNCTION is_rival(member_rank bigint, own_rank bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN member_rank IS NOT NULL AND (own_rank IS NULL OR member_rank < own_rank);

-- How long a group must be without its rival before a refused database takes it, so that a copy does not slip in while
-- the original restarts. A member that left within its 10 s session may have been a crashed one of this database, so
-- the wait is shorter. It still outlasts a live member's leaving and rejoining.
CREATE OR REPLACE FUNCTION takeover_delay(observed_for interval) RETURNS interval LANGUAGE sql IMMUTABLE
    RETURN least(interval '30 s', greatest(interval '10 s', (observed_for - interval '11 s') * 10));

-- The group that a consumer of this database joins. After a detach it ends with the store id, in place of a former one.
CREATE OR REPLACE FUNCTION own_group(configured text) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN former IS NULL THEN configured
                ELSE regexp_replace(configured, format(E'\\.(%s|%s)$', former, id), '') || '.' || id END
      FROM (SELECT left(store_id::text, 8) FROM outbox_gate) AS gate (id),
           (SELECT string_agg(left(store_id::text, 8), '|') FROM outbox_former_store) AS earlier (former)
$$;

-- The groups that an earlier instance or a rival has used, and that this instance has inspected but not joined. A
-- renamed copy has other groups than its original, so only these show the original's return.
CREATE OR REPLACE FUNCTION unjoined_groups() RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT group_id FROM inbox_group WHERE rank IS NULL AND highest_rank IS NOT NULL $$;

-- Whether a subscription's group is one in Kafka. A subscription that has moved from a log has none until it runs
-- again.
CREATE OR REPLACE FUNCTION is_kafka_group(topic text, group_id text) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN NOT is_log(topic) AND group_id <> '';

-- The groups to inspect before anything is published or a rank is taken: those with a rival, the unjoined ones, and the
-- configured and recorded ones that this instance has not inspected yet.
CREATE OR REPLACE FUNCTION unchecked_groups(configured text[]) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT name
      FROM unnest(configured || ARRAY(SELECT group_id FROM inbox_subscription
                                       WHERE is_kafka_group(topic, group_id))) AS known,
           own_group(known) AS name
     WHERE NOT EXISTS (SELECT FROM inbox_group WHERE group_id = name COLLATE "C" AND instance = database_instance())
     UNION
    SELECT group_id FROM inbox_group WHERE refused_since IS NOT NULL
     UNION
    SELECT unjoined_groups()
$$;

-- Records a group's members and returns this database's rank in it, or null if it has none. `ranks` is null if the
-- group was not inspected. `held` is the rank of a caller that is a member already. With `joining`, a rank is taken if
-- no group has a rival.
CREATE OR REPLACE FUNCTION check_group(name text, cluster text, ranks bigint[], hosts text[], held bigint,
                                       joining boolean)
    RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    here   text := database_instance();
    stored inbox_group;
    g      inbox_group;
    rival  record;
BEGIN
    -- Waits for a detach, after which the caller has to ask for its group's name again.
    LOCK TABLE inbox_group IN ROW EXCLUSIVE MODE;
    IF name <> own_group(name) THEN
        RETURN NULL;
    END IF;

    INSERT INTO inbox_group (group_id, cluster_id, instance) VALUES (name, cluster, '') ON CONFLICT DO NOTHING;
    SELECT * INTO STRICT stored FROM inbox_group WHERE group_id = name AND cluster_id = cluster FOR NO KEY UPDATE;
    g := stored;
    g.rank := least(CASE WHEN g.instance = here THEN g.rank END, held);
    SELECT * INTO rival FROM unnest(ranks, hosts) AS member (rank, host) WHERE is_rival(member.rank, g.rank)
     ORDER BY 1, 2 LIMIT 1;
    IF FOUND THEN
        g.rival_rank := rival.rank;
        g.rival_host := rival.host;
        g.rival_seen_at := clock_timestamp();
        g.refused_since := coalesce(g.refused_since, g.rival_seen_at);
    ELSIF NOT is_rival(g.rival_rank, g.rank)
       -- `greatest` ends the delay if the clock was set back.
       OR ranks IS NOT NULL AND greatest(clock_timestamp() - g.rival_seen_at, g.rival_seen_at - clock_timestamp())
                                >= takeover_delay(g.rival_seen_at - g.refused_since) THEN
        SELECT NULL, NULL, NULL, NULL INTO g.rival_rank, g.rival_host, g.rival_seen_at, g.refused_since;
    END IF;

    IF g.refused_since IS NOT NULL THEN
        g.rank := NULL;
    ELSIF g.rank IS NULL AND joining
      AND NOT EXISTS (SELECT FROM inbox_group
                       WHERE refused_since IS NOT NULL AND (group_id, cluster_id) <> (name, cluster)) THEN
        g.rank := greatest((extract(epoch FROM clock_timestamp()) * 1000000)::bigint, g.highest_rank + 1);
    END IF;

    IF ranks IS NOT NULL OR g.rank IS NOT NULL THEN
        g.instance := here;
    END IF;

    -- A claim gives a rank also in groups that this database has never joined.
    IF g.rank IS NOT NULL AND (joining OR held IS NOT NULL) THEN
        g.joined_objects := database_objects();
    END IF;

    g.highest_rank := greatest(g.highest_rank, g.rank, g.rival_rank);
    IF g IS DISTINCT FROM stored THEN
        UPDATE inbox_group
           SET (instance, rank, highest_rank, rival_rank, rival_host, rival_seen_at, refused_since, joined_objects)
             = (g.instance, g.rank, g.highest_rank, g.rival_rank, g.rival_host, g.rival_seen_at, g.refused_since,
                g.joined_objects)
         WHERE group_id = name AND cluster_id = cluster;
    END IF;
    RETURN g.rank;
END $$;

-- A group that another database owns, with the host of one of its members. No row if this database is not refused.
CREATE OR REPLACE FUNCTION refusing_group() RETURNS TABLE (group_id text, host text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT group_id, ltrim(rival_host, '/') FROM inbox_group WHERE refused_since IS NOT NULL ORDER BY 1 LIMIT 1
$$;

-- Notes that `serve` runs on this instance without being refused.
CREATE OR REPLACE FUNCTION mark_served() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_served_instance (instance)
    SELECT database_instance()
     WHERE NOT EXISTS (SELECT FROM outbox_served_instance WHERE instance = database_instance())
        ON CONFLICT (only_row) DO UPDATE SET instance = excluded.instance
$$;

-- Whether this database behaves like an original: this instance has published or consumed, and is not refused.
CREATE OR REPLACE FUNCTION is_in_service() RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT NOT EXISTS (SELECT FROM refusing_group())
       AND (EXISTS (SELECT FROM outbox_served_instance WHERE instance = database_instance())
            OR EXISTS (SELECT FROM inbox_group WHERE instance = database_instance() AND rank IS NOT NULL))
$$;

-- Gives this database precedence in all its groups. Returns the audit details, or null if it has no group.
CREATE OR REPLACE FUNCTION claim_groups() RETURNS json LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    details json;
BEGIN
    LOCK TABLE inbox_group IN EXCLUSIVE MODE;
    SELECT json_build_object('groups', array_agg(DISTINCT group_id),
                             'refusedBy', coalesce(array_agg(DISTINCT ltrim(rival_host, '/'))
                                                       FILTER (WHERE rival_host IS NOT NULL), '{}'))
      INTO details FROM inbox_group HAVING count(*) > 0;
    UPDATE inbox_group
       SET instance = database_instance(),
           rank = least(-(extract(epoch FROM clock_timestamp()) * 1000000)::bigint, rank - 1, rival_rank - 1),
           rival_rank = NULL, rival_host = NULL, rival_seen_at = NULL, refused_since = NULL;
    RETURN details;
END $$;

-- Makes this database an independent outbox, and returns the audit details. Its pending events are the original's to
-- send, so they are put on HOLD. No inherited event blocks later events of its aggregate.
CREATE OR REPLACE FUNCTION detach_outbox() RETURNS json LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former uuid;
    held   bigint;
    bulks  text[];
    future bigint;
BEGIN
    -- First, so that an event which is being moved is pending by the time those are held.
    UPDATE outbox_scheduled SET attempt_at = NULL WHERE attempt_at IS NOT NULL;
    GET DIAGNOSTICS future = ROW_COUNT;
    UPDATE outbox_gate g SET store_id = DEFAULT FROM (SELECT store_id FROM outbox_gate FOR UPDATE) AS before
    RETURNING before.store_id INTO STRICT former;
    INSERT INTO outbox_former_store (store_id) VALUES (former);

    -- A running republish or requeue would queue more of the original's events.
    WITH paused AS (UPDATE outbox_bulk SET state = 'PAUSED' WHERE state = 'RUNNING' RETURNING bulk_id)
    SELECT coalesce(array_agg(bulk_id ORDER BY bulk_id), '{}') INTO bulks FROM paused;

    -- The copy chooses its own Kafka cluster, and the original answers for the events that were missing.
    DELETE FROM outbox_cluster;
    DELETE FROM outbox_discrepancy;

    -- These would go on reading the original's topics.
    UPDATE outbox_verification SET state = 'FAILED', run = NULL, error = 'the outbox was detached'
     WHERE state IN ('PENDING', 'RUNNING');
    UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the outbox was detached'
     WHERE state NOT IN ('DONE', 'CANCELLED');

    -- Stops a worker from sending an event that it has already fetched (rule L6).
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1;
    WITH dequeued AS (DELETE FROM outbox_waiting RETURNING position)
    INSERT INTO outbox_parked (partition_key_text, position, blocks)
    SELECT e.partition_key_text, e.position, false FROM dequeued JOIN outbox_event e USING (position);
    UPDATE outbox_parked SET blocks = false WHERE blocks AND position > 0;
    DELETE FROM outbox_release;

    INSERT INTO outbox_delivery AS d (position, state, reason, contract_id, destination, tenant_scope, aggregate_id)
    SELECT e.position, 'HOLD', 'inherited from the original database and set aside by `outbox detach`', e.contract_id,
           header ->> 'logicalDestination', coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}'
      FROM outbox_parked p
      JOIN outbox_event e USING (position), LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
        ON CONFLICT (position) DO UPDATE
       SET state = excluded.state, reason = excluded.reason, row_version = d.row_version + 1,
           written_at = excluded.written_at
     WHERE d.state = 'READY';
    GET DIAGNOSTICS held = ROW_COUNT;

    -- The new groups have no commits, so they start at the inherited checkpoints.
    LOCK TABLE inbox_group IN EXCLUSIVE MODE;
    DELETE FROM inbox_group;
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT CASE WHEN name IN (SELECT group_id FROM inbox_subscription) THEN own_group(name)
                                      ELSE name END
                            FROM unnest(groups) AS name);
    UPDATE inbox_subscription SET group_id = own_group(group_id) WHERE is_kafka_group(topic, group_id);
    UPDATE inbox_partition SET group_id = own_group(group_id) WHERE is_kafka_group(topic, group_id);

    -- The logs' unread events are the original's to deliver. `serve` need not pause their subscriptions a second time.
    PERFORM pause_log_readers('{}', 'the outbox was detached');
    DELETE FROM outbox_served_instance WHERE instance <> database_instance();

    RETURN json_build_object('formerStoreId', left(former::text, 8),
                             'storeId', (SELECT left(store_id::text, 8) FROM outbox_gate),
                             'heldEvents', held, 'suspendedSchedules', future, 'pausedBulkActions', bulks);
END $$;
