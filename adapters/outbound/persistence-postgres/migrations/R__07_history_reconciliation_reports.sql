-- Decides when the reconciliation job verifies a topic, and turns the results into discrepancies.
--
-- A verification (`outbox_verification`) reads a topic, compares it with the outbox, and produces a report, whose items
-- are the missing and different events. It is PENDING, RUNNING, and then DONE or FAILED. It leads to discrepancies
-- (`outbox_discrepancy`) of two kinds:
-- - NOT_IN_TOPIC: the event at `position`, its number in the outbox, is not in its topic or has other content there.
-- - UNEXPLAINED: the topic has a record whose event is not in the outbox. Its `position` is 0.
--
-- Start at `watch_topic`. A running verification calls `record_unexplained_contents`. The job
-- (R__07_history_reconciliation_job.sql) calls `watch_topic`, `import_report`, `clear_unexplained` and
-- `is_verified_later`, and saves the `account`. That is its state for one destination (`name`), a named target of
-- events with one topic at a time: the row of `outbox_account` with an empty `consumer_id`.
--
-- The `_tick` columns are values of a logical clock, which orders actions even if the real clock is set back.
SET LOCAL search_path = countersign, pg_temp;

-- Requests a verification of the events from `since` up to `last_position`, and returns its id.
CREATE OR REPLACE FUNCTION request_verification(destination text, topic text, last_position bigint, since timestamptz)
    RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_verification (report_id, destination, topic, last_position, since, requested_by)
    VALUES ('reconciliation-' || gen_random_uuid(), destination, topic, last_position, since, 'system:reconciliation')
    RETURNING report_id
$$;

-- Returns the time from which recent events are verified: ten minutes before a loss or the last examined event.
CREATE OR REPLACE FUNCTION recent_events_start(account outbox_account, lost_since timestamptz) RETURNS timestamptz
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    last_examined_at timestamptz := (SELECT created_at FROM outbox_event WHERE position < account.checked_below
                                      ORDER BY position DESC LIMIT 1);
    since            timestamptz := least(clock_timestamp(), lost_since, last_examined_at) - interval '10 minutes';
BEGIN
    -- With no examined event to go by, start at the cutoff of the outbox's own retention.
    IF last_examined_at IS NULL THEN
        RETURN least(since, (SELECT expired_before FROM outbox_reconciliation));
    END IF;
    RETURN since;
END $$;

-- Queues a failed verification again after half the time that it has taken so far, and at least 30 seconds.
-- `lease_until` is a few seconds after its last attempt ended.
CREATE OR REPLACE FUNCTION retry_verification(report text) RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_verification SET state = 'PENDING', attempts = 0
     WHERE report_id = report
       AND (lease_until + greatest(interval '30 seconds', (lease_until - requested_at) / 2) < clock_timestamp()
            -- The clock was set back.
            OR lease_until > clock_timestamp() + interval '10 seconds');
END $$;

-- The signature of an earlier release.
DROP FUNCTION IF EXISTS watch_topic(outbox_account, timestamptz, integer);

-- Starts and follows the verifications of a destination's topic. `report_id` is the one that the account awaits.
--
-- It verifies all stored events after a change of topic, a period with wrong topic settings, or the loss of a log's
-- start. It verifies the recent ones after a sign of a restore or failover, or a loss since `lost_since`.
--
-- Transactions that a restore lost may have been published before the destination moved, so its `former_topics` are
-- searched afterwards. Such a verification expects no event, and therefore finds only unexplained records.
CREATE OR REPLACE FUNCTION watch_topic(INOUT account outbox_account, lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Identifies this run of the database. A promoted standby or a physical restore has another start time, and a
    -- logical one has other files. A copy of a database is refused service while its original is running. The original
    -- goes on publishing meanwhile, so the end of a refusal is a sign too.
    server_run         text := concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
                                         pg_relation_filepath('outbox_gate'), (SELECT 'refused' WHERE is_refused()));
    -- An incarnation is one lifetime of the destination's topic. Its number rises when the topic is replaced.
    latest_incarnation integer := (SELECT max(incarnation) FROM outbox_topic WHERE destination = account.destination);
    known_incarnation  integer := coalesce(account.incarnation, 1);
    current_topic      text := (SELECT topic FROM outbox_destination WHERE destination = account.destination);
    is_first_call      boolean := account.server IS NULL;
    server_changed     boolean := NOT is_first_call AND account.server <> server_run;
    topic_changed      boolean := NOT is_first_call AND known_incarnation <> latest_incarnation;
    verify_all         boolean := account.lost_start OR topic_changed;
    awaited            outbox_verification;
    awaited_is_gone    boolean;
    since              timestamptz;  -- Null stands for all events.
