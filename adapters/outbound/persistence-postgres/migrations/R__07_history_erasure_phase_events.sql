-- An erasure's phase EVENTS deletes its events from the outbox, one page in each step, and leaves a marker
-- (`outbox_erased_event`) for each. The newest go first, so that no pending event is sent because an earlier one of its
-- aggregate has gone. An event under a legal hold is counted, and not erased.
--
-- Start at `erase_events`, at the end of this file. `step_erasure` calls it until the phase changes, and saves the
-- `job` that it returns.
--
-- A `job` is a row of `outbox_erasure`, which erases the events of an aggregate (such as one order) or a tenant. Events
-- are identified by their position, or number in the outbox. Those below `next_position` remain to be erased, and
-- `erased` has the job's counts.
--
-- While a lane's row is locked, no relay starts to send from it.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the newest of these events that a relay is sending and that has no legal hold, or null.
CREATE OR REPLACE FUNCTION newest_in_flight(events bigint[]) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN (SELECT max(position) FROM outbox_status s
             WHERE position = ANY (events) AND in_flight_until IS NOT NULL
               AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position));
END $$;

-- Writes a marker for each of these events that has no legal hold, and adds them to the job's counts. `unconsumed` are
-- those that a subscription has not finished, which count as undelivered. So do pending (READY) and failed
-- (EXHAUSTED or HOLD) ones. Returns the marked events, and the new values of `job.erased` and `job.offsets`. The latter
-- is the job's number of rows in `outbox_erased_offset`, which lists the topic records that it cannot delete.
CREATE OR REPLACE FUNCTION mark_erased_events(job outbox_erasure, events bigint[], unconsumed bigint[],
                                              OUT positions bigint[], OUT job_offsets bigint, OUT job_counts jsonb)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    WITH event AS MATERIALIZED (
        -- `head` is the event's JSON document without the payload.
        SELECT s.*, s.head::json AS header,
               EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS has_legal_hold
          FROM outbox_status s WHERE s.position = ANY (events)
    ), marked AS (
        INSERT INTO outbox_erased_event (position, erasure_id, event_id, aggregate_sha256, aggregate_type,
                                         tenant_scope, destination, contract_id, payload_version, state, created_at)
        SELECT position, job.erasure_id, event_id, sha256(convert_to(header #>> '{aggregate,id}', 'UTF8')),
               header #>> '{aggregate,type}', coalesce(header ->> 'tenantId', 'system'),
               header ->> 'logicalDestination', contract_id, payload_version, state, created_at
          FROM event WHERE NOT has_legal_hold
    ), published_elsewhere AS (
        -- An event without a lane, or in a LEGACY state, was or will be published by another system, such as Debezium.
        -- The outbox does not know its offset, so only its topic is listed.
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
                     AND (state IN ('READY', 'EXHAUSTED', 'HOLD') OR position = ANY (unconsumed)))))
      INTO positions, job_offsets, job_counts FROM event;
END $$;

-- Deletes events that have their markers, and every row that refers to them. The caller has locked the lanes.
CREATE OR REPLACE FUNCTION delete_erased_events(events bigint[]) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    were_queued boolean;
    parked_keys text[];
BEGIN
    -- Pending events are queued in `outbox_waiting`, in the table partition `position >> 16 & 7`.
    DELETE FROM outbox_waiting queued USING outbox_event_lane event
     WHERE event.position = ANY (events)
       AND (queued.part, queued.lane, queued.position) = (event.position >> 16 & 7, event.lane, event.position);
    were_queued := FOUND;

    -- An event is parked, outside the queue, while it or an earlier event of its ordering key has failed.
    WITH unparked AS (DELETE FROM outbox_parked WHERE position = ANY (events) RETURNING partition_key_text)
    SELECT array_agg(DISTINCT partition_key_text) INTO parked_keys FROM unparked;

    -- Delete the events' outstanding CDC confirmations, their failures, and their moves to another lane.
    DELETE FROM outbox_cdc_pending
     WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector)) AND position = ANY (events);
    DELETE FROM outbox_delivery WHERE position = ANY (events);
    DELETE FROM inbox_failed_attempt WHERE position = ANY (events);
    DELETE FROM outbox_placement WHERE position = ANY (events);

    -- A legal hold that is placed meanwhile fails this statement, and the step is repeated.
    DELETE FROM outbox_event WHERE position = ANY (events);

    -- The new revision stops a worker from sending an event that it has already fetched.
    UPDATE outbox_lane SET revision = revision + 1 WHERE were_queued OR parked_keys IS NOT NULL;

    -- Queue the parked events that waited behind an erased one.
    PERFORM release_scope(key) FROM unnest(parked_keys) AS key
     WHERE EXISTS (SELECT FROM outbox_parked WHERE partition_key_text = key);
END $$;

-- Replaces events with markers, and updates the job's counts. The caller has locked the lanes.
CREATE OR REPLACE FUNCTION replace_with_markers(INOUT job outbox_erasure, events bigint[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The events that subscriptions have not finished, and the job's count of those for each subscription.
    unconsumed record := count_awaited(job.awaited, events);
    marked     record;
BEGIN
    job.awaited := unconsumed.awaited;
    -- An unconsumed event may be in a webhook request, so a later phase waits for as long as a request can take.
    job.request_timeout := greatest(job.request_timeout,
                                    longest_request(delivering_subscriptions(unconsumed.positions)));

    marked := mark_erased_events(job, events, unconsumed.positions);
    job.offsets := marked.job_offsets;
    job.erased := marked.job_counts;

    PERFORM delete_erased_events(marked.positions);
END $$;

-- Erases the job's next page of events, or says in `waiting_for` why it cannot yet. The last page ends the phase.
CREATE OR REPLACE FUNCTION erase_events(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The `positions` of the job's next events, and the cursor `next` that follows them, which is null after the last.
    page        record := erasure_page(job);
    undelivered text[] := CASE WHEN NOT job.discards_undelivered THEN undelivered_events(page.positions) END;
    in_flight   bigint;
    erasable    bigint[];
BEGIN
    IF undelivered <> '{}' THEN
        job.waiting_for := 'these events to be delivered or skipped: ' || short_list(undelivered);
        RETURN;
    END IF;

    -- An event in flight has no offset to list yet, so only the events after the newest such one are erased.
    IF page.positions <> '{}' THEN
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        in_flight := newest_in_flight(page.positions);
        erasable := ARRAY(SELECT event FROM unnest(page.positions) AS event WHERE event > coalesce(in_flight, 0));
        job := replace_with_markers(job, erasable);
    END IF;

    IF in_flight IS NOT NULL THEN
        job.next_position := in_flight + 1;
        job.waiting_for := 'the relay to finish sending one of its events';
        RETURN;
    END IF;

    job.next_position := page.next;
    IF page.next IS NULL THEN
        job.phase := 'OFFSETS';
        -- The next phase ignores the relay's batches up to this time, which precedes all of the job's events.
        job.batches_to := (SELECT min(created_at) - interval '1 minute' FROM outbox_erased_event
                            WHERE erasure_id = job.erasure_id);
    END IF;
END $$;
