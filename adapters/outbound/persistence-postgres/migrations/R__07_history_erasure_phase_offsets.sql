-- An erasure's phase OFFSETS lists the Kafka records of its erased events in `outbox_erased_offset`, for operators to
-- delete. It copies their offsets from the relay's batch history, which retention will delete.
--
-- Start at `list_erased_offsets`, at the end of this file. `step_erasure` calls it until the phase changes, and saves
-- the `job` that it returns. That is a row of `outbox_erasure`, whose `offsets` is its number of listed records.
--
-- - Each erased event has left a marker (`outbox_erased_event`) at its position, which is its number in the outbox.
-- - A batch is the events of one send to one lane, which stands for a topic partition. `outbox_window` has a row from
--   when the batch was OPENED, one from when it was SETTLED with the broker's answer, and others for acknowledgements
--   that came late. `numbers` decodes their lists of positions and offsets.
-- - A log (`is_log`) is a topic that is kept in PostgreSQL instead of Kafka. It has no copy of an event.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as one index lookup for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the OPENED rows of the batches to Kafka whose range of positions includes one of these erased events.
CREATE OR REPLACE FUNCTION batches_of_erased_events(events bigint[], opened_after timestamptz)
    RETURNS SETOF outbox_window LANGUAGE sql STABLE
AS $$
    WITH by_destination AS (
        SELECT destination, array_agg(position) AS positions FROM outbox_erased_event
         WHERE position = ANY (events) GROUP BY destination
    )
    SELECT opened.* FROM by_destination JOIN outbox_lane l USING (destination)
     CROSS JOIN batches_around(l.lane, 'OPENED', by_destination.positions) AS batch_id
     CROSS JOIN LATERAL (SELECT * FROM outbox_window
                          WHERE (window_id, phase) = (batch_id, 'OPENED') OFFSET 0) AS opened
     WHERE opened.written_at > opened_after
       -- A batch to a log has the producer `postgresql`.
       AND NOT EXISTS (SELECT FROM outbox_window WHERE window_id = batch_id AND producer = 'postgresql' OFFSET 0)
$$;

-- Returns a batch's events that Kafka may have, with their offsets. The offset is null if the send had no definite
-- result. `opened` is the batch's OPENED row.
CREATE OR REPLACE FUNCTION records_of_batch(opened outbox_window) RETURNS TABLE (event bigint, record_offset bigint)
    LANGUAGE sql STABLE
AS $$
    WITH acknowledged AS (
        SELECT record.* FROM outbox_window result,
               unnest(numbers(result.positions), numbers(result.offsets))
                   AS record (event, record_offset)
         WHERE result.window_id = opened.window_id AND result.phase <> 'OPENED'
    ), uncertain AS (
        -- Without a definite result, Kafka may have any event of the batch. An unknown offset is written as -1.
        SELECT unnest(numbers(opened.positions)) AS event, -1 AS record_offset
         WHERE NOT EXISTS (SELECT FROM outbox_window
                            WHERE window_id = opened.window_id AND phase = 'SETTLED'
                              AND certainty IS DISTINCT FROM 'INDETERMINATE')
    )
    -- `max` prefers a known offset to -1.
    SELECT event, nullif(max(record_offset), -1)
      FROM (SELECT * FROM acknowledged UNION ALL SELECT * FROM uncertain) AS sent GROUP BY event
$$;

-- Lists the records of a page of a job's erased events, which is in ascending order, and returns their number.
CREATE OR REPLACE FUNCTION list_records_of_events(job outbox_erasure, page bigint[], OUT listed bigint)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    WITH batch AS MATERIALIZED (
        -- No batch up to the time `batches_to` can have one of the job's events.
        SELECT opened FROM batches_of_erased_events(page, job.batches_to) AS opened
    ), sent AS MATERIALIZED (
        -- A tick is a value of the outbox's logical clock. A batch of an older release has none, and uses its time in
        -- microseconds, which is below every tick.
        SELECT (opened).lane, (opened).written_at, record.event, record.record_offset,
               coalesce((opened).tick, (extract(epoch FROM (opened).written_at) * 1000000)::bigint) AS tick
          FROM batch CROSS JOIN LATERAL records_of_batch(opened) AS record
         WHERE record.event BETWEEN page[1] AND page[cardinality(page)]
    )
    INSERT INTO outbox_erased_offset (erasure_id, number, topic, topic_id, partition, record_offset, event_id)
    SELECT job.erasure_id, job.offsets + row_number() OVER (ORDER BY sent.written_at, sent.event),
           coalesce(topic_when_sent.topic, d.topic), topic_when_sent.topic_id, l.partition,
           sent.record_offset, marker.event_id
      FROM sent
     CROSS JOIN LATERAL (SELECT * FROM outbox_erased_event WHERE position = sent.event OFFSET 0) AS marker
      JOIN outbox_lane l ON l.lane = sent.lane
      JOIN outbox_destination d ON d.destination = l.destination
      -- `outbox_topic` numbers the topics that a destination has had. The first covers all earlier batches too.
      LEFT JOIN LATERAL (SELECT * FROM outbox_topic t
                          WHERE t.destination = l.destination AND (t.incarnation = 1 OR t.first_seen_tick <= sent.tick)
                          ORDER BY t.incarnation DESC LIMIT 1) AS topic_when_sent ON true
     WHERE marker.erasure_id = job.erasure_id AND NOT is_log(coalesce(topic_when_sent.topic, d.topic));
    GET DIAGNOSTICS listed = ROW_COUNT;
END $$;

-- Lists the records of the job's markers from the cursor `next_position` upwards, in pages of 1,000, for about a
-- second. It ends the phase when no marker is left.
CREATE OR REPLACE FUNCTION list_erased_offsets(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '1 second';
    page     bigint[];
BEGIN
    WHILE clock_timestamp() < deadline LOOP
        page := ARRAY(SELECT m.position FROM outbox_erased_event m
                       WHERE m.erasure_id = job.erasure_id AND m.position >= coalesce(job.next_position, 0)
                       ORDER BY m.position LIMIT 1000);
        IF page = '{}' THEN
            job.phase := 'RECORDS';
            RETURN;
        END IF;

        job.offsets := job.offsets + list_records_of_events(job, page);
        job.next_position := page[cardinality(page)] + 1;
    END LOOP;
END $$;
