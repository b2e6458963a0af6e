-- Publishes contracts: stores each version of an event type in the database, so that appends can use it.
--
-- Entry points, and their callers:
-- - `publish_contract_as`, `require_sequence` and `set_aggregate_lock`: the command `countersign contracts publish`.
-- - `publish_contract`: a shorter form, for users' own SQL.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The events of an `ordered` contract keep their order within an aggregate.
-- - The events of a tombstone contract are sent with a null value.
SET LOCAL search_path = countersign, pg_temp;

-- Publishes a contract version and returns the hash of its schema text. Idempotent; a published version cannot
-- change. `requeue_horizon` is how long after its append an event may be sent again, and `event_type` is the name
-- that consumers see.
CREATE OR REPLACE FUNCTION publish_contract_as(
    contract text, version integer, destination text, aggregate_type text, ordered boolean,
    requeue_horizon interval, sensitivity text, schema text, event_type text, tombstone boolean
) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    hash text := encode(sha256(convert_to(schema, 'UTF8')), 'hex');
BEGIN
    -- A reformatted schema is the same contract, and keeps its published text and hash.
    hash := coalesce((SELECT c.schema_sha256 FROM outbox_contract c
                       WHERE (c.contract_id, c.payload_version) = (contract, version) AND c.schema_sha256 <> hash
                         AND schema_identity(c.schema) = schema_identity(schema)), hash);

    INSERT INTO outbox_contract (contract_id, payload_version, destination, aggregate_type, ordered, requeue_horizon,
                                 sensitivity, schema_sha256, schema, event_type, tombstone)
    VALUES (contract, version, destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, schema,
            event_type, tombstone)
    ON CONFLICT DO NOTHING;

    -- Whether it was inserted now or earlier, the stored version must equal the arguments.
    IF NOT EXISTS (
        SELECT FROM outbox_contract c
         WHERE (c.contract_id, c.payload_version) = (contract, version)
           AND (c.destination, c.aggregate_type, c.ordered, c.requeue_horizon, c.sensitivity, c.schema_sha256,
                c.event_type, c.tombstone)
               IS NOT DISTINCT FROM
               (destination, aggregate_type, ordered, requeue_horizon, sensitivity, hash, event_type, tombstone)
    ) THEN
        RAISE EXCEPTION 'cannot publish the contract' USING ERRCODE = 'CS001', DETAIL =
            format('%s version %s: already published with different content; publish the change as a new version',
                   contract, version);
    END IF;
    RETURN hash;
END $$;

-- `publish_contract_as` for a contract that has no external event type and is not a tombstone.
CREATE OR REPLACE FUNCTION publish_contract(
    contract text, version integer, destination text, aggregate_type text, ordered boolean,
    requeue_horizon interval, sensitivity text, schema text
) RETURNS text LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT publish_contract_as(contract, version, destination, aggregate_type, ordered, requeue_horizon, sensitivity,
                               schema, event_type => NULL, tombstone => false)
$$;

-- Sets whether appends of a contract version need an explicit sequence (rule A10). A change is audited.
CREATE OR REPLACE FUNCTION require_sequence(contract text, version integer, required boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_route SET requires_sequence = required
     WHERE contract_id = contract AND payload_version = version AND requires_sequence <> required;
    IF FOUND THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'require_sequence', contract,
                json_build_object('payloadVersion', version, 'required', required));
    END IF;
END $$;

-- Sets whether appends of a contract version lock their aggregates (rule L4), which those of an unordered one never do.
-- A change is audited.
CREATE OR REPLACE FUNCTION set_aggregate_lock(contract text, version integer, enabled boolean) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT enabled AND ordered INTO enabled FROM outbox_contract
     WHERE contract_id = contract AND payload_version = version;
    UPDATE outbox_route SET locks_aggregates = enabled
     WHERE contract_id = contract AND payload_version = version AND locks_aggregates <> enabled;
    IF FOUND THEN
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'set_aggregate_lock', contract,
                json_build_object('payloadVersion', version, 'enabled', enabled));
    END IF;
END $$;
