-- Keeps a copy of the production database, such as a restored snapshot, from consuming production's Kafka records.
-- R__05_inbox_copies_signs.sql recognizes most copies from the database itself. This file handles those that it cannot.
--
-- A copy has its original's rows, store id and system identifier, so only the Kafka consumer groups that both use can
-- show that there are two. A database takes a rank when it first joins a group: the time in microseconds, or its
-- negative after `countersign outbox claim`. Its members carry the rank in their client ids, and the lowest rank has
-- precedence. A database that sees a rival is refused: it neither publishes nor consumes. A rank does not survive a
-- change of `database_instance()`, unless a running member brings it along, as it does after a restart or failover.
--
-- `inbox_group` has this database's state in each group:
-- - Ranked: `rank` is set. It counts only while `instance` is the current one, because a copy inherits the row.
-- - Refused: `refused_since` is set and `rank` is null. The `rival_` columns describe the rival that was seen last.
-- - Unjoined: neither is set.
-- `highest_rank` is the highest rank so far, of this database or a rival. `joined_objects` identifies the database that
-- last joined, for the choice of default groups (R__05_inbox_groups.sql).
--
-- Entry points, and their callers:
-- - `unchecked_groups`, `check_group` and `own_group`: `serve` and Rust consumers, before they publish or consume.
-- - `refusing_group`: the status and reconciliation.
-- - `claim_groups`: `claim_outbox`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The store id identifies an outbox. A detach makes a copy independent, by giving it a new store id and new groups.
-- - An instance is one database during one run of its server.
-- - A rival is a member of a group that belongs to another database with precedence.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a value that differs between a database and every copy of it: a physical copy has another server start time,
-- a copy of a template has another database OID, and a restored dump has other table OIDs.
CREATE OR REPLACE FUNCTION database_instance() RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), oid, 'inbox_group'::regclass::oid)
      FROM pg_database WHERE datname = current_database()
$$;

