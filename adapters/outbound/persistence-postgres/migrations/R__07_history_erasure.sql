-- Erases the events of an aggregate or a tenant, and the copies that consumers have stored. A `job` is a row of
-- `outbox_erasure`. It advances in bounded steps, one per transaction. In the state COUNTING it makes a preview, and is
-- then PREVIEWED. One operator makes it APPROVED, and another RUNNING. It goes through these phases, and is then DONE:
--
--   START    `start_erasure`        deletes scheduled events and the queued rows of adopted tables.
--   EVENTS   `erase_events`         replaces the events with markers.
--   OFFSETS  `list_erased_offsets`  lists where Kafka still has their records.
--   RECORDS  `erase_records`        deletes consumers' stored records.
--   SOURCES  `advance_erasure`      deletes the rows of adopted tables, and calls `finish_erasure`.
--
-- Most functions change a job in memory, and `step_erasure` saves it. Its columns are:
-- - The subject: `aggregate_id`, `aggregate_type` and `tenant_scope`, of which a null matches any. The id may be
--   personal data, so only `aggregate_sha256` outlives the job. That hash is null if the job erases a whole tenant.
-- - `next_position`: the cursor. COUNTING and EVENTS move it down, and OFFSETS moves it up.
-- - `preview` and `erased`: counts of `events`, `undelivered` ones among them, events kept by `legalHolds`,
--   `heldRecords` (stored records) and, in `erased`, `sourceRows`.
-- - `matches`: the preview's events by tenant and aggregate type.
-- - `awaited`: for each subscription of a log, the number of events that it loses.
-- - `offsets`: the number of its rows in `outbox_erased_offset`, which lists the topic records that it cannot delete.
-- - `waiting_for` and `remaining`: text for the operators about what delays it, and what it cannot erase.
--
-- Entry points, and their callers:
-- - `advance_erasure`: the relay's erasure job, and `countersign erasures follow`. Start there.
-- - `is_erased`, and the trigger `discard_erased_record`: consumers, which may still read an erased event from Kafka.
--
-- Terms:
-- - An aggregate is the entity that an event is about, such as one order. An event without a tenant has `system`.
-- - An envelope is the JSON document that holds an event's payload. Its header, which `head` returns, is the rest.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. Its revision changes whenever its relay worker must discard the events
--   that it has fetched.
-- - An undelivered event is READY, or has failed (EXHAUSTED or HOLD). It is queued, or parked in `outbox_parked`.
-- - A batch (a "window") is the events of one send. `outbox_window` has a row from when it was OPENED, and one from
--   when it was SETTLED with the broker's answer. `numbers` decodes their lists of positions and offsets.
-- - A log is a topic that is kept in PostgreSQL instead of Kafka. Its name is `@` and the destination's (`is_log`).
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key. One
--   that was moved has a negative offset, and its `original_` columns say where it was read.
-- - A marker (`outbox_erased_event`) stays in place of an erased event. A legal hold keeps an event from being erased.
-- - An adopted table is an application's own outbox table, whose rows become events by a `mapping` of its columns. They
--   are queued in `outbox_adopted_row` as WAITING, QUARANTINED, or BLOCKED behind a quarantined row of their key.
-- - Layout 1 is the tables of Countersign's prototype, whose events can be imported.
-- - `position >> 16 & 7` is the partition of `outbox_waiting`, the queue of pending events, that holds a position.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
-- - A rule number, such as L6, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Adds two objects of counts, member by member.
CREATE OR REPLACE FUNCTION add_counts(counts jsonb, more jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE
AS $$
    SELECT counts || coalesce(jsonb_object_agg(key, coalesce((counts ->> key)::bigint, 0) + value::bigint), '{}')
      FROM jsonb_each(more)
$$;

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
    tenant bytea := convert_to(format('"tenantId":"%s"', job.tenant_scope), 'UTF8');
BEGIN
    IF job.aggregate_sha256 IS NOT NULL THEN
        positions := ARRAY(SELECT p FROM unnest(aggregate_positions(job.aggregate_id)) AS p
                            WHERE p < job.next_position ORDER BY p DESC LIMIT 1000);
    ELSE
        -- There is no index by tenant, so search the text of the next 50,000 events. An envelope's header is
        -- shorter than 2,000 bytes.
        positions := ARRAY(SELECT position
                             FROM (SELECT position, envelope_bytes FROM outbox_event WHERE position < job.next_position
                                    ORDER BY position DESC LIMIT 50000) AS page
                            WHERE position(tenant IN substring(envelope_bytes FOR 2000)) > 0
                            ORDER BY position DESC LIMIT 1000);
        IF cardinality(positions) < 1000 THEN
            SELECT position INTO next FROM outbox_event WHERE position < job.next_position
             ORDER BY position DESC OFFSET 49999 LIMIT 1;
        END IF;
    END IF;

    -- Continue after a full page, or else after the searched events. Then check the candidates' headers exactly.
    next := coalesce(positions[1000], next);
    positions := ARRAY(SELECT e.position
                         FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
                        WHERE e.position = ANY (positions) AND erasure_covers(job, header));
END $$;

-- Returns whether a consumer's record is a copy of an erased event, by its id or else by its offset. The id alone is
-- not enough: another producer may use the same one, and an application may append it again. A dead letter counts as a
-- record of the subscription's topic.
CREATE OR REPLACE FUNCTION is_erased_record(h inbox_hold) RETURNS boolean LANGUAGE plpgsql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    RETURN EXISTS (
        -- By id: the event has a marker, and has not been appended again.
        SELECT FROM outbox_erased_event m JOIN outbox_destination d USING (destination)
         WHERE m.event_id = h.event_id COLLATE "C"
           AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.event_id = m.event_id)
           -- An envelope must have the erased aggregate. Any other record must come from the event's topic.
           AND coalesce(
               sha256(convert_to(record_header(h.record_value) #>> '{aggregate,id}', 'UTF8')) = m.aggregate_sha256,
               d.topic = h.topic
               OR EXISTS (SELECT FROM inbox_subscription s WHERE (s.consumer_id, s.topic) = (h.consumer_id, d.topic)))
    ) OR EXISTS (
        -- By offset, in the same lifetime of the topic. An envelope must have the same id too.
        SELECT FROM outbox_erased_offset o JOIN inbox_subscription s USING (topic, topic_id)
         WHERE (o.record_offset, o.partition, o.topic) = (h.record_offset, h.partition, h.topic)
           AND s.consumer_id = h.consumer_id
           AND (o.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL))
    -- A record that was transferred, as by a topic move, is listed under the offset at which it was read.
    OR h.record_offset < 0 AND EXISTS (
        SELECT FROM outbox_erased_offset o
         WHERE o.record_offset = h.original_offset AND o.partition = h.original_partition
           AND o.topic = coalesce(h.original_topic, h.topic) COLLATE "C" AND o.topic_id = h.original_topic_id
           AND (o.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL));
END $$;

-- Returns `is_erased_record` for a record that is not stored, but about to be dead-lettered or replayed. `at` is its
-- offset, and `value` needs only the envelope's header.
CREATE OR REPLACE FUNCTION is_erased(consumer text, topic_name text, part integer, at bigint, event text, value bytea)
    RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    h inbox_hold;
BEGIN
    SELECT consumer, topic_name, part, at, event, value
      INTO h.consumer_id, h.topic, h.partition, h.record_offset, h.event_id, h.record_value;
    RETURN is_erased_record(h);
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
    IF json_typeof(document) = 'object' THEN
        IF ARRAY(SELECT json_object_keys(document) ORDER BY 1) = '{payload,schema}'
           AND (json_typeof(document -> 'schema') = 'null'
                OR json_typeof(document #> '{schema,type}') = 'string'
                   AND json_typeof(document #> '{schema,optional}') = 'boolean') THEN
            document := document -> 'payload';
        END IF;
    END IF;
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
    SELECT h.* FROM inbox_hold h
      LEFT JOIN outbox_event e ON e.event_id = h.event_id COLLATE "C"
     CROSS JOIN LATERAL (SELECT coalesce(record_header(h.record_value), head(e.envelope_bytes)::json)
                         OFFSET 0) AS parsed (header)
     WHERE NOT EXISTS (SELECT FROM outbox_legal_hold kept WHERE kept.position = e.position)
       AND CASE WHEN header IS NOT NULL THEN erasure_covers(job, header)
                -- Without a header, it is a copy of an event that has been erased already...
                ELSE job.state = 'RUNNING' AND is_erased_record(h)
                  -- ...or has the job's tenant, aggregate type and id. The type is that of its contract, or
                  -- `external`. The id can be its decoded key, its key, its event id if it has no key, or the hash of
                  -- one of the last two.
                  OR coalesce(h.tenant_scope = job.tenant_scope, true)
                     AND coalesce(job.aggregate_type = coalesce((SELECT min(aggregate_type) FROM outbox_contract
                                                                  WHERE contract_id = h.contract_id COLLATE "C"),
                                                                'external'), true)
                     AND (job.aggregate_sha256 IS NULL
                          OR has_decoded_key(h.record_value, job.aggregate_id)
                          OR EXISTS (
                              SELECT FROM coalesce(record_key_text(h.record_key), convert_to(h.event_id, 'UTF8')) AS key
                               WHERE convert_to(job.aggregate_id, 'UTF8') IN (h.record_key, key)
                                  OR job.aggregate_id = encode(sha256(key), 'hex'))) END
$$;

-- Deletes a stored record as an operator's skip does: its event counts as applied, so that no replay applies it.
CREATE OR REPLACE FUNCTION discard_record(h inbox_hold) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_hold
     WHERE (consumer_id, effect_generation, topic, partition, record_offset)
         = (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset);
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT h.consumer_id, h.effect_generation, h.tenant_scope, h.event_id, h.envelope_sha256, h.twin_hash
     WHERE h.event_id IS NOT NULL
        ON CONFLICT DO NOTHING;
$$;

-- Discards a newly stored record if it is a copy of an erased event, which a lagging or replaying consumer can still
-- read from the topic. The trigger deletes the row instead of suppressing the insert, because a consumer takes an
-- insert that stores nothing for a sign that its storage limit is reached.
CREATE OR REPLACE FUNCTION discard_erased_record() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF is_erased_record(new) THEN
        PERFORM discard_record(new);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER discard_erased_record AFTER INSERT ON inbox_hold
    FOR EACH ROW EXECUTE FUNCTION discard_erased_record();

-- Returns the hash of the key that a job's rows have in adopted tables; null if it has none there, because such rows
-- have no tenant. If a key is not a valid id, `append_row` names the aggregate `sha256:` and this hash.
CREATE OR REPLACE FUNCTION erasure_row_key(job outbox_erasure) RETURNS bytea LANGUAGE sql IMMUTABLE
AS $$
    SELECT CASE WHEN job.tenant_scope <> 'system' THEN NULL
                WHEN job.aggregate_id ~ '^sha256:[0-9a-f]{64}$' THEN decode(substr(job.aggregate_id, 8), 'hex')
                ELSE job.aggregate_sha256 END
$$;

-- Returns whether a row of an adopted table may be erased: it has the aggregate type `of_type`, unless that is
-- null, and its event has no legal hold. The mapping routes the row to a topic, whose contract (event type) has
-- the aggregate type.
CREATE OR REPLACE FUNCTION is_erasable_row(of_type text, mapping jsonb, columns jsonb) RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    route   text := columns ->> (mapping #>> '{route,field,column}');
    pattern text := mapping #>> '{route,pattern}';
    topic   text := CASE WHEN route ~ ('^(?:' || pattern || ')$')
                         THEN regexp_replace(route, pattern, mapping #>> '{route,replacement}') ELSE route END;
BEGIN
    RETURN (of_type IS NULL OR EXISTS (SELECT FROM outbox_contract
                                        WHERE contract_id = mapping -> 'topics' ->> topic AND aggregate_type = of_type))
       AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position)
                        WHERE e.event_id = columns ->> (mapping #>> '{id,column}'));
END $$;

-- Finds those of the `candidates` whose erasure takes them from a log's subscription that has not received them. It
-- adds their numbers to `awaited`, by subscription, and returns their `positions`.
CREATE OR REPLACE FUNCTION count_awaited(INOUT awaited jsonb, candidates bigint[], OUT positions bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    WITH lost AS MATERIALIZED (
        SELECT * FROM awaited_events(candidates) AS a
         WHERE NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = a.event_position)
    )
    SELECT add_counts(awaited, (SELECT jsonb_object_agg(consumer, count)
                                  FROM (SELECT consumer, count(*) FROM lost GROUP BY consumer) AS counts)),
           ARRAY(SELECT DISTINCT event_position FROM lost)
      INTO awaited, positions;
END $$;

-- Takes one step of the preview. It counts a page of the job's events and, after the last page, its scheduled events
-- and stored records.
CREATE OR REPLACE FUNCTION count_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page record;
    lost record;
BEGIN
    -- The first page starts at the largest bigint.
    job.next_position := coalesce(job.next_position, 9223372036854775807);
    page := erasure_page(job);
    lost := count_awaited(job.awaited, page.positions);
    job.awaited := lost.awaited;

    WITH event AS MATERIALIZED (
        SELECT concat_ws(' ', coalesce(s.head::json ->> 'tenantId', 'system'),
                         s.head::json #>> '{aggregate,type}') AS name,
               s.state IN ('READY', 'EXHAUSTED', 'HOLD') OR s.position = ANY (lost.positions) AS undelivered,
               EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS kept
          FROM outbox_status s WHERE s.position = ANY (page.positions)
         UNION ALL
        -- Scheduled events are undelivered, and have no legal hold.
        SELECT tenant_scope || ' ' || aggregate_type, true, false FROM erasure_schedules(job) WHERE page.next IS NULL
    )
    SELECT add_counts(job.preview, jsonb_build_object(
               'events', count(*) FILTER (WHERE NOT kept), 'legalHolds', count(*) FILTER (WHERE kept),
               'undelivered', count(*) FILTER (WHERE NOT kept AND undelivered))),
           add_counts(job.matches, (SELECT jsonb_object_agg(name, count)
                                      FROM (SELECT name, count(*) FROM event GROUP BY name) AS groups))
      INTO job.preview, job.matches FROM event;

    job.next_position := page.next;
    IF page.next IS NULL THEN
        job.preview := job.preview || jsonb_build_object('heldRecords', (SELECT count(*) FROM erasure_records(job)));
        job.state := 'PREVIEWED';

        -- The erasure counts again when it deletes.
        job.remaining := awaited_notes(job.awaited);
        job.awaited := '{}';
    END IF;
END $$;

-- Returns what a running job must wait for, or null. Nothing is deleted unless the audit log shows both operators.
CREATE OR REPLACE FUNCTION erasure_obstacle(job outbox_erasure) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF (SELECT count(DISTINCT act) FROM outbox_audit
         WHERE subject = job.erasure_id
           AND (act, operator) IN (('approve_erasure', job.approved_by), ('apply_erasure', job.applied_by))) < 2 THEN
        RETURN 'an approval: the audit log does not show that two operators approved and applied it';
    END IF;

    -- These procedures compare or copy events, and would report an erased one as lost or bring it back.
    IF EXISTS (SELECT FROM cutover WHERE state IN ('RUNNING', 'ABORTING'))
       OR EXISTS (SELECT FROM outbox_adoption WHERE state = 'HOLDING')
       OR EXISTS (SELECT FROM layout1_import WHERE phase NOT IN ('SKIPPED', 'DONE')) THEN
        RETURN 'a cutover, an adoption or an import to finish';
    END IF;
    RETURN NULL;
END $$;

-- The phase START. Deletes what has yet to enter the outbox: scheduled events, and queued rows of adopted tables. Only
-- then does it read the last position, so that an event which enters the outbox meanwhile is erased there.
CREATE OR REPLACE FUNCTION start_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    deleted bigint;
BEGIN
    -- Scheduled events go first, 5,000 in each step.
    IF EXISTS (SELECT FROM erasure_schedules(job)) THEN
        DELETE FROM outbox_scheduled
         WHERE event_id = ANY (ARRAY(SELECT event_id FROM erasure_schedules(job) LIMIT 5000));
        GET DIAGNOSTICS deleted = ROW_COUNT;
        job.erased := add_counts(job.erased, jsonb_build_object('events', deleted, 'undelivered', deleted));
        RETURN;
    END IF;

    PERFORM lock_adopted_rows();
    DELETE FROM outbox_adopted_row q USING outbox_adoption a
     WHERE q.adoption = a.name AND q.key_hash = erasure_row_key(job)
       AND is_erasable_row(job.aggregate_type, a.mapping, q.columns);
    GET DIAGNOSTICS deleted = ROW_COUNT;
    job.erased := job.erased || jsonb_build_object('sourceRows', deleted);

    -- Rows of another aggregate type may have been blocked by one that is gone.
    UPDATE outbox_adopted_row q SET state = 'WAITING' FROM outbox_adoption a
     WHERE deleted > 0 AND q.adoption = a.name AND q.key_hash = erasure_row_key(job) AND q.state = 'BLOCKED'
       AND NOT EXISTS (SELECT FROM outbox_adopted_row o
                        WHERE (o.adoption, o.key_hash, o.state) = (q.adoption, q.key_hash, 'QUARANTINED'));

    job.next_position := last_issued('outbox_position') + 1;
    job.phase := 'EVENTS';
END $$;

-- The phase EVENTS. Replaces one page of a job's events with markers. The newest go first, so that no pending event is
-- sent because an earlier one of its aggregate has gone. It stops at an event in flight, whose offset is not known yet.
CREATE OR REPLACE FUNCTION erase_events(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page      record := erasure_page(job);
    in_flight bigint;
    gone      bigint[];
    keys      text[];
    pending   bigint;
    lost      record;
BEGIN
    IF page.positions <> '{}' THEN
        -- While the lanes are locked, no relay opens a batch.
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        SELECT max(position) INTO in_flight FROM outbox_status s
         WHERE position = ANY (page.positions) AND in_flight_until IS NOT NULL
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position);

        -- The page ends above the newest event in flight.
        lost := count_awaited(job.awaited,
                              ARRAY(SELECT one FROM unnest(page.positions) AS one WHERE one > coalesce(in_flight, 0)));
        job.awaited := lost.awaited;

        -- Write a marker for each event that has no legal hold, and count them.
        WITH event AS MATERIALIZED (
            SELECT s.*, s.head::json AS header,
                   EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS kept
              FROM outbox_status s WHERE s.position = ANY (page.positions) AND s.position > coalesce(in_flight, 0)
        ), marked AS (
            INSERT INTO outbox_erased_event (position, erasure_id, event_id, aggregate_sha256, aggregate_type,
                                             tenant_scope, destination, contract_id, payload_version, state, created_at)
            SELECT position, job.erasure_id, event_id, sha256(convert_to(header #>> '{aggregate,id}', 'UTF8')),
                   header #>> '{aggregate,type}', coalesce(header ->> 'tenantId', 'system'),
                   header ->> 'logicalDestination', contract_id, payload_version, state, created_at
              FROM event WHERE NOT kept
        ), published AS (
            -- Another system published these, or may still do so, at offsets that the outbox does not know.
            INSERT INTO outbox_erased_offset (erasure_id, number, topic, event_id)
            SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY event.position), d.topic, event.event_id
              FROM event JOIN outbox_event e USING (position)
              JOIN outbox_destination d ON d.destination = header ->> 'logicalDestination'
             WHERE NOT kept AND (e.lane IS NULL OR event.state LIKE 'LEGACY%')
            RETURNING 1
        )
        SELECT array_agg(position) FILTER (WHERE NOT kept), job.offsets + (SELECT count(*) FROM published),
               add_counts(job.erased, jsonb_build_object(
                   'events', count(*) FILTER (WHERE NOT kept), 'legalHolds', count(*) FILTER (WHERE kept),
                   'undelivered', count(*) FILTER (
                       WHERE NOT kept
                         AND (state IN ('READY', 'EXHAUSTED', 'HOLD') OR position = ANY (lost.positions)))))
          INTO gone, job.offsets, job.erased FROM event;

        -- Delete the marked events, and every row that refers to them.
        DELETE FROM outbox_waiting w USING outbox_event_lane e
         WHERE e.position = ANY (gone) AND (w.part, w.lane, w.position) = (e.position >> 16 & 7, e.lane, e.position);
        GET DIAGNOSTICS pending = ROW_COUNT;
        WITH unparked AS (DELETE FROM outbox_parked WHERE position = ANY (gone) RETURNING partition_key_text)
        SELECT array_agg(DISTINCT partition_key_text) INTO keys FROM unparked;
        DELETE FROM outbox_cdc_pending
         WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector)) AND position = ANY (gone);
        DELETE FROM outbox_delivery WHERE position = ANY (gone);
        DELETE FROM outbox_placement WHERE position = ANY (gone);

        -- A legal hold that is placed meanwhile fails this statement, and the step is repeated.
        DELETE FROM outbox_event WHERE position = ANY (gone);

        -- The new revision stops a worker from sending an event that it has already fetched (rule L6).
        UPDATE outbox_lane SET revision = revision + 1 WHERE pending > 0 OR keys IS NOT NULL;

        -- Queue the parked events that waited behind an erased one.
        PERFORM release_scope(key) FROM unnest(keys) AS key
         WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
    END IF;

    job.next_position := coalesce(in_flight + 1, page.next);
    IF in_flight IS NOT NULL THEN
        job.waiting_for := 'the relay to finish sending one of its events';
    ELSIF page.next IS NULL THEN
        job.phase := 'OFFSETS';
        -- The next phase ignores batches from before this time, which precedes all of the job's events.
        job.batches_to := (SELECT min(created_at) - interval '1 minute' FROM outbox_erased_event
                            WHERE erasure_id = job.erasure_id);
    END IF;
END $$;

-- The phase OFFSETS. Copies the offsets of a job's next events from their batch records, which retention will delete.
-- It works through pages of 1,000 markers for about a second. An event that was handed to Kafka with no definite result
-- is listed without an offset. A log keeps no copy, so its batches are left out.
CREATE OR REPLACE FUNCTION list_erased_offsets(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '1 second';
    page     bigint[];
    listed   bigint;
BEGIN
    WHILE clock_timestamp() < deadline LOOP
        page := ARRAY(SELECT m.position FROM outbox_erased_event m
                       WHERE m.erasure_id = job.erasure_id AND m.position >= coalesce(job.next_position, 0)
                       ORDER BY m.position LIMIT 1000);
        IF page = '{}' THEN
            job.phase := 'RECORDS';
            RETURN;
        END IF;

        WITH batch AS MATERIALIZED (
            -- The OPENED records of the batches whose range includes one of the events.
            SELECT o.*
              FROM (SELECT destination, array_agg(position) AS positions FROM outbox_erased_event
                     WHERE position = ANY (page) GROUP BY 1) AS m
              JOIN outbox_lane l USING (destination)
             CROSS JOIN batches_around(l.lane, 'OPENED', m.positions) AS id
             CROSS JOIN LATERAL (SELECT * FROM outbox_window o
                                  WHERE (o.window_id, o.phase) = (id, 'OPENED') OFFSET 0) AS o
             WHERE o.written_at > job.batches_to
               AND NOT EXISTS (SELECT FROM outbox_window s
                                WHERE s.window_id = id AND s.producer = 'postgresql' OFFSET 0)
        ), copy AS MATERIALIZED (
            -- One row for each event of a batch that Kafka may have. A tick is a value of the logical clock; a batch
            -- from before ticks existed uses its time in microseconds.
            SELECT o.lane, o.written_at,
                   coalesce(o.tick, (extract(epoch FROM o.written_at) * 1000000)::bigint) AS tick, sent.*
              FROM batch o CROSS JOIN LATERAL (
                SELECT position, nullif(max(record_offset), -1) AS record_offset FROM (
                    -- The acknowledged events, including those whose acknowledgement came late.
                    SELECT acknowledged.* FROM outbox_window s,
                           unnest(numbers(s.positions), numbers(s.offsets)) AS acknowledged (position, record_offset)
                     WHERE s.window_id = o.window_id AND s.phase <> 'OPENED'
                     UNION ALL
                    -- All of the batch's events, with -1 for "unknown", if it has no definite result.
                    SELECT unnest(numbers(o.positions)), -1
                     WHERE NOT EXISTS (SELECT FROM outbox_window s
                                        WHERE s.window_id = o.window_id AND s.phase = 'SETTLED'
                                          AND s.certainty IS DISTINCT FROM 'INDETERMINATE')) AS sends
                 WHERE position BETWEEN page[1] AND page[cardinality(page)] GROUP BY position) AS sent
        )
        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY c.written_at, c.position),
               coalesce(t.topic, d.topic), t.topic_id, l.partition, c.record_offset, m.event_id
          FROM copy c
         CROSS JOIN LATERAL (SELECT * FROM outbox_erased_event WHERE position = c.position OFFSET 0) AS m
          JOIN outbox_lane l ON l.lane = c.lane
          JOIN outbox_destination d ON d.destination = l.destination
          -- The topic that the destination had when the batch was opened.
          LEFT JOIN LATERAL (SELECT * FROM outbox_topic
                              WHERE destination = l.destination AND (incarnation = 1 OR first_seen_tick <= c.tick)
                              ORDER BY incarnation DESC LIMIT 1) AS t ON true
         WHERE m.erasure_id = job.erasure_id AND NOT is_log(coalesce(t.topic, d.topic));
        GET DIAGNOSTICS listed = ROW_COUNT;

        job.offsets := job.offsets + listed;
        job.next_position := page[cardinality(page)] + 1;
    END LOOP;
END $$;

-- The phase RECORDS. Deletes up to 5,000 of a job's stored records, and lists their offsets unless it has done so
-- already. The newest go first, so that no record is delivered because an earlier one of its key has gone.
CREATE OR REPLACE FUNCTION erase_records(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    h      inbox_hold;
    erased bigint := 0;
    listed bigint;
BEGIN
    FOR h IN SELECT * FROM erasure_records(job) ORDER BY came DESC LIMIT 5000 LOOP
        -- List the record under the topic and offset at which it was read.
        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + 1, coalesce(h.original_topic, h.topic),
               CASE WHEN h.record_offset < 0 THEN h.original_topic_id
                    ELSE (SELECT topic_id FROM inbox_subscription
                           WHERE (consumer_id, topic) = (h.consumer_id, h.topic)) END,
               place.partition, place.record_offset, h.event_id
          FROM (SELECT coalesce(h.original_partition, h.partition),
                       coalesce(h.original_offset, h.record_offset)) AS place (partition, record_offset)
         WHERE NOT is_log(coalesce(h.original_topic, h.topic))
           AND NOT EXISTS (SELECT FROM (SELECT erasure_id FROM outbox_erased_offset o
                                         WHERE (o.record_offset, o.partition, o.topic)
                                             = (place.record_offset, place.partition,
                                                coalesce(h.original_topic, h.topic))
                                        OFFSET 0) AS known WHERE erasure_id = job.erasure_id);
        GET DIAGNOSTICS listed = ROW_COUNT;

        job.offsets := job.offsets + listed;
        PERFORM discard_record(h);
        erased := erased + 1;
    END LOOP;

    job.erased := add_counts(job.erased, jsonb_build_object('heldRecords', erased));
    IF erased < 5000 THEN
        job.phase := 'SOURCES';
    END IF;
END $$;

-- Takes one step of a job's preview, or of any phase before SOURCES, and saves its progress.
CREATE OR REPLACE FUNCTION step_erasure(id text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    job outbox_erasure;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure
     WHERE erasure_id = id AND state IN ('COUNTING', 'RUNNING') FOR NO KEY UPDATE;
    job.waiting_for := CASE WHEN job.state = 'RUNNING' THEN erasure_obstacle(job) END;

    IF job.state = 'COUNTING' THEN
        job := count_erasure(job);
    ELSIF job.waiting_for IS NOT NULL THEN
        -- The job waits.
        NULL;
    ELSIF job.phase = 'START' THEN
        job := start_erasure(job);
    ELSIF job.phase = 'EVENTS' THEN
        job := erase_events(job);
    ELSIF job.phase = 'OFFSETS' THEN
        job := list_erased_offsets(job);
    ELSIF job.phase = 'RECORDS' THEN
        job := erase_records(job);
    END IF;

    UPDATE outbox_erasure
       SET (state, phase, next_position, batches_to, waiting_for, advanced_at, matches, preview, erased, offsets,
            awaited, remaining)
         = (job.state, job.phase, job.next_position, job.batches_to, job.waiting_for, clock_timestamp(), job.matches,
            job.preview, job.erased, job.offsets, job.awaited, job.remaining)
     WHERE erasure_id = id;
END $$;

-- The end of the phase SOURCES. Removes the payloads of a job's events from the tables of layout 1, and completes the
-- job with an audit row. The caller has deleted `source_rows` rows from adopted tables, and names the tables that it
-- could not clear in `notes`.
CREATE OR REPLACE FUNCTION finish_erasure(id text, source_rows bigint, notes text[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '2s'
AS $$
DECLARE
    job       outbox_erasure;
    old       regclass;
    event_ids text[];
    consumers text;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure
     WHERE erasure_id = id AND (state, phase) = ('RUNNING', 'SOURCES') FOR NO KEY UPDATE;
    -- An import of layout 1 leaves the old table behind, with a copy of each envelope.
    FOR old IN SELECT to_regclass(format('%I.outbox_event', source)) FROM layout1_import WHERE phase = 'DONE' LOOP
        CONTINUE WHEN old IS NULL;
        BEGIN
            EXECUTE format($query$
                SELECT array_agg(o.event_id) FROM %s o
                 WHERE coalesce(o.aggregate_id = $1, true) AND coalesce(o.aggregate_type = $2, true)
                   AND coalesce(o.tenant_scope = $3, true) AND o.envelope_bytes <> 'erased'
                   AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position)
                                    WHERE e.event_id = o.event_id COLLATE "C")
            $query$, old) INTO event_ids USING job.aggregate_id, job.aggregate_type, job.tenant_scope;

            CONTINUE WHEN event_ids IS NULL;
            -- Other tables of layout 1 refer to these rows, so they stay without their envelopes.
            EXECUTE format('ALTER TABLE %s DISABLE TRIGGER outbox_event_insert_only', old);
            EXECUTE format('UPDATE %s SET envelope_bytes = ''erased'' WHERE event_id = ANY ($1)', old) USING event_ids;
            EXECUTE format('ALTER TABLE %s ENABLE TRIGGER outbox_event_insert_only', old);
            source_rows := source_rows + cardinality(event_ids);
        EXCEPTION WHEN syntax_error_or_access_rule_violation OR integrity_constraint_violation OR query_canceled THEN
            notes := notes || format('The imported table %s could not be changed (SQLSTATE %s). '
                                     'Drop it once no program writes to it.',
                                     old, SQLSTATE);
        END;
    END LOOP;

    -- Tell the operators what remains.
    IF (job.erased ->> 'legalHolds')::bigint > 0 THEN
        notes := notes
            || format('Events under a legal hold were kept: %s. Remove their holds and request another erasure.',
                      job.erased ->> 'legalHolds');
    END IF;

    notes := notes || awaited_notes(job.awaited);
    IF job.offsets > 0 THEN
        notes := notes || format('Kafka keeps the records that were sent, until their topics'' retention deletes them: '
                                 '%s.', job.offsets);
    END IF;

    SELECT string_agg(DISTINCT d.consumer_id, ', ') INTO consumers
      FROM inbox_dead_letter d JOIN outbox_erased_event m USING (position) WHERE m.erasure_id = id;
    IF consumers IS NOT NULL THEN
        notes := notes || format('The dead-letter topics of these subscriptions have copies at unrecorded offsets: %s.',
                                 consumers);
    END IF;
    IF EXISTS (SELECT FROM command_session WHERE session <> 'operators')
       OR EXISTS (SELECT FROM interaction_operation) THEN
        notes := notes || 'Command sessions and NATS operations keep their own inputs and results. '
                          'They name no aggregate or tenant, so they were not changed.'::text;
    END IF;

    IF EXISTS (SELECT FROM outbox_bulk WHERE filter::json ->> 'aggregate' = job.aggregate_id) THEN
        notes := notes || 'A bulk action selected this aggregate by its id. '
                          'That action and its audit rows keep the id, but no payload.'::text;
    END IF;

    -- Complete the job, and forget the aggregate's id.
    UPDATE outbox_erasure
       SET state = 'DONE', aggregate_id = NULL, finished_at = clock_timestamp(), remaining = notes,
           erased = add_counts(erased, jsonb_build_object('sourceRows', source_rows))
     WHERE erasure_id = id RETURNING * INTO job;

    -- The timeout was for the old tables. The audit row must wait for its turn.
    PERFORM set_config('lock_timeout', '0', true);
    INSERT INTO outbox_audit (operator, permission, reference, command_id, act, subject, details)
    VALUES (job.applied_by, 'outbox:disposition:destructive', job.reference, id, 'finish_erasure', id,
            jsonb_strip_nulls(job.erased || jsonb_build_object(
                'aggregateSha256', encode(job.aggregate_sha256, 'hex'), 'aggregateType', job.aggregate_type,
                'tenant', job.tenant_scope, 'requestedBy', job.requested_by, 'approvedBy', job.approved_by,
                'offsets', job.offsets, 'remaining', job.remaining)));
END $$;

-- Takes one step of the job `id` or, if that is null, of the one that has waited longest. Returns whether another step
-- is due at once. Adopted tables belong to applications and can run any code in triggers, so this function is not
-- SECURITY DEFINER, and deletes their rows with the caller's privileges.
CREATE OR REPLACE FUNCTION advance_erasure(id text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job     outbox_erasure;
    adopted outbox_adoption;
    view    jsonb;
    matches text;
    deleted bigint;
    total   bigint := 0;
    notes   text[] := '{}';
BEGIN
    SELECT * INTO job FROM outbox_erasure WHERE state IN ('COUNTING', 'RUNNING') AND coalesce(erasure_id = id, true)
     ORDER BY advanced_at LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF job.phase <> 'SOURCES' THEN
        PERFORM step_erasure(job.erasure_id);
        RETURN EXISTS (SELECT FROM outbox_erasure
                        WHERE state IN ('COUNTING', 'RUNNING') AND waiting_for IS NULL
                          AND coalesce(erasure_id = id, true));
    END IF;

    -- The phase SOURCES. A table that cannot be changed becomes a note for the operators.
    FOR adopted IN SELECT * FROM outbox_adoption WHERE erasure_row_key(job) IS NOT NULL ORDER BY name LOOP
        BEGIN
            -- Match the key as text, or by its hash if the job has only that. If the mapping reads the table through a
            -- view, the rows are found there and deleted from the table.
            view := adopted.mapping -> 'view';
            matches := format('%s AND is_erasable_row($3, $4, row_columns(r.*))', format(
                CASE WHEN erasure_row_key(job) = job.aggregate_sha256 THEN 'r.%I::text = $1'
                     ELSE 'sha256(convert_to(r.%I::text, ''UTF8'')) = $2' END, adopted.mapping #>> '{key,column}'));
            EXECUTE CASE WHEN view IS NULL THEN format('DELETE FROM %s r WHERE %s', adopted.name::regclass, matches)
                         ELSE format('DELETE FROM %s WHERE %I = ANY (ARRAY(SELECT r.%I FROM %s r WHERE %s))',
                                     adopted.name::regclass, view ->> 'tableColumn', view ->> 'rowColumn',
                                     (view ->> 'name')::regclass, matches) END
              USING job.aggregate_id, erasure_row_key(job), job.aggregate_type, adopted.mapping;
            GET DIAGNOSTICS deleted = ROW_COUNT;
            total := total + deleted;
        EXCEPTION
            -- These errors are temporary, so the step is repeated.
            WHEN transaction_rollback OR lock_not_available THEN
                RAISE;
            -- The server's own message may quote a value.
            WHEN OTHERS OR query_canceled THEN
                notes := notes || format('Rows of the adopted table %s could not be deleted (SQLSTATE %s). '
                                         'Delete those with this aggregate''s id in %I.',
                                         adopted.name, SQLSTATE, adopted.mapping #>> '{key,column}');
        END;
    END LOOP;

    PERFORM finish_erasure(job.erasure_id, total, notes);
    RETURN true;
END $$;