BEGIN
    -- A topic that is kept in PostgreSQL commits with its batch records, so it cannot lose an event that they list.
    -- A detached copy does not read its original's topic.
    IF is_log(current_topic) OR is_original_topic(
        current_topic, (SELECT cluster_id FROM outbox_cluster WHERE destination = account.destination)
    ) THEN
        account.report_id := NULL;
        account.former_topics := '{}';
        account.server := server_run;
        account.incarnation := latest_incarnation;
        RETURN;
    END IF;

    -- Relays had reported that the topic's settings were wrong, and no longer do.
    IF change_has_ended(account.destination) THEN
        DELETE FROM outbox_changed_destination WHERE destination = account.destination;
        verify_all := true;
    END IF;

    SELECT * INTO awaited FROM outbox_verification WHERE report_id = account.report_id;
    -- Retention can delete a verification that keeps failing.
    awaited_is_gone := account.report_id IS NOT NULL AND NOT FOUND;

    -- A recreated topic needs no pause if it has every event.
    IF NOT verify_all AND awaited.state = 'DONE' AND awaited.topic = current_topic AND awaited.since IS NULL
       AND awaited.missing + awaited.different = 0 THEN
        PERFORM end_automatic_pause(account.destination);
    END IF;

    IF verify_all OR server_changed OR lost_since IS NOT NULL OR awaited_is_gone THEN
        -- Start a new verification. After a change of server, also queue the topics that were used since the account's
        -- incarnation, except those last used before this database was detached from its original. Keep the topics
        -- that are queued already, and that of an interrupted verification.
        account.former_topics := ARRAY(
            SELECT used.topic FROM outbox_topic used
             WHERE server_changed AND used.destination = account.destination AND used.incarnation >= known_incarnation
               AND NOT is_log(used.topic)
               AND NOT EXISTS (SELECT FROM outbox_former_store WHERE detached_tick > used.last_seen_tick)
             UNION
            SELECT unnest(account.former_topics || awaited.topic)
            EXCEPT
            VALUES (current_topic), (NULL)
             ORDER BY 1);

        -- An unfinished verification is replaced by one that includes its range.
        UPDATE outbox_verification SET state = 'FAILED', run = NULL, error = 'a later verification has replaced it'
         WHERE report_id = awaited.report_id AND state <> 'DONE';
        IF verify_all OR account.report_id IS NOT NULL AND awaited.since IS NULL THEN
            since := NULL;
        ELSE
            since := least(awaited.since, recent_events_start(account, lost_since));
        END IF;
        account.report_id := request_verification(account.destination, current_topic,
                                                  coalesce((SELECT max(position) FROM outbox_event), 0), since);

    -- Repeat a failed verification. The ACLs of a former topic may be gone for good, so that is given up after a day.
    ELSIF awaited.state = 'FAILED'
      AND (awaited.topic = current_topic OR awaited.requested_at > clock_timestamp() - interval '1 day') THEN
        PERFORM retry_verification(awaited.report_id);

    -- Continue with the next former topic, in which no event is expected.
    ELSIF awaited.state IN ('DONE', 'FAILED') AND account.former_topics <> '{}' THEN
        account.report_id := request_verification(account.destination, account.former_topics[1],
                                                  last_position => 0, since => awaited.since);
        account.former_topics := account.former_topics[2:];

    -- All topics are done.
    ELSIF awaited.state IN ('DONE', 'FAILED') THEN
        account.report_id := NULL;
        account.topic_checked_at := coalesce(awaited.finished_at, clock_timestamp());
    END IF;

    -- `log_starts` has the start offsets at the last loss that was noticed, which mean nothing in another incarnation.
    IF account.incarnation <> latest_incarnation THEN
        account.log_starts := '{}';
    END IF;

    account.lost_start := false;
    account.server := server_run;
    account.incarnation := latest_incarnation;
END $$;

