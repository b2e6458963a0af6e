-- Decides whether this database may be a copy. Such a database sends and consumes nothing until an operator claims or
-- detaches it. A claim declares it the production database, and a detach makes it an independent outbox. This check
-- works for every broker, and comes before the one through Kafka's consumer groups in R__05_inbox_copies.sql.
--
-- `outbox_served_instance` has the instance that was last served, and the addresses at which the database was served.
-- A copy inherits that row, and then shows one of two signs:
-- - OBJECTS: it has other object ids, as a restored dump, a template copy and a logical replica do.
-- - ADDRESS: it is another instance, at an unknown address, as a snapshot and a moved database are.
-- The second sign depends on the URL, so each process is judged by itself.
--
-- Entry points, and their callers:
-- - `enter_service`: a process, before it sends, consumes, or runs commands or NATS operations. The database then counts
--   as served.
-- - `copy_sign`: `preflight`, and a command that only reads NATS operations.
-- - `reported_copy` and `is_refused`: the status and reconciliation.
-- - `is_in_service`: `countersign outbox detach`.
-- - `claim_outbox`: `countersign outbox claim`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An instance is one database during one run of its server. `database_instance()` names it as
--   START_TIME/DATABASE_OID/TABLE_OID, and `database_objects()` returns the part after the first slash.
-- - An address is a host, a port and a database name. A process has one for each host of its URL, or null if it
--   declares that a failover changes them. Some poolers choose the database by the user's suffix, as in `postgres.REF`.
--   Such a user's address is `*.REF@HOST:PORT/DATABASE`, and its bare form lacks the suffix.
-- - A registration (`outbox_registration`) shows that a running process was served by this database, or by the one that
--   it was copied from. That process has followed a switchover or a reloaded URL.
SET LOCAL search_path = countersign, pg_temp;

-- Returns an address without the user's suffix.
CREATE OR REPLACE FUNCTION bare_address(address text) RETURNS text LANGUAGE sql IMMUTABLE
    RETURN regexp_replace(address, '^[*][.][^@]*@', '');

-- Returns whether an address is one of the `known` ones. Its bare form counts until that is known with a suffix.
CREATE OR REPLACE FUNCTION is_known_address(address text, known text[]) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path FROM CURRENT
AS $$
    SELECT address = ANY (known)
        OR ARRAY(SELECT other FROM unnest(known) AS other WHERE bare_address(other) = bare_address(address))
           = ARRAY[bare_address(address)]
$$;

-- Returns the sign that a process with these addresses sees, or null. A database that was never served shows none, and
-- one that knows no address accepts the first.
CREATE OR REPLACE FUNCTION copy_sign(own_addresses text[]) RETURNS text
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN (SELECT CASE WHEN instance = database_instance() OR EXISTS (TABLE outbox_development) THEN NULL
                        WHEN substring(instance FROM '/(.*)') <> database_objects() THEN 'OBJECTS'
                        WHEN addresses <> '{}' AND (SELECT NOT bool_or(is_known_address(own, addresses))
                                                      FROM unnest(own_addresses) AS own) THEN 'ADDRESS' END
              FROM outbox_served_instance);
END $$;

-- Returns the sign for which a process must not send or consume. If there is none, it records the instance, the
-- addresses and the registration. It writes nothing that is known already.
CREATE OR REPLACE FUNCTION enter_service(own_token bytea, own_addresses text[]) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    here         text := database_instance();
    last_seen_at timestamptz := (SELECT seen_at FROM outbox_registration WHERE token = own_token);
    served       outbox_served_instance := (SELECT s FROM outbox_served_instance s);
    sign         text;
