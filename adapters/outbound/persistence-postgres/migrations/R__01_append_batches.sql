-- Appends several events in one call, with the rules of `append`.
--
-- Entry point: `append_many`, which applications call directly or through a client library.
--
-- `build_event` (R__01_append.sql) validates each event and computes its row, from its route (`outbox_route`): the one
-- row with all the rules for a version of a contract, or event type. CS001 is our SQLSTATE for a rejected event.
-- `refuse` raises it, with the reason in DETAIL.
SET LOCAL search_path = countersign, pg_temp;

-- Stores the events of `append_many` and returns their ids. It uses one statement, because starting an INSERT costs
-- more than building an event. Each row is inserted before the next is built, so the first error is the one that single
-- appends would raise.
CREATE OR REPLACE FUNCTION insert_events(events json) RETURNS text[] LANGUAGE plpgsql
AS $$
DECLARE
    ids            text[];
    malformed      text;
    first_contract text;
    all_known      boolean;
    lock_ids       bigint[];
BEGIN
    -- Reject unknown members, which `json_to_recordset` would ignore. An element that is not an object gets one member
    -- with an empty name, so that it is reported too.
    SELECT string_agg(CASE WHEN is_object THEN name || ': no such argument'
                           ELSE 'event: must be a JSON object' END, E'\n')
      INTO malformed
      FROM (SELECT is_object, json_object_keys(CASE WHEN is_object THEN event ELSE '{"":0}' END) AS name
              FROM (SELECT event, json_typeof(event) = 'object' AS is_object
                      FROM json_array_elements(events) AS event) AS typed
           ) AS members
     WHERE name <> ALL ('{contract,aggregate_id,payload,schema_sha256,version,sequence,event_index,event_id,'
                        'occurred_at,correlation_id,causation_id,traceparent,tracestate,tenant_id}'::text[]);
    IF malformed IS NOT NULL THEN
        PERFORM countersign.refuse(malformed);
    END IF;

    -- The second pass is for an unknown contract, which a change that holds appends may have published meanwhile.
    FOR pass IN 1..2 LOOP
        -- Lock the aggregates (the entities that the events are about), so that their other writers wait until this
        -- transaction ends. The order is sorted, so that two batches cannot deadlock.
        SELECT array_agg(DISTINCT lock_id ORDER BY lock_id) FILTER (WHERE locks_aggregates), min(contract_id),
               count(contract_id) = count(*)
          INTO lock_ids, first_contract, all_known
          FROM (SELECT contract_id, locks_aggregates,
                       countersign.aggregate_lock_id(destination, aggregate_type, tenant_id, aggregate_id) AS lock_id
                  FROM json_to_recordset(events) AS (contract text, version integer, tenant_id text, aggregate_id text)
                  LEFT JOIN countersign.outbox_route
                         ON contract_id = contract AND payload_version = coalesce(version, 1)
               ) AS given;
        PERFORM countersign.lock_aggregates(lock_ids, current_setting('lock_timeout'));

        -- `nextval` holds a lock until the transaction ends, which makes a change to the routes wait (rule A6). It
        -- comes after the wait for the aggregates, and before the routes are read again. The position (an event's
        -- number in the outbox) that this draws stays unused.
        PERFORM nextval('countersign.outbox_position');
        EXIT WHEN all_known;
    END LOOP;

    WITH route AS MATERIALIZED (
        -- Most batches have one contract. `build_event` reads the routes of others, and those that it has to lock.
        SELECT contract_id, payload_version, known FROM countersign.outbox_route AS known
         WHERE current_setting('transaction_isolation') = 'read committed' AND contract_id = first_contract
    ), stored AS (
        -- Build and insert the events, in the array's order. `place` is the position, and `key` the ordering key. An
        -- event is `vouched` if the caller has validated its payload.
        INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane,
            payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate,
            envelope_sha256, envelope_bytes, wire_format, key_hash)
        SELECT (built).place, (built).sequence, (built).now, event_index, (built).lane, version, vouched, contract,
               (built).event_id, (built).key, (built).traceparent, (built).tracestate, (built).envelope_sha256,
               (built).envelope, (built).wire_format, (built).key_hash
          FROM (SELECT contract,
                       coalesce(event_index, 0) AS event_index,
                       coalesce(version, 1) AS version,
                       schema_sha256 IS NOT NULL AS vouched,
                       countersign.build_event(
                           contract, aggregate_id, payload, sequence, coalesce(event_index, 0),
                           coalesce(version, 1), event_id, occurred_at, correlation_id, causation_id, traceparent,
                           tracestate, tenant_id, schema_sha256,
                           -- Not a join, which the planner could reorder the events for.
                           (SELECT known FROM route
                             WHERE contract_id = contract AND payload_version = coalesce(version, 1))) AS built
                  FROM json_to_recordset(events) AS given (
                       contract text, aggregate_id text, payload text, sequence bigint, event_index integer,
                       version integer, event_id text, occurred_at timestamptz, correlation_id text, causation_id text,
                       traceparent text, tracestate text, tenant_id text, schema_sha256 text)
               ) AS event
        RETURNING position, event_id, lane, octet_length(envelope_bytes) AS bytes
    ), queued AS (
        -- Queue each in its lane, the relay's queue for one topic partition. There is none if another system publishes.
        -- The table is a ring of eight partitions (`part`), each of which takes 2^16 consecutive positions in turn.
        INSERT INTO countersign.outbox_waiting (part, lane, bytes, position)
        SELECT position >> 16 & 7, lane, bytes, position FROM stored WHERE lane IS NOT NULL
    )
    SELECT coalesce(array_agg(event_id ORDER BY position), '{}') INTO ids FROM stored;
    RETURN ids;
END $$;

-- Appends a JSON array of events in order, and returns their ids. An event's members are the arguments of `append`;
-- `payload` is an object, or a string of JSON text. Errors are those of `append`, and the message of CS001 has the
-- event's index, from 0. The batch is one subtransaction.
CREATE OR REPLACE FUNCTION append_many(events json) RETURNS text[] LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
    ids    text[] := '{}';
    event  json;
    detail text;
    advice text;
BEGIN
    IF json_typeof(events) IS DISTINCT FROM 'array' THEN
        PERFORM countersign.refuse('events: must be a JSON array of objects');
    END IF;

    BEGIN
        RETURN countersign.insert_events(events);
    EXCEPTION WHEN SQLSTATE 'CS001' THEN
        NULL; -- The error does not say which event it is about, so the batch is repeated one event at a time.
    END;

    BEGIN
        FOR event IN SELECT json_array_elements(events) LOOP
            ids := ids || countersign.insert_events(json_build_array(event));
        END LOOP;
    EXCEPTION WHEN SQLSTATE 'CS001' THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, advice = PG_EXCEPTION_HINT;
        -- The index is the number of events that succeeded. RAISE cannot omit an empty HINT, so there are two.
        IF advice <> '' THEN
            RAISE EXCEPTION 'the event at index % was rejected', cardinality(ids)
                USING ERRCODE = 'CS001', DETAIL = detail, HINT = advice;
        END IF;
        RAISE EXCEPTION 'the event at index % was rejected', cardinality(ids) USING ERRCODE = 'CS001', DETAIL = detail;
    END;
    RETURN ids;
END $$;
