-- Deletes an erasure's data, in the phases START, EVENTS, OFFSETS, RECORDS and SOURCES.
--
-- Entry points, and their callers (both in R__07_history_erasure_job.sql):
-- - `start_erasure`, `erase_events`, `list_erased_offsets` and `erase_records`: `step_erasure`, which saves the `job`
--   that they return. Each call does a bounded amount of work.
-- - `erase_imported_envelopes`: `finish_erasure`.
--
-- Terms:
-- - A `job` is a row of `outbox_erasure`, which erases the events of an aggregate (such as one order) or a tenant.
--   `next_position` is its cursor, `erased` has its counts, and `offsets` is its number of rows in
--   `outbox_erased_offset`, which lists the topic records that it cannot delete.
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

-- Deletes events that have their markers, and every row that refers to them. The caller has locked the lanes.
CREATE OR REPLACE FUNCTION delete_erased_events(events bigint[]) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    were_queued boolean;
    parked_keys text[];
BEGIN
    DELETE FROM outbox_waiting queued USING outbox_event_lane event
     WHERE event.position = ANY (events)
       AND (queued.part, queued.lane, queued.position) = (event.position >> 16 & 7, event.lane, event.position);
    were_queued := FOUND;
    WITH unparked AS (DELETE FROM outbox_parked WHERE position = ANY (events) RETURNING partition_key_text)
    SELECT array_agg(DISTINCT partition_key_text) INTO parked_keys FROM unparked;
    DELETE FROM outbox_cdc_pending
     WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector)) AND position = ANY (events);
    DELETE FROM outbox_delivery WHERE position = ANY (events);
    DELETE FROM outbox_placement WHERE position = ANY (events);

    -- A legal hold that is placed meanwhile fails this statement, and the step is repeated.
    DELETE FROM outbox_event WHERE position = ANY (events);

    -- The new revision stops a worker from sending an event that it has already fetched (rule L6).
    UPDATE outbox_lane SET revision = revision + 1 WHERE were_queued OR parked_keys IS NOT NULL;

    -- Queue the parked events that waited behind an erased one.
    PERFORM release_scope(key) FROM unnest(parked_keys) AS key
     WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
END $$;

