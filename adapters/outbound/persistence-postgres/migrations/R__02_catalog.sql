-- Derives the rules for appends from the catalog: the destinations (R__02_catalog_bindings.sql) and the contracts
-- (R__02_catalog_contracts.sql) that are stored in the database.
--
-- Entry points, and their callers:
-- - `hold_appends`: every change that must not run beside an append, such as a freeze.
-- - `route`: a trigger on the gate, the destinations and the contracts.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A destination's lanes are numbered from its `first_lane`.
SET LOCAL search_path = countersign, pg_temp;

-- Waits for every transaction that has appended, then blocks appends until the caller's transaction ends (rule A6).
-- The ALTER SEQUENCE changes nothing, but conflicts with the lock that an append's `nextval` holds. A queued lock
-- request blocks new appends, so it is made in short attempts, with pauses that let appends through.
--
-- Raises the SQLSTATE CS003 if the next attempt would pass 90% of `lock_timeout`. So with a `lock_timeout` of 0 it
-- makes only one: endless attempts would block appends nearly all the time while one transaction stays open.
CREATE OR REPLACE FUNCTION hold_appends() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    max_attempt_ms  CONSTANT integer := 2000;
    pause_seconds   CONSTANT float8 := 0.1;
    callers_timeout CONSTANT text := current_setting('lock_timeout');
    deadline        CONSTANT timestamptz := clock_timestamp() + callers_timeout::interval * 0.9;
    attempt_ms      integer := 250;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', attempt_ms::text, true);
            ALTER SEQUENCE outbox_position OWNED BY NONE;
            PERFORM set_config('lock_timeout', callers_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() + attempt_ms * interval '1 ms' > deadline THEN
                RAISE EXCEPTION 'timed out waiting for open transactions that appended events' USING ERRCODE = 'CS003',
                    DETAIL = coalesce((SELECT string_agg(coalesce('session ' || pid, 'a prepared transaction'), ', ')
                                         FROM pg_locks
                                        WHERE relation = 'outbox_position'::regclass AND granted),
                                      'they have now ended; try again');
            END IF;
        END;
        PERFORM pg_sleep(pause_seconds);
        attempt_ms := least(attempt_ms * 1.5, max_attempt_ms);
    END LOOP;
END $$;

-- Returns a hash that is equal for equal JSON, whatever its formatting and order of members. Each value is hashed with
-- a letter for its type. The client libraries compute it too; shared-contract/golden/README.md specifies it.
CREATE OR REPLACE FUNCTION json_sha256(value jsonb) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT SET search_path FROM CURRENT
AS $$
DECLARE
    tagged bytea;
BEGIN
    CASE jsonb_typeof(value)
        -- The first letter is enough: n, t or f.
        WHEN 'null', 'boolean' THEN tagged := left(value::text, 1);
        WHEN 'number' THEN tagged := 'd'::bytea || float8send(value::float8);
        WHEN 'string' THEN tagged := convert_to('s' || (value #>> '{}'), 'UTF8');
        WHEN 'array' THEN
            SELECT concat('a', string_agg(json_sha256(item), '' ORDER BY place)) INTO tagged
              FROM jsonb_array_elements(value) WITH ORDINALITY AS items (item, place);
        ELSE
            SELECT concat('o', string_agg(pair, '' ORDER BY pair COLLATE "C")) INTO tagged
              FROM jsonb_each(value) AS members (name, member),
                   concat(json_sha256(to_jsonb(name)), json_sha256(member)) AS pair;
    END CASE;
    RETURN encode(sha256(tagged), 'hex');
END $$;

-- Returns `json_sha256` of a schema's text, or null if it has none, as when it is not JSON.
CREATE OR REPLACE FUNCTION schema_identity(schema text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN json_sha256(schema::jsonb);
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END $$;

-- Fill in that hash for the routes that predate the column.
UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
 WHERE (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version) AND r.schema_json_sha256 IS NULL;

-- Derives `outbox_route` from the gate, destinations and contracts. Calls are serialized so that a contract published
-- during a freeze is frozen too.
CREATE OR REPLACE FUNCTION route() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    MERGE INTO outbox_route r USING (
        -- These columns are in the order of the INSERT below.
        SELECT c.contract_id, c.payload_version,
               g.admission = 'OPEN' AND stored.retired_reason IS NULL AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               -- The contract's part of the bytes that an append hashes into the event's ordering key.
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part,
               -- FORMAT, or FORMAT@HEADERS with the hash of the declared headers. It is null for the default: the
               -- event's JSON envelope under a hashed key, and not a tombstone, which is sent with a null value.
               CASE WHEN d.header_revision IS NOT NULL THEN d.format || '@' || d.header_revision
                    WHEN (d.format, d.key_source, c.tombstone) <> ('envelope', 'hash', false) THEN d.format
               END AS wire_format,
               nullif(d.key_source, 'hash') AS key_source,
               d.requires_validation,
               nullif(d.partitioner, 'murmur2') AS partitioner,
               d.normalizes_request_ids,
               -- Only the initial value. `set_aggregate_lock` changes it.
               c.ordered AS locks_aggregates
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
          LEFT JOIN outbox_route stored USING (contract_id, payload_version)
    ) AS wanted ON r.contract_id = wanted.contract_id AND r.payload_version = wanted.payload_version
    WHEN NOT MATCHED THEN
        INSERT (contract_id, payload_version, open, first_lane, partitions, maximum_payload_bytes, tenants,
                destination, aggregate_type, schema_sha256, key_part, wire_format, key_source, requires_validation,
                partitioner, normalizes_request_ids, locks_aggregates)
        VALUES (wanted.*)
    -- Only changed rows are written, because an update fails the appends that have an older snapshot.
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants, r.wire_format,
                      r.key_source, r.requires_validation, r.partitioner, r.normalizes_request_ids)
                     IS DISTINCT FROM
                     (wanted.open, wanted.first_lane, wanted.partitions, wanted.maximum_payload_bytes, wanted.tenants,
                      wanted.wire_format, wanted.key_source, wanted.requires_validation, wanted.partitioner,
                      wanted.normalizes_request_ids) THEN
        UPDATE SET open = wanted.open, first_lane = wanted.first_lane, partitions = wanted.partitions,
                   maximum_payload_bytes = wanted.maximum_payload_bytes, tenants = wanted.tenants,
                   wire_format = wanted.wire_format, key_source = wanted.key_source,
                   requires_validation = wanted.requires_validation, partitioner = wanted.partitioner,
                   normalizes_request_ids = wanted.normalizes_request_ids;

    -- A new contract's route also gets the hash of its schema.
    UPDATE outbox_route r SET schema_json_sha256 = schema_identity(c.schema) FROM outbox_contract c
     WHERE TG_OP = 'INSERT' AND r.schema_json_sha256 IS NULL
       AND (c.contract_id, c.payload_version) = (r.contract_id, r.payload_version);
    RETURN NULL;
END $$;
