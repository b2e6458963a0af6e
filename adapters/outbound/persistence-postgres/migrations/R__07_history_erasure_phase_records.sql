-- An erasure's phase RECORDS deletes the copies of its events that subscriptions have stored. A stored record is a row
-- of `inbox_hold`: a consumed record that is held, is retrying, or waits behind one of its key.
--
-- Entry point: `erase_records`, at the end of this file. `step_erasure` calls it until the phase changes, and saves the
-- `job` that it returns.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A `job` is a row of `outbox_erasure`, which erases the events of an aggregate (such as one order) or a tenant.
--   `erased` has its counts. `offsets` is its number of rows in `outbox_erased_offset`, which lists the topic records
--   that it cannot delete. `request_timeout` is the longest time that a webhook request with one of its events can
--   take.
-- - A stored record that was moved, for example from a former topic, has a negative offset. Its `original_` columns
--   say where it was read.
-- - A log has no copy of an event.
SET LOCAL search_path = countersign, pg_temp;

-- Lists the Kafka record from which a stored record was read, unless the job has done so. Returns the number of
-- listed records, 0 or 1.
CREATE OR REPLACE FUNCTION list_source_of_record(job outbox_erasure, stored inbox_hold, OUT listed bigint)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    source_topic     text := coalesce(stored.original_topic, stored.topic);
    source_partition integer := coalesce(stored.original_partition, stored.partition);
    source_offset    bigint := coalesce(stored.original_offset, stored.record_offset);
    was_moved        boolean := stored.record_offset < 0;
BEGIN
    INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
    SELECT job.erasure_id, job.offsets + 1, source_topic,
           CASE WHEN was_moved THEN stored.original_topic_id
                ELSE (SELECT topic_id FROM inbox_subscription
                       WHERE (consumer_id, topic) = (stored.consumer_id, stored.topic)) END,
           source_partition, source_offset, stored.event_id
     WHERE NOT is_log(source_topic)
       AND NOT EXISTS (SELECT FROM (SELECT erasure_id FROM outbox_erased_offset
                                     WHERE (record_offset, partition, topic)
                                         = (source_offset, source_partition, source_topic)
                                    OFFSET 0) AS known WHERE erasure_id = job.erasure_id);
    GET DIAGNOSTICS listed = ROW_COUNT;
END $$;

-- Deletes the requests that pass the job's events to workers. A handler that is running can then no longer commit.
CREATE OR REPLACE FUNCTION erase_requests(job outbox_erasure) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    DELETE FROM inbox_request WHERE erasure_covers(job, head(body)::json);
END $$;

-- Ends the phase. From now on no subscription delivers an erased event, but a webhook request may still be in flight.
-- If so, the phase REQUESTS waits for it until `settles_at`.
CREATE OR REPLACE FUNCTION await_requests(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- A subscription that is reading its topic again (a replay) may have any of the events in flight.
    replaying text[] := ARRAY(SELECT consumer_id FROM inbox_replay WHERE state = 'RUNNING');
BEGIN
    -- The timeout stays null if no request can be in flight, and the phase REQUESTS is then skipped.
    job.request_timeout := greatest(job.request_timeout, longest_request(replaying)) + interval '1 second';
    job.settles_at := clock_timestamp() + job.request_timeout;
    job.phase := CASE WHEN job.request_timeout IS NULL THEN 'SOURCES' ELSE 'REQUESTS' END;
END $$;

-- Deletes a page of a job's stored records. The newest go first, by their order of arrival (`came`), so that no record
-- is delivered because an earlier one of its key has gone.
CREATE OR REPLACE FUNCTION erase_records(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page_size CONSTANT bigint := 5000;
    stored    inbox_hold;
    deleted   bigint := 0;
BEGIN
    FOR stored IN SELECT * FROM erasure_records(job) ORDER BY came DESC LIMIT page_size LOOP
        job.offsets := job.offsets + list_source_of_record(job, stored);
        IF may_be_in_flight(stored) THEN
            job.request_timeout := greatest(job.request_timeout, longest_request(ARRAY[stored.consumer_id]));
        END IF;

        PERFORM discard_record(stored);
        deleted := deleted + 1;
    END LOOP;

    job.erased := add_counts(job.erased, jsonb_build_object('heldRecords', deleted));
    IF deleted < page_size THEN
        PERFORM erase_requests(job);
        job := await_requests(job);
    END IF;
END $$;