-- The phase EVENTS. Replaces one page of a job's events with markers. The newest go first, so that no pending event is
-- sent because an earlier one of its aggregate has gone. It stops at an event in flight, whose offset is not known yet.
CREATE OR REPLACE FUNCTION erase_events(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page          record := erasure_page(job);
    in_flight     bigint;
    lost          record;
    marked_events bigint[];
    undelivered   text[] := CASE WHEN NOT job.discards_undelivered THEN undelivered_events(page.positions) END;
BEGIN
    IF undelivered <> '{}' THEN
        job.waiting_for := 'these events to be delivered or skipped: ' || short_list(undelivered);
        RETURN;
    END IF;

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
        job.request_timeout := greatest(job.request_timeout, longest_request(delivering_subscriptions(lost.positions)));

        -- Write a marker for each event that has no legal hold, and count them.
        WITH event AS MATERIALIZED (
            SELECT s.*, s.head::json AS header,
                   EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS has_legal_hold
              FROM outbox_status s WHERE s.position = ANY (page.positions) AND s.position > coalesce(in_flight, 0)
        ), marked AS (
            INSERT INTO outbox_erased_event (position, erasure_id, event_id, aggregate_sha256, aggregate_type,
                                             tenant_scope, destination, contract_id, payload_version, state, created_at)
            SELECT position, job.erasure_id, event_id, sha256(convert_to(header #>> '{aggregate,id}', 'UTF8')),
                   header #>> '{aggregate,type}', coalesce(header ->> 'tenantId', 'system'),
                   header ->> 'logicalDestination', contract_id, payload_version, state, created_at
              FROM event WHERE NOT has_legal_hold
        ), published_elsewhere AS (
            -- Another system published these, or may still do so, at offsets that the outbox does not know.
            INSERT INTO outbox_erased_offset (erasure_id, number, topic, event_id)
            SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY event.position), d.topic, event.event_id
              FROM event JOIN outbox_event e USING (position)
              JOIN outbox_destination d ON d.destination = header ->> 'logicalDestination'
             WHERE NOT has_legal_hold AND (e.lane IS NULL OR event.state LIKE 'LEGACY%')
            RETURNING 1
        )
        SELECT array_agg(position) FILTER (WHERE NOT has_legal_hold),
               job.offsets + (SELECT count(*) FROM published_elsewhere),
               add_counts(job.erased, jsonb_build_object(
                   'events', count(*) FILTER (WHERE NOT has_legal_hold),
                   'legalHolds', count(*) FILTER (WHERE has_legal_hold),
                   'undelivered', count(*) FILTER (
                       WHERE NOT has_legal_hold
                         AND (state IN ('READY', 'EXHAUSTED', 'HOLD') OR position = ANY (lost.positions)))))
          INTO marked_events, job.offsets, job.erased FROM event;

        PERFORM delete_erased_events(marked_events);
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

        WITH by_destination AS (
            SELECT destination, array_agg(position) AS positions FROM outbox_erased_event
             WHERE position = ANY (page) GROUP BY destination
        ), batch AS MATERIALIZED (
            -- The OPENED records of the batches whose range includes one of the events.
            SELECT opened.* FROM by_destination JOIN outbox_lane USING (destination)
             CROSS JOIN batches_around(outbox_lane.lane, 'OPENED', by_destination.positions) AS id
             CROSS JOIN LATERAL (SELECT * FROM outbox_window
                                  WHERE (window_id, phase) = (id, 'OPENED') OFFSET 0) AS opened
             WHERE opened.written_at > job.batches_to
               AND NOT EXISTS (SELECT FROM outbox_window WHERE window_id = id AND producer = 'postgresql' OFFSET 0)
        ), copy AS MATERIALIZED (
            -- One row for each event of a batch that Kafka may have. A tick is a value of the logical clock; a batch
            -- from before ticks existed uses its time in microseconds.
            SELECT batch.lane, batch.written_at,
                   coalesce(batch.tick, (extract(epoch FROM batch.written_at) * 1000000)::bigint) AS tick, sent.*
              FROM batch CROSS JOIN LATERAL (
                SELECT position, nullif(max(record_offset), -1) AS record_offset FROM (
                    -- The acknowledged events, including those whose acknowledgement came late.
                    SELECT acknowledged.* FROM outbox_window result,
                           unnest(numbers(result.positions), numbers(result.offsets))
                               AS acknowledged (position, record_offset)
                     WHERE result.window_id = batch.window_id AND result.phase <> 'OPENED'
                     UNION ALL
                    -- All of the batch's events, with -1 for "unknown", if it has no definite result.
                    SELECT unnest(numbers(batch.positions)), -1
                     WHERE NOT EXISTS (SELECT FROM outbox_window
                                        WHERE window_id = batch.window_id AND phase = 'SETTLED'
                                          AND certainty IS DISTINCT FROM 'INDETERMINATE')) AS sends
                 WHERE position BETWEEN page[1] AND page[cardinality(page)] GROUP BY position) AS sent
        )
        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY copy.written_at, copy.position),
               coalesce(topic_then.topic, bound_now.topic), topic_then.topic_id, outbox_lane.partition,
               copy.record_offset, marker.event_id
          FROM copy
         CROSS JOIN LATERAL (SELECT * FROM outbox_erased_event WHERE position = copy.position OFFSET 0) AS marker
          JOIN outbox_lane ON outbox_lane.lane = copy.lane
          JOIN outbox_destination bound_now ON bound_now.destination = outbox_lane.destination
          LEFT JOIN LATERAL (SELECT * FROM outbox_topic
                              WHERE destination = outbox_lane.destination
                                AND (incarnation = 1 OR first_seen_tick <= copy.tick)
                              ORDER BY incarnation DESC LIMIT 1) AS topic_then ON true
         WHERE marker.erasure_id = job.erasure_id AND NOT is_log(coalesce(topic_then.topic, bound_now.topic));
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
    stored           inbox_hold;
    -- Where the record was read.
    source_topic     text;
    source_partition integer;
    source_offset    bigint;
    erased           bigint := 0;
    listed           bigint;
BEGIN
    FOR stored IN SELECT * FROM erasure_records(job) ORDER BY came DESC LIMIT 5000 LOOP
        source_topic := coalesce(stored.original_topic, stored.topic);
        source_partition := coalesce(stored.original_partition, stored.partition);
        source_offset := coalesce(stored.original_offset, stored.record_offset);

        INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
        SELECT job.erasure_id, job.offsets + 1, source_topic,
               CASE WHEN stored.record_offset < 0 THEN stored.original_topic_id
                    ELSE (SELECT topic_id FROM inbox_subscription
                           WHERE (consumer_id, topic) = (stored.consumer_id, stored.topic)) END,
               source_partition, source_offset, stored.event_id
         WHERE NOT is_log(source_topic)
           AND NOT EXISTS (SELECT FROM (SELECT erasure_id FROM outbox_erased_offset
                                         WHERE (record_offset, partition, topic)
                                             = (source_offset, source_partition, source_topic)
                                        OFFSET 0) AS known WHERE erasure_id = job.erasure_id);
        GET DIAGNOSTICS listed = ROW_COUNT;

        job.offsets := job.offsets + listed;
        IF may_be_in_flight(stored) THEN
            job.request_timeout := greatest(job.request_timeout, longest_request(ARRAY[stored.consumer_id]));
        END IF;
        PERFORM discard_record(stored);
        erased := erased + 1;
    END LOOP;

    job.erased := add_counts(job.erased, jsonb_build_object('heldRecords', erased));
    IF erased = 5000 THEN
        RETURN;
    END IF;

    -- From now on no inbox lets an erased event through. A replay may have any of them in flight.
    job.request_timeout := greatest(job.request_timeout, longest_request(ARRAY(
        SELECT consumer_id FROM inbox_replay WHERE state = 'RUNNING'))) + interval '1 second';
    job.settles_at := clock_timestamp() + job.request_timeout;
    job.phase := CASE WHEN job.settles_at IS NULL THEN 'SOURCES' ELSE 'REQUESTS' END;
END $$;

-- Overwrites a job's envelopes in the tables that an import of layout 1 has left behind. `notes` names those that it
-- could not change.
CREATE OR REPLACE FUNCTION erase_imported_envelopes(job outbox_erasure, OUT erased_rows bigint, OUT notes text[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    old       regclass;
    event_ids text[];
BEGIN
    erased_rows := 0;
    notes := '{}';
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
            erased_rows := erased_rows + cardinality(event_ids);
        EXCEPTION WHEN syntax_error_or_access_rule_violation OR integrity_constraint_violation OR query_canceled THEN
            notes := notes || format('The imported table %s could not be changed (SQLSTATE %s). '
                                     'Drop it once no program writes to it.',
                                     old, SQLSTATE);
        END;
    END LOOP;
END $$;