BEGIN
    -- A registered process is exempt, unless the same server now has other objects. That is a restored dump, which
    -- contains the registration. A logical replica has another system identifier.
    IF last_seen_at IS NULL THEN
        sign := copy_sign(own_addresses);
    ELSIF served.instance <> here AND served.system_identifier = (pg_control_system()).system_identifier THEN
        sign := copy_sign(own_addresses => NULL);
    END IF;

    -- This sign depends on the process's own URL, so record the refusal for `reported_copy`.
    IF sign = 'ADDRESS' THEN
        UPDATE outbox_served_instance SET refused_instance = here, refused_address = own_addresses[1]
         WHERE refused_instance IS DISTINCT FROM here;
    END IF;
    IF sign IS NOT NULL THEN
        RETURN sign;
    END IF;

    -- Record this instance as served. Keep the newest 100 addresses, because some platforms use a new one for every
    -- deploy. Their bare forms are for the users without a suffix, and for a release that knows none.
    own_addresses := ARRAY(SELECT DISTINCT form FROM unnest(own_addresses) AS own,
                                                     unnest(ARRAY[own, bare_address(own)]) AS form);
    IF (served.instance = here AND served.addresses @> own_addresses AND served.system_identifier IS NOT NULL)
       IS NOT TRUE THEN
        INSERT INTO outbox_served_instance AS s (instance, addresses, system_identifier)
        VALUES (here, own_addresses, (pg_control_system()).system_identifier)
            ON CONFLICT (only_row) DO UPDATE
           SET instance = here, system_identifier = excluded.system_identifier,
               refused_instance = NULL, refused_address = NULL,
               addresses = (own_addresses || ARRAY(SELECT known FROM unnest(s.addresses) AS known
                                                    WHERE known <> ALL (own_addresses)))[:100];
    END IF;

    -- Renew the registration every hour, and forget the processes that have not done so for a day.
    IF (last_seen_at > clock_timestamp() - interval '1 hour') IS NOT TRUE THEN
        INSERT INTO outbox_registration (token) VALUES (own_token)
            ON CONFLICT (token) DO UPDATE SET seen_at = excluded.seen_at;
        DELETE FROM outbox_registration
         WHERE token IN (SELECT token FROM outbox_registration WHERE seen_at < clock_timestamp() - interval '1 day'
                            FOR UPDATE SKIP LOCKED);
    END IF;
    RETURN NULL;
END $$;

-- Returns the sign that holds for every process, or else the one for which a process was refused, with its address.
-- It returns no row once this instance is served.
CREATE OR REPLACE FUNCTION reported_copy() RETURNS TABLE (sign text, address text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT sign, refused_address
      FROM outbox_served_instance,
           copy_sign(CASE WHEN refused_instance = database_instance() THEN ARRAY[refused_address] END) AS sign
     WHERE sign IS NOT NULL
$$;

-- Returns whether this database is refused as a copy, for a sign or because of a rival in a consumer group.
CREATE OR REPLACE FUNCTION is_refused() RETURNS boolean LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$ SELECT EXISTS (SELECT FROM reported_copy()) OR EXISTS (SELECT FROM refusing_group()) $$;

-- The signatures of earlier releases, which would make calls ambiguous.
DROP FUNCTION IF EXISTS is_in_service(), claim_outbox();

-- Returns whether this database may be the original: it is not refused, and shows no sign at these addresses.
CREATE OR REPLACE FUNCTION is_in_service(own_addresses text[] DEFAULT NULL) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT NOT is_refused() AND copy_sign(own_addresses) IS NULL $$;

-- Declares this database the production one. If it has `lost_commits`, its command host gets a new id, which tells the
-- clients of command sessions that history is missing. Returns the details for the caller's audit row: those of
-- `claim_groups`, the `sign` that was reported, whether it replaces another instance, and any new `hostId`.
CREATE OR REPLACE FUNCTION claim_outbox(lost_commits boolean DEFAULT false) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    details jsonb := jsonb_build_object('groups', '[]'::jsonb, 'sign', (SELECT sign FROM reported_copy()));
BEGIN
    -- The former addresses may lead to the former database, so this one adopts the next at which it is served.
    UPDATE outbox_served_instance
       SET instance = database_instance(), system_identifier = (pg_control_system()).system_identifier,
           addresses = '{}', refused_instance = NULL, refused_address = NULL
     WHERE instance <> database_instance();
    details := details || jsonb_build_object('replacesInstance', FOUND);

    IF lost_commits THEN
        UPDATE command_host SET id = DEFAULT
        RETURNING details || jsonb_build_object('hostId', replace(id::text, '-', '')) INTO STRICT details;
    END IF;

    -- An original that was detached by mistake gets back the topics that its destinations still have.
    DELETE FROM outbox_original_topic WHERE topic IN (SELECT topic COLLATE "C" FROM outbox_destination);

    RETURN details || coalesce(claim_groups()::jsonb, '{}');
END $$;
