-- An erasure's first phase, START, deletes what has yet to enter the outbox: scheduled events, and queued rows of
-- adopted tables.
--
-- Entry point: `start_erasure`. `step_erasure` calls it until the phase changes, and saves the `job` that it returns.
--
-- Terms:
-- - A `job` is a row of `outbox_erasure`, which erases the events of an aggregate (such as one order) or a tenant.
--   `erased` has its counts. `next_position` is its cursor in the outbox, which the next phase moves downwards.
-- - An adopted table is an application's own outbox table, whose rows become events by a `mapping` of its columns. They
--   are queued in `outbox_adopted_row` as WAITING, QUARANTINED, or BLOCKED behind a quarantined row of their key.
SET LOCAL search_path = countersign, pg_temp;

-- Deletes up to 5,000 of a job's scheduled events, and returns their number.
CREATE OR REPLACE FUNCTION erase_scheduled_events(job outbox_erasure, OUT deleted bigint)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    DELETE FROM outbox_scheduled WHERE event_id = ANY (ARRAY(SELECT event_id FROM erasure_schedules(job) LIMIT 5000));
    GET DIAGNOSTICS deleted = ROW_COUNT;
END $$;

-- Deletes a job's queued rows of adopted tables, and returns their number.
CREATE OR REPLACE FUNCTION erase_queued_rows(job outbox_erasure, OUT deleted bigint)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- `erasure_row_key` is the hash of the job's aggregate id, and `is_erasable_row` checks the type and legal holds.
    PERFORM lock_adopted_rows();
    DELETE FROM outbox_adopted_row queued USING outbox_adoption a
     WHERE queued.adoption = a.name AND queued.key_hash = erasure_row_key(job)
       AND is_erasable_row(job.aggregate_type, a.mapping, queued.columns);
    GET DIAGNOSTICS deleted = ROW_COUNT;

    -- A row of another aggregate type can have the same key. Unblock it if no quarantined row of that key is left.
    UPDATE outbox_adopted_row queued SET state = 'WAITING' FROM outbox_adoption a
     WHERE deleted > 0 AND queued.adoption = a.name AND queued.key_hash = erasure_row_key(job)
       AND queued.state = 'BLOCKED'
       AND NOT EXISTS (SELECT FROM outbox_adopted_row blocker
                        WHERE (blocker.adoption, blocker.key_hash, blocker.state)
                            = (queued.adoption, queued.key_hash, 'QUARANTINED'));
END $$;

-- Deletes a page of the job's scheduled events. Once none is left, it deletes the queued rows and ends the phase.
CREATE OR REPLACE FUNCTION start_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    scheduled bigint;
BEGIN
    IF EXISTS (SELECT FROM erasure_schedules(job)) THEN
        scheduled := erase_scheduled_events(job);
        job.erased := add_counts(job.erased, jsonb_build_object('events', scheduled, 'undelivered', scheduled));
        RETURN;
    END IF;

    job.erased := job.erased || jsonb_build_object('sourceRows', erase_queued_rows(job));

    -- The last position is read only now, so that an event which has entered the outbox meanwhile is erased there.
    job.next_position := last_issued('outbox_position') + 1;
    job.phase := 'EVENTS';
END $$;