-- Returns the oldest report on a destination's topic whose items are not all discrepancies yet, whoever requested it.
-- `imported_to` is the position up to which they are, and null once all are.
CREATE OR REPLACE FUNCTION unimported_report(name text) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT v.report_id FROM outbox_verification v JOIN outbox_destination d USING (destination, topic)
     WHERE v.destination = name AND v.state = 'DONE' AND v.imported_to IS NOT NULL AND v.missing + v.different > 0
     ORDER BY v.requested_tick LIMIT 1
$$;

-- Turns the next `most` items of `unimported_report` into NOT_IN_TOPIC discrepancies, and returns whether more are
-- left. A discrepancy that exists already is updated, and stays acknowledged if it was.
CREATE OR REPLACE FUNCTION import_report(name text, most integer) RETURNS boolean
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    report outbox_verification;
    items  bigint[];
BEGIN
    SELECT * INTO report FROM outbox_verification v WHERE v.report_id = (SELECT unimported_report(name));
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    items := ARRAY(SELECT i.position FROM outbox_verification_item i
                    WHERE i.report_id = report.report_id AND i.position > report.imported_to
                    ORDER BY i.position LIMIT most);

    -- An event's `generation` starts at 1, and rises each time that an operator has it sent again. `OFFSET 0` forces
    -- one index lookup for each event.
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset,
                                    generation, found_tick)
    SELECT i.position, name, '', 'NOT_IN_TOPIC', i.event_id, report.topic, i.partition, i.record_offset,
           event.generation, coalesce(report.requested_tick, 0)
      FROM unresolved_events(items) AS event
     CROSS JOIN LATERAL (SELECT * FROM outbox_verification_item i
                          WHERE (i.report_id, i.position) = (report.report_id, event.position) OFFSET 0) AS i
     -- A pending event will be sent anyway. Events below `start_position` are exempt from reconciliation, and count
     -- only in a report that an operator requested.
     WHERE NOT event.pending
       AND (report.requested_by <> 'system:reconciliation'
            OR event.position >= (SELECT start_position FROM outbox_reconciliation))
       -- An event that was resent during the verification may be back.
       AND event.position NOT IN (
            SELECT acknowledgement.position
              FROM acknowledgements(ARRAY(SELECT candidate.position FROM unresolved_events(items) AS candidate
                                           WHERE candidate.generation > 1),
                                    thorough => true) AS acknowledgement
             WHERE acknowledgement.acknowledged_tick > report.requested_tick)
       -- An event that was never published is reported already.
       AND NOT EXISTS (SELECT FROM outbox_discrepancy d WHERE d.position = event.position AND d.kind = 'NOT_PUBLISHED')
        ON CONFLICT (position, destination, consumer_id, kind, event_id) DO UPDATE
       SET generation = excluded.generation, topic = excluded.topic, found_at = excluded.found_at,
           found_tick = greatest(outbox_discrepancy.found_tick, excluded.found_tick);

    -- After a short page this is null, which marks the report as imported.
    UPDATE outbox_verification v SET imported_to = items[most] WHERE v.report_id = report.report_id;
    RETURN unimported_report(name) IS NOT NULL;
END $$;

-- Returns the number of a finished report's events that are in none of its categories, and so have no verdict.
CREATE OR REPLACE FUNCTION unknown_events(v outbox_verification) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT greatest(v.events - v.found - v.missing - v.different - v.expired - v.compacted - v.other_topic, 0) $$;

-- Returns whether a later verification of the same topic covered a missing event and did not miss it, as after a mirror
-- has caught up. A report lists only its missing and different events. If it has any that are unknown, have expired or
-- went to an earlier topic, this event may be one of those, so that report proves nothing.
CREATE OR REPLACE FUNCTION is_verified_later(d outbox_discrepancy) RETURNS boolean
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (
        SELECT FROM outbox_verification report, outbox_event event
         WHERE (report.state, report.destination, report.topic) = ('DONE', d.destination, d.topic)
           AND report.requested_tick > d.found_tick
           -- The report has a verdict for each of its events, and its range includes this one.
           AND report.expired = 0 AND report.other_topic = 0 AND unknown_events(report) = 0
           AND event.position = d.position AND event.position <= report.last_position
           AND (event.created_at >= report.since) IS NOT FALSE
           AND NOT EXISTS (SELECT FROM outbox_verification_item i
                            WHERE (i.report_id, i.position) = (report.report_id, d.position)))
