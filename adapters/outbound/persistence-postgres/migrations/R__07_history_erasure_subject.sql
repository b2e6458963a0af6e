-- Finds what belongs to the aggregate (such as one order) or the tenant that an erasure removes. It changes nothing.
-- The preview and the phases of an erasure (R__07_history_erasure_job.sql) call:
-- - `erasure_page` for events. They are identified by their position, or number in the outbox.
-- - `erasure_records` for stored records (`inbox_hold`): consumers' copies of records that they have yet to apply.
-- - `erasure_row_key` and `is_erasable_row` for the rows of adopted tables, which are applications' own outbox tables.
--
-- A `job` is a row of `outbox_erasure`. Its subject is `aggregate_id`, `aggregate_type` and `tenant_scope`, of which a
-- null matches any. `aggregate_sha256` is the id's hash, and is null if the job erases a whole tenant. An event without
-- a tenant has the tenant `system`.
--
-- An envelope is an event's JSON document. Its header, which `head` returns, is all of it but the payload. `OFFSET 0`
-- keeps a subquery from being flattened, so that a header is parsed only once.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether an envelope's header belongs to a job's aggregate or tenant.
CREATE OR REPLACE FUNCTION erasure_covers(job outbox_erasure, header json) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT (job.aggregate_sha256 IS NULL OR header #>> '{aggregate,id}' = job.aggregate_id)
       AND (job.aggregate_type IS NULL OR header #>> '{aggregate,type}' = job.aggregate_type)
       AND (job.tenant_scope IS NULL OR coalesce(header ->> 'tenantId', 'system') = job.tenant_scope)
$$;

-- Returns up to 1,000 of a job's events, the newest below its cursor, in no particular order. `next` is the cursor for
-- the following page, and is null at the end. A page can be empty before the end.
CREATE OR REPLACE FUNCTION erasure_page(job outbox_erasure, OUT positions bigint[], OUT next bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    -- The tenant as it is spelled in an envelope.
    tenant_member bytea := convert_to(format('"tenantId":"%s"', job.tenant_scope), 'UTF8');
BEGIN
    IF job.aggregate_sha256 IS NOT NULL THEN
        positions := ARRAY(SELECT candidate FROM unnest(aggregate_positions(job.aggregate_id)) AS candidate
                            WHERE candidate < job.next_position ORDER BY candidate DESC LIMIT 1000);
    ELSE
        -- There is no index by tenant, so search the text of the next 50,000 events. An envelope's header is
        -- shorter than 2,000 bytes.
        positions := ARRAY(SELECT position
                             FROM (SELECT position, envelope_bytes FROM outbox_event WHERE position < job.next_position
                                    ORDER BY position DESC LIMIT 50000) AS page
                            WHERE position(tenant_member IN substring(envelope_bytes FOR 2000)) > 0
                            ORDER BY position DESC LIMIT 1000);

        -- A short page has used up the searched events. The last of them is the cursor, unless there were fewer.
        IF cardinality(positions) < 1000 THEN
            SELECT position INTO next FROM outbox_event WHERE position < job.next_position
             ORDER BY position DESC OFFSET 49999 LIMIT 1;
        END IF;
    END IF;

    -- Continue after a full page, or else after the searched events. `positions[1000]` is null in a short page.
    next := coalesce(positions[1000], next);

    -- Each search has tested only a part of the subject, so check the candidates' headers exactly.
    positions := ARRAY(SELECT e.position
                         FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
                        WHERE e.position = ANY (positions) AND erasure_covers(job, header));
END $$;

-- Returns a record key without the quotes and schema that Kafka Connect's `JsonConverter` adds. A key that is not JSON
-- is unchanged. It must agree with `key_text` in the consumer, which derives the aggregate id of another producer's
-- record from the result.
CREATE OR REPLACE FUNCTION record_key_text(key bytea) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT
AS $$
DECLARE
    document json;
BEGIN
    document := btrim(convert_from(key, 'UTF8'), E' \t\r\n');

    -- Unwrap `{"schema": ..., "payload": ...}`. The tests are nested, because `json_object_keys` needs an object.
    IF json_typeof(document) = 'object' THEN
        IF ARRAY(SELECT json_object_keys(document) ORDER BY 1) = '{payload,schema}'
           AND (json_typeof(document -> 'schema') = 'null'
                OR json_typeof(document #> '{schema,type}') = 'string'
                   AND json_typeof(document #> '{schema,optional}') = 'boolean') THEN
            document := document -> 'payload';
        END IF;
    END IF;

    -- `#>> '{}'` unquotes a JSON string.
    RETURN convert_to(CASE WHEN json_typeof(document) = 'string' THEN document #>> '{}'
                           ELSE document::text END, 'UTF8');
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN key;
END $$;

-- Returns whether the consumer decoded a stored record's key to this aggregate id. The consumer then adds the header
-- `countersign-decoded-key`, which ends the stored value: its name and the id, each after a four-byte length. The Rust
-- type `wire::Captured` defines that format.
CREATE OR REPLACE FUNCTION has_decoded_key(value bytea, aggregate text) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT substring(value FROM length(value) - length(ending) + 1) = ending
      FROM convert_to('countersign-decoded-key', 'UTF8') AS name, convert_to(aggregate, 'UTF8') AS id,
           LATERAL (SELECT int4send(length(name)) || name || int4send(length(id)) || id) AS header (ending)
$$;

-- Returns the stored records that a job erases. One without an envelope is identified by its event in this
-- outbox or, if it comes from another producer, by the aggregate that a receiver sees. Copies of an event under
-- a legal hold are kept.
CREATE OR REPLACE FUNCTION erasure_records(job outbox_erasure) RETURNS SETOF inbox_hold
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT stored.* FROM inbox_hold stored
      LEFT JOIN outbox_event event ON event.event_id = stored.event_id COLLATE "C"
     CROSS JOIN LATERAL (SELECT coalesce(record_header(stored.record_value), head(event.envelope_bytes)::json)
                         OFFSET 0) AS parsed (header)
     -- Another producer's record has no header, so compare the job's subject with what the consumer derives for it:
     -- - The aggregate type is that of the record's contract (event type), or else `external`.
     -- - The aggregate id is the decoded key, the key's bytes or text, or that text's hash. In a record without a key,
     --   the event id takes the text's place.
     CROSS JOIN LATERAL (
            SELECT job.tenant_scope IS NULL OR job.tenant_scope = stored.tenant_scope AS has_tenant,
                   job.aggregate_type IS NULL
                   OR job.aggregate_type = coalesce((SELECT min(aggregate_type) FROM outbox_contract
                                                      WHERE contract_id = stored.contract_id COLLATE "C"), 'external')
                       AS has_aggregate_type,
                   job.aggregate_sha256 IS NULL
                   OR has_decoded_key(stored.record_value, job.aggregate_id)
                   OR EXISTS (SELECT FROM coalesce(record_key_text(stored.record_key),
                                                   convert_to(stored.event_id, 'UTF8')) AS key
                               WHERE convert_to(job.aggregate_id, 'UTF8') IN (stored.record_key, key)
                                  OR job.aggregate_id = encode(sha256(key), 'hex')) AS has_aggregate_id) AS compared
     WHERE NOT EXISTS (SELECT FROM outbox_legal_hold WHERE position = event.position)
       AND CASE WHEN header IS NOT NULL THEN erasure_covers(job, header)
                -- Its event has been erased already.
                WHEN job.state = 'RUNNING' AND is_erased_record(stored) THEN true
                ELSE has_tenant AND has_aggregate_type AND has_aggregate_id END
$$;

-- Returns the hash of the key that a job's rows have in adopted tables; null if it has none there, because such rows
-- have no tenant. If a key is not a valid id, `append_row` names the aggregate `sha256:` and this hash.
CREATE OR REPLACE FUNCTION erasure_row_key(job outbox_erasure) RETURNS bytea LANGUAGE sql IMMUTABLE
AS $$
    SELECT CASE WHEN job.tenant_scope <> 'system' THEN NULL
                -- The hash starts at the eighth character, after the prefix.
                WHEN job.aggregate_id ~ '^sha256:[0-9a-f]{64}$' THEN decode(substr(job.aggregate_id, 8), 'hex')
                ELSE job.aggregate_sha256 END
$$;

-- Returns whether a row of an adopted table may be erased: it has the aggregate type `of_type`, unless that is
-- null, and its event has no legal hold. The mapping routes the row to a topic, whose contract (event type) has
-- the aggregate type. `columns` has the row's values by name, and `mapping` names the columns of the route and the id.
CREATE OR REPLACE FUNCTION is_erasable_row(of_type text, mapping jsonb, columns jsonb) RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    topic text := routed_topic(mapping -> 'route', columns ->> (mapping #>> '{route,field,column}'));
BEGIN
    RETURN (of_type IS NULL OR EXISTS (SELECT FROM outbox_contract
                                        WHERE contract_id = mapping -> 'topics' ->> topic AND aggregate_type = of_type))
       AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position)
                        WHERE e.event_id = columns ->> (mapping #>> '{id,column}'));
END $$;