-- Returns whether a member of a group is a rival: it has a rank, and this database has a higher one or none.
CREATE OR REPLACE FUNCTION is_rival(member_rank bigint, own_rank bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN member_rank IS NOT NULL AND (own_rank IS NULL OR member_rank < own_rank);

-- Returns how long a group must be without its rival before a refused database takes it, so that a copy does not slip
-- in while the original restarts. `observed_for` is how long the rival was seen. A member that left within its 10 s
-- session may have been a crashed one of this database, so the wait is only 10 s, which still outlasts a live member's
-- leaving and rejoining. It grows to 30 s as `observed_for` goes from 12 to 14 s.
CREATE OR REPLACE FUNCTION takeover_delay(observed_for interval) RETURNS interval LANGUAGE sql IMMUTABLE
    -- The ramp is a line through (12 s, 10 s) and (14 s, 30 s), clamped at both ends.
    RETURN least(interval '30 s', greatest(interval '10 s', (observed_for - interval '11 s') * 10));

-- Returns the name of the group that this database uses for the `configured` one. They are the same until a detach.
-- After it, the name ends with a dot and the first eight characters of the store id, in place of any former id.
CREATE OR REPLACE FUNCTION own_group(configured text) RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN former_ids IS NULL THEN configured
                ELSE regexp_replace(configured, format(E'\\.(%s|%s)$', former_ids, current_id), '')
                     || '.' || current_id END
      FROM (SELECT left(store_id::text, 8) AS current_id FROM outbox_gate) AS gate,
           -- As alternatives of a regular expression. It is null if there has been no detach.
           (SELECT string_agg(left(store_id::text, 8), '|') AS former_ids FROM outbox_former_store) AS earlier
$$;

-- Returns the groups that an earlier instance or a rival has used, and that this instance has inspected but not joined.
-- A renamed copy has other groups than its original, so only these show the original's return.
CREATE OR REPLACE FUNCTION unjoined_groups() RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT group_id FROM inbox_group WHERE rank IS NULL AND highest_rank IS NOT NULL $$;

-- Returns whether a subscription's group exists in Kafka. A log's subscription has none there. One that has moved from
-- a log has an empty `group_id` until it runs again.
CREATE OR REPLACE FUNCTION is_kafka_group(topic text, group_id text) RETURNS boolean LANGUAGE sql IMMUTABLE
    RETURN NOT is_log(topic) AND group_id <> '';

-- Returns the groups whose members the caller must list before it publishes or takes a rank: the configured and
-- recorded ones that this instance has not inspected yet, those with a rival, and the unjoined ones.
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

-- Returns a group's row with its refusal brought up to date from the members' `ranks` and `hosts`. A rival refuses this
-- database. The refusal ends once the last rival no longer has precedence, or has been absent for the takeover delay.
CREATE OR REPLACE FUNCTION with_refusal(INOUT updated inbox_group, ranks bigint[], hosts text[]) LANGUAGE plpgsql
AS $$
DECLARE
    rival   record;
    absence interval;
BEGIN
    SELECT * INTO rival FROM unnest(ranks, hosts) AS member (rank, host) WHERE is_rival(member.rank, updated.rank)
     ORDER BY member.rank, member.host LIMIT 1;
    IF FOUND THEN
        updated.rival_rank := rival.rank;
        updated.rival_host := rival.host;
        updated.rival_seen_at := clock_timestamp();
        updated.refused_since := coalesce(updated.refused_since, updated.rival_seen_at);
    ELSE
        -- The absolute value ends the delay if the clock was set back.
        absence := greatest(clock_timestamp() - updated.rival_seen_at, updated.rival_seen_at - clock_timestamp());
        IF NOT is_rival(updated.rival_rank, updated.rank)
           -- Absence counts only if the caller has listed the members.
           OR (ranks IS NOT NULL AND absence >= takeover_delay(updated.rival_seen_at - updated.refused_since)) THEN
            updated.rival_rank := NULL;
            updated.rival_host := NULL;
            updated.rival_seen_at := NULL;
            updated.refused_since := NULL;
        END IF;
    END IF;
END $$;

-- Updates this database's state in a group from the group's members, and returns its rank, or null if it has none.
-- - `ranks` and `hosts`: those of the members. `ranks` is null if the caller has not listed them.
-- - `held`: the caller's rank, if it is a member already.
-- - `joining`: the caller wants to join. It gets a new rank if it needs one, unless any group has a rival.
CREATE OR REPLACE FUNCTION check_group(name text, cluster text, ranks bigint[], hosts text[], held bigint,
                                       joining boolean)
    RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    this_instance text := database_instance();
    stored        inbox_group;
    updated       inbox_group;
BEGIN
    -- Waits for a detach, after which the caller has to ask for its group's name again.
    LOCK TABLE inbox_group IN ROW EXCLUSIVE MODE;
    IF name <> own_group(name) THEN
        RETURN NULL;
    END IF;

    -- Create the group's row if it is new, with an instance that matches none, and lock it.
    INSERT INTO inbox_group (group_id, cluster_id, instance) VALUES (name, cluster, '') ON CONFLICT DO NOTHING;
    SELECT * INTO STRICT stored FROM inbox_group WHERE group_id = name AND cluster_id = cluster FOR NO KEY UPDATE;
    updated := stored;

    -- The rank is the better of the stored one, which counts only if this instance took it, and the caller's.
    updated.rank := least(CASE WHEN updated.instance = this_instance THEN updated.rank END, held);
    updated := with_refusal(updated, ranks, hosts);

    -- Give up the rank or take one. A new rank exceeds all earlier ones, whatever the clocks say.
    IF updated.refused_since IS NOT NULL THEN
        updated.rank := NULL;
    ELSIF updated.rank IS NULL AND joining
      AND NOT EXISTS (SELECT FROM inbox_group
                       WHERE refused_since IS NOT NULL AND (group_id, cluster_id) <> (name, cluster)) THEN
        updated.rank := greatest((extract(epoch FROM clock_timestamp()) * 1000000)::bigint, updated.highest_rank + 1);
    END IF;

    -- Mark the group as inspected by this instance.
    IF ranks IS NOT NULL OR updated.rank IS NOT NULL THEN
        updated.instance := this_instance;
    END IF;

    -- Record that this database has joined. A rank alone does not show that, because a claim gives one in every group.
    IF updated.rank IS NOT NULL AND (joining OR held IS NOT NULL) THEN
        updated.joined_objects := database_objects();
    END IF;

    updated.highest_rank := greatest(updated.highest_rank, updated.rank, updated.rival_rank);
    IF updated IS DISTINCT FROM stored THEN
        UPDATE inbox_group
           SET (instance, rank, highest_rank, rival_rank, rival_host, rival_seen_at, refused_since, joined_objects)
             = (updated.instance, updated.rank, updated.highest_rank, updated.rival_rank, updated.rival_host,
                updated.rival_seen_at, updated.refused_since, updated.joined_objects)
         WHERE group_id = name AND cluster_id = cluster;
    END IF;
    RETURN updated.rank;
END $$;

-- Returns a group in which this database is refused, with the host of the rival, without the slash that Kafka puts
-- before it. It returns no row if there is none.
CREATE OR REPLACE FUNCTION refusing_group() RETURNS TABLE (group_id text, host text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT group_id, ltrim(rival_host, '/') FROM inbox_group WHERE refused_since IS NOT NULL ORDER BY 1 LIMIT 1
$$;

-- Gives this database precedence in all its groups, with a negative rank below its own and its rival's. Returns the
-- details for the caller's audit row, or null if it has no group. `refusedBy` has the hosts of the former rivals.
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