$$;

-- Returns whether a record has the content of an envelope, an event's JSON document. A record's fingerprint is its
-- envelope's hash or, in a format that sends no envelope, its aggregate sequence and time. A null matches any envelope.
CREATE OR REPLACE FUNCTION matches_fingerprint(envelope bytea, envelope_sha256 bytea, fingerprint text) RETURNS boolean
    LANGUAGE plpgsql IMMUTABLE SET search_path FROM CURRENT
AS $$
DECLARE
    header json;
BEGIN
    IF (fingerprint = encode(envelope_sha256, 'hex')) IS NOT FALSE THEN
        RETURN true;
    END IF;
    header := head(envelope);
    RETURN fingerprint = concat(header #>> '{aggregate,sequence}', ' ', header ->> 'occurredAt');
END $$;

-- A function of an earlier release.
DROP FUNCTION IF EXISTS is_known_event(text);

-- Returns whether the outbox explains a topic record with this event id: the event exists, is scheduled, or was erased.
--
-- An appended event needs only the same id, because an application that repeats a lost transaction gets another
-- position and time. A scheduled event must also have the record's content. A restore can return a sent event
-- to `outbox_scheduled`, which explains its record, but can also revive an older event whose id was scheduled
-- again, which does not.
CREATE OR REPLACE FUNCTION explains_record(id text, fingerprint text) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT EXISTS (SELECT FROM countersign.outbox_event e
                    WHERE e.event_id = id COLLATE "C"
                      -- The index `1 << 30` is reserved for events that entered the outbox from a schedule.
                      AND (e.aggregate_event_index <> 1 << 30
                           OR countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint)))
        OR EXISTS (SELECT FROM countersign.outbox_erased_event e WHERE e.event_id = id COLLATE "C")
        OR EXISTS (SELECT FROM countersign.outbox_scheduled e
                    WHERE e.event_id = id COLLATE "C"
                      AND countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint))
$$;

-- Records as UNEXPLAINED those of a verification's records that name its destination, have no event, and were written
-- too late for retention to have deleted it. It records none for a topic that other outboxes share. The arrays have one
-- element for each record. Timestamps are in Unix milliseconds, and `matches_fingerprint` defines the fingerprints.
CREATE OR REPLACE FUNCTION record_unexplained_contents(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[],
    fingerprints text[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset,
                                    fingerprint)
    SELECT 0, v.destination, '', 'UNEXPLAINED', topic_record.id, v.topic, topic_record.partition,
           topic_record.record_offset, topic_record.fingerprint
      FROM outbox_verification v,
           unnest(destinations, ids, partitions, offsets, timestamps, fingerprints)
               AS topic_record (destination, id, partition, record_offset, millis, fingerprint)
     WHERE v.report_id = report AND topic_record.destination = v.destination
       AND topic_record.millis >= (SELECT extract(epoch FROM expired_before) * 1000 FROM outbox_reconciliation)
       AND NOT EXISTS (SELECT FROM outbox_account a
                        WHERE (a.destination, a.consumer_id) = (v.destination, '') AND a.shared_topic)
       AND NOT explains_record(topic_record.id, topic_record.fingerprint)
        ON CONFLICT DO NOTHING
$$;

-- Rechecks the next `most` unexplained records, after the event id `unexplained_to`, and deletes the unacknowledged
-- ones that an event now explains. Returns the next value of that cursor, which is empty after the last page.
CREATE OR REPLACE FUNCTION clear_unexplained(account outbox_account, most integer) RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH page AS MATERIALIZED (
        SELECT d.ctid AS row_id, d.event_id, d.fingerprint, d.acknowledged_at FROM outbox_discrepancy d
         WHERE (d.position, d.destination, d.consumer_id) = (0, account.destination, '')
           AND (d.kind, d.event_id) > ('UNEXPLAINED', account.unexplained_to)
         ORDER BY d.kind, d.event_id LIMIT most
    ), cleared AS (
        DELETE FROM outbox_discrepancy d
         WHERE d.ctid = ANY (ARRAY(SELECT row_id FROM page
                                    WHERE acknowledged_at IS NULL AND explains_record(event_id, fingerprint)))
    )
    SELECT CASE WHEN count(*) = most THEN max(event_id) ELSE '' END FROM page
$$;
