-- The reconciliation job, which checks that every event reached its topic and its subscriptions. It examines each event
-- once, in the order of positions, and keeps rechecking those that have not arrived.
--
-- Entry points, and their callers:
-- - `observe_log`, and then `reconcile`: the relay, every ten seconds for each destination. Start at `reconcile`.
-- - `record_unexplained_contents`: a running verification.
-- - `note_expiry`: retention.
-- - `skip_imported_events` and `skip_inherited_events`: triggers.
--
-- The job records a discrepancy (`outbox_discrepancy`) of one of these kinds, and deletes it once the event arrives:
-- - NOT_PUBLISHED: the event is no longer pending, but no acknowledgement from the broker is recorded.
-- - NOT_IN_TOPIC: a verification did not find the event in its topic, or found other content.
-- - NOT_CONSUMED: a subscription has read past the event, and has no trace of it.
-- - UNEXPLAINED: the topic has a record whose event is not in the outbox. Its `position` is 0.
-- `acknowledged_at` is set once an operator has accepted it. The verdicts come from `judge_publication` and
-- `judge_consumption`, in R__07_history_reconciliation_evidence.sql.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A destination (`name`) is a named target of events, with one topic at a time. A lane is the queue of one partition.
-- - A batch is the events of one send. `outbox_acknowledged_batch` has their positions and offsets (-1 if unknown).
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its filters (`inbox_filter`) are the contracts, or
--   event types, that it accepts.
-- - An account (`outbox_account`) is the progress of one check: of a subscription, or of the destination's publication
--   if `consumer_id` is empty. Events below its watermark, `checked_below`, have been examined. Those of them that may
--   still arrive are listed in `in_transit`. Most functions here change an account in memory, and `reconcile` saves it.
-- - `outbox_reconciliation` has one row. Events below `start_position` are not checked. A record from before
--   `expired_before` may belong to an event that retention has deleted.
-- - A verification (`outbox_verification`) reads a topic itself, compares it with the outbox, and produces a report,
--   whose items are the missing and different events. It is PENDING, RUNNING, and then DONE or FAILED.
-- - An event's delivery generation starts at 1, and rises each time that an operator has it sent again.
-- - An incarnation (`outbox_topic`) is one lifetime of a topic, from its creation to its replacement.
-- - A tick is a value of the sequence `logical_clock`, which orders actions even if the real clock is set back.
-- - Layout 1 is the tables of Countersign's prototype, whose events can be imported.
-- - An array of offsets has partition N at index N + 1.
-- - An advisory lock on `outbox_account` and the destination's name serializes all changes to its accounts.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- The subscriptions that read, or have read, a topic of each destination.
CREATE OR REPLACE VIEW outbox_subscriber AS
SELECT DISTINCT t.destination, s.consumer_id
  FROM (SELECT destination, topic FROM outbox_topic
         UNION
        SELECT destination, topic COLLATE "C" FROM outbox_destination) AS t
  JOIN inbox_subscription s USING (topic);

-- Rechecks the account's next `most` missing events, after its cursor `rechecked_to`. It deletes the discrepancies of
-- those that have arrived, or were resolved by an operator or deleted, and `cleared` says whether there were any. An
-- acknowledged one is deleted too, so that the table does not outgrow the outbox.
CREATE OR REPLACE FUNCTION clear_discrepancies(INOUT account outbox_account, most integer, OUT cleared boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The two conditions on `consumer_id` amount to an equality. With the order, they force the index by account. The
    -- primary key has the rows of all other accounts in between.
    page     bigint[] := ARRAY(SELECT d.position FROM outbox_discrepancy d
                                WHERE d.destination = account.destination AND d.consumer_id <= account.consumer_id
                                  AND (d.consumer_id, d.position) > (account.consumer_id, account.rechecked_to)
                                  AND d.position > 0
                                ORDER BY d.consumer_id, d.position LIMIT most);
    arrived  bigint[];
BEGIN
    -- A short page is the last, so the next call starts over.
    account.rechecked_to := coalesce(page[most], 0);
    cleared := false;
    IF page = '{}' THEN
        RETURN;
    ELSIF account.consumer_id <> '' THEN
        -- The subscription has finished or stored the event, or it is resolved or gone.
        arrived := positions_except(page, ARRAY(
                       SELECT position FROM unresolved_events(unconsumed_events(account.consumer_id, page))))
                || stored_events(account.consumer_id, page);
        DELETE FROM outbox_discrepancy d
         WHERE d.position = ANY (arrived)
           AND (d.destination, d.consumer_id) = (account.destination, account.consumer_id);
    ELSE
        -- Only a resent event can have an acknowledgement that the cheap lookup does not find.
        arrived := ARRAY(SELECT position FROM acknowledgements(page, false)
                          UNION SELECT position FROM acknowledgements(ARRAY(
                                SELECT u.position FROM unresolved_events(page) AS u
                                 WHERE NOT u.pending AND u.generation > 1), true));
        -- A discrepancy stays while its event is pending. NOT_PUBLISHED also stays until there is an acknowledgement,
        -- and NOT_IN_TOPIC until the event is delivered in a later generation or a later verification finds it.
        DELETE FROM outbox_discrepancy d
         WHERE d.position = ANY (page) AND (d.destination, d.consumer_id) = (account.destination, '')
           AND NOT EXISTS (SELECT FROM unresolved_events(ARRAY[d.position]) AS u
                            WHERE u.pending
                               OR CASE d.kind
                                  WHEN 'NOT_PUBLISHED' THEN d.position NOT IN (SELECT unnest(arrived))
                                  ELSE u.generation <= d.generation AND NOT is_verified_later(d) END);
    END IF;
    cleared := FOUND;
END $$;

-- Rechecks the next `most` unexplained records, after the event id `unexplained_to`, and deletes the unacknowledged
-- ones that an event now explains. Returns the next value of that cursor, which is empty after the last page.
CREATE OR REPLACE FUNCTION clear_unexplained(account outbox_account, most integer) RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH page AS MATERIALIZED (
        SELECT d.ctid AS place, d.event_id, d.fingerprint, d.acknowledged_at FROM outbox_discrepancy d
         WHERE (d.position, d.destination, d.consumer_id) = (0, account.destination, '')
           AND (d.kind, d.event_id) > ('UNEXPLAINED', account.unexplained_to)
         ORDER BY d.kind, d.event_id LIMIT most
    ), cleared AS (
        DELETE FROM outbox_discrepancy d
         WHERE d.ctid = ANY (ARRAY(SELECT place FROM page
                                    WHERE acknowledged_at IS NULL AND explains_record(event_id, fingerprint)))
    )
    SELECT CASE WHEN count(*) = most THEN max(event_id) ELSE '' END FROM page
$$;

-- Examines up to `most` of an account's events in transit, and as many new ones below `bound`, and records those that
-- are missing. With 10,000 events in transit the watermark waits, which bounds the size of the account.
CREATE OR REPLACE FUNCTION advance_account(INOUT account outbox_account, bound bigint, compacted boolean, most integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    low     bigint := account.checked_below;
    wanted  text[] := ARRAY(SELECT c.contract_id FROM outbox_contract c WHERE c.destination = account.destination);
    -- The events in transit that must wait for another call. They go to the front, so the list rotates.
    later   bigint[] := account.in_transit[most + 1:];
    events  bigint[];
    verdict record;
BEGIN
    -- A full account of a subscription that no process serves cannot change.
    IF cardinality(account.in_transit) >= 10000 AND account.consumer_id <> '' AND NOT EXISTS (
        SELECT FROM inbox_partition p
         WHERE p.consumer_id = account.consumer_id AND p.reported_at > clock_timestamp() - interval '5 minutes'
    ) THEN
        RETURN;
    -- Move the watermark over the next `most` events, of any destination. `least` ignores a null if there are fewer.
    ELSIF cardinality(account.in_transit) < 10000 AND low < bound THEN
        account.checked_below := least(bound, (SELECT position FROM outbox_event WHERE position >= low
                                                ORDER BY position OFFSET most LIMIT 1));
    ELSIF account.in_transit = '{}' THEN
        RETURN;
    END IF;

    -- Find the new events. A subscription expects only the contracts that its filter accepts.
    IF account.consumer_id <> '' THEN
        wanted := ARRAY(SELECT DISTINCT w.contract FROM unnest(wanted) AS w (contract), inbox_filter f
                         WHERE f.consumer_id = account.consumer_id AND filter_accepts(f.contracts, w.contract));
    END IF;

    events := ARRAY(SELECT e.position FROM outbox_event e
                     WHERE e.position >= low AND e.position < account.checked_below AND e.contract_id = ANY (wanted));

    -- A subscription's events must have been consumed. The rest of the function checks publication.
    IF account.consumer_id <> '' THEN
        WITH judged AS MATERIALIZED (
            SELECT * FROM judge_consumption(account.destination, account.consumer_id, compacted,
                                            account.in_transit[:most] || events)
        ), found AS (
            INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition,
                                            record_offset)
            SELECT j.position, account.destination, account.consumer_id, 'NOT_CONSUMED', e.event_id, j.topic,
                   j.partition, j.record_offset
              FROM judged j
             CROSS JOIN LATERAL (SELECT event_id FROM outbox_event WHERE position = j.position OFFSET 0) AS e
             WHERE j.verdict = 'MISSING'
                ON CONFLICT DO NOTHING
        )
        SELECT later || ARRAY(SELECT j.position FROM judged j WHERE j.verdict = 'IN_TRANSIT' ORDER BY 1),
               account.undecidable + (SELECT count(*) FROM judged j WHERE j.verdict = 'UNDECIDABLE')
          INTO account.in_transit, account.undecidable;
        RETURN;
    END IF;

    -- The range's batches account for nearly all of its events. Only the others are looked up one by one.
    IF events <> '{}' THEN
        events := positions_except(events, ARRAY(
            SELECT unnest(b.positions) FROM outbox_lane l CROSS JOIN LATERAL (
                SELECT b.positions FROM outbox_acknowledged_batch b
                 WHERE b.lane = l.lane AND b.last_position >= low
                   AND b.last_position < account.checked_below OFFSET 0) AS b
             WHERE l.destination = account.destination));
    END IF;

    verdict := judge_publication(account.in_transit[:most] || events);
    account.in_transit := later || ARRAY(SELECT unnest(verdict.in_transit) ORDER BY 1);
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id)
    SELECT e.position, account.destination, '', 'NOT_PUBLISHED', e.event_id FROM outbox_event e
     WHERE e.position = ANY (verdict.missing)
        ON CONFLICT DO NOTHING;
END $$;

-- Requests a verification of the events from `since` up to `last_position`, and returns its id.
CREATE OR REPLACE FUNCTION request_verification(destination text, topic text, last_position bigint, since timestamptz)
    RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_verification (report_id, destination, topic, last_position, since, requested_by)
    VALUES ('reconciliation-' || gen_random_uuid(), $1, $2, $3, $4, 'system:reconciliation') RETURNING report_id
$$;

-- Follows each lane's acknowledged offsets up to the watermark, to notice that the broker has lost the end of a log: an
-- acknowledgement reuses an offset, or a partition's end in `end_offsets` (which may be empty) is not above an offset
-- that was acknowledged earlier. `lost_since` is then the time from which events may be lost, and otherwise null. A
-- deduplicated retry can look the same, so this is only a reason to verify the topic.
--
-- `lane_ends` keeps the progress of each lane: the `position` up to which its batches were followed, and the `tick` and
-- `highest` offset of the latest one.
CREATE OR REPLACE FUNCTION follow_offsets(INOUT account outbox_account, end_offsets bigint[],
                                          OUT lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Offsets of another incarnation are not comparable.
    first_tick bigint := (SELECT t.first_seen_tick FROM outbox_topic t WHERE t.destination = account.destination
                           ORDER BY t.incarnation DESC LIMIT 1);
    -- The concatenation decompresses the value once, instead of for each lane.
    ends       jsonb := account.lane_ends || '{}';
    lanes      text[];
    new_ends   jsonb[];
    known      record;
    seen       record;
    lost_from  bigint;
BEGIN
    -- Visit the lanes that are new, whose log has shrunk, or that have new batches.
    FOR known IN
        SELECT l.lane, l.partition, coalesce(e.position, account.checked_below - 1) AS position, e.tick, e.highest
          FROM outbox_lane l, jsonb_to_record(ends -> l.lane::text) AS e (position bigint, tick bigint, highest bigint)
         WHERE l.destination = account.destination
           AND (e.position IS NULL OR end_offsets[l.partition + 1] <= e.highest OR EXISTS (
                SELECT FROM outbox_acknowledged_batch b
                 WHERE b.lane = l.lane AND b.last_position > e.position
                   AND b.last_position < account.checked_below OFFSET 0))
    LOOP
        WITH batch AS MATERIALIZED (
            -- The lane's new batches, with the range of their known offsets.
            SELECT b.last_position, b.acknowledged_tick AS tick, o.lowest, o.highest
              FROM outbox_acknowledged_batch b,
                   LATERAL (SELECT min(one) AS lowest, max(one) AS highest FROM unnest(b.offsets) AS one
                             WHERE one >= 0) AS o
             WHERE b.lane = known.lane AND b.last_position > known.position AND b.last_position < account.checked_below
        ), ordered AS (
            -- Those of this incarnation, and the last known one, each with the highest offset of its predecessor.
            SELECT b.*, lag(b.highest) OVER (ORDER BY b.tick) AS previous
              FROM (SELECT tick, lowest, highest FROM batch
                     UNION ALL
                    SELECT known.tick, known.highest, known.highest) AS b
             WHERE b.highest IS NOT NULL AND b.tick > first_tick
        )
        -- The lane's new end, its greatest offset (`peak`), and the lowest offset that was used again (`reused`).
        SELECT coalesce((SELECT max(last_position) FROM batch), known.position) AS position, max(tick) AS tick,
               (array_agg(highest ORDER BY tick DESC))[1] AS highest, max(highest) AS peak,
               min(lowest) FILTER (WHERE lowest <= previous) AS reused
          INTO seen FROM ordered;

        lost_from := seen.reused;
        -- Only a batch from an earlier call is certain to be older than the end offsets.
        IF known.tick > first_tick AND end_offsets[known.partition + 1] <= known.highest THEN
            lost_from := least(lost_from, end_offsets[known.partition + 1]);
            seen.highest := NULL;
        END IF;

        IF lost_from IS NOT NULL THEN
            -- The loss began after the last batch that lies wholly below `lost_from`. Finding it reads the lost ones,
            -- so after a loss of over 100,000 offsets, or without such a batch, everything is verified.
            lost_since := least(lost_since, coalesce(
                (SELECT e.created_at FROM outbox_event e
                  WHERE seen.peak - lost_from <= 100000
                    AND e.position = (SELECT b.last_position FROM outbox_acknowledged_batch b
                                       WHERE b.lane = known.lane AND b.last_position <= seen.position
                                         AND (b.acknowledged_tick < first_tick OR lost_from > ALL (b.offsets))
                                       ORDER BY b.last_position DESC LIMIT 1)),
                (SELECT r.expired_before FROM outbox_reconciliation r)));
        END IF;

        lanes := array_append(lanes, known.lane::text);
        new_ends := array_append(
            new_ends, jsonb_build_object('position', seen.position, 'tick', seen.tick, 'highest', seen.highest));
    END LOOP;
    account.lane_ends := ends
        || coalesce((SELECT jsonb_object_agg(lane, new_end) FROM unnest(lanes, new_ends) AS one (lane, new_end)), '{}');
END $$;

-- Notices that the broker has lost the start of a log, from what a relay read of the destination's topic `age` ago. If
-- a partition starts after an event that is younger than the topic's `retention`, and no former setting explains that,
-- it sets `lost_start`, which makes `watch_topic` verify the topic.
--
-- - `shared`: other outboxes publish to this topic under the same destination name, so no record is unexplained.
-- - `topic_name`, `cluster` and `id`: the topic that the relay read.
-- - `starts`: each partition's start offset, or 0 where compaction may explain it.
--
-- Returns whether the end offsets that the relay read with them are current enough to pass to `reconcile`.
CREATE OR REPLACE FUNCTION observe_log(
    name text, shared boolean, topic_name text, cluster text, id text, starts bigint[], retention interval, age interval
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    expiry  timestamptz := coalesce(clock_timestamp() - retention, '-infinity');
    young   timestamptz;  -- Records that were sent after this time must still exist.
    account outbox_account;
    latest  outbox_topic;
    moved   integer[];
    low     bigint;
BEGIN
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) OR is_retired(name) THEN
        RETURN false;
    END IF;

    -- Record `shared`. Then stop unless the offsets are those of the incarnation that the account follows.
    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', 0 FROM outbox_destination d WHERE shared AND d.destination = name ON CONFLICT DO NOTHING;
    UPDATE outbox_account a SET shared_topic = shared
     WHERE (a.destination, a.consumer_id) = (name, '') AND a.shared_topic <> shared;
    SELECT * INTO account FROM outbox_account a WHERE (a.destination, a.consumer_id) = (name, '');
    SELECT * INTO latest FROM outbox_topic t WHERE t.destination = name ORDER BY t.incarnation DESC LIMIT 1;
    IF (starts <> '{}' AND account.incarnation = latest.incarnation
        AND is_incarnation(latest, topic_name, cluster, id)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    -- Group the lanes by `young`. Leave out those that start at 0, or where a loss was last noticed (`log_starts`).
    FOR young, moved IN
        -- The minute allows for the difference between the database's clock and the brokers'.
        SELECT greatest(expiry, explained_until(latest, l.partition, starts[l.partition + 1])) + interval '1 minute',
               array_agg(l.lane)
          FROM outbox_lane l
         WHERE l.destination = name
           AND starts[l.partition + 1] NOT IN (0, coalesce(account.log_starts[l.partition + 1], 0))
         GROUP BY 1
    LOOP
        -- The first position of a young event that is checked and belongs to this incarnation.
        low := greatest(position_at(young), (SELECT min(position) FROM outbox_event),
                        (SELECT start_position FROM outbox_reconciliation),
                        CASE WHEN latest.incarnation > 1 THEN latest.after_position + 1 END);

        -- A lost prefix includes the oldest young batch, so only a few candidates are tested: each lane's first two by
        -- position and, for events that were sent late or again, the first 100 by time. One is lost if its first offset
        -- is below the partition's start.
        UPDATE outbox_account a SET lost_start = true, log_starts = starts
         WHERE (a.destination, a.consumer_id) = (name, '') AND EXISTS (
            SELECT FROM (SELECT b.batch_id FROM unnest(moved) AS one CROSS JOIN LATERAL (
                                SELECT b.batch_id FROM outbox_acknowledged_batch b
                                 WHERE b.lane = one AND b.last_position >= low ORDER BY b.last_position LIMIT 2) AS b
                          UNION
                         SELECT b.batch_id FROM (
                                SELECT b.batch_id, b.lane FROM outbox_acknowledged_batch b
                                 WHERE b.acknowledged_at > greatest(young, latest.first_seen_at)
                                 ORDER BY b.acknowledged_at LIMIT 100) AS b
                          WHERE b.lane = ANY (moved)) AS oldest
             CROSS JOIN LATERAL (SELECT b.lane, b.last_position, b.sent_tick, b.sent_at, b.offsets[1] AS first_offset
                                   FROM outbox_acknowledged_batch b WHERE b.batch_id = oldest.batch_id OFFSET 0) AS b
              JOIN outbox_lane l USING (lane)
             WHERE (latest.incarnation = 1 OR b.sent_tick > latest.first_seen_tick) AND b.sent_at > young
               AND b.first_offset BETWEEN 0 AND starts[l.partition + 1] - 1);
    END LOOP;

    -- Another process may have followed later batches since the offsets were read.
    RETURN account.followed_at NOT BETWEEN now() - age AND clock_timestamp();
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
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset,
                                    generation, found_tick)
    SELECT i.position, name, '', 'NOT_IN_TOPIC', i.event_id, report.topic, i.partition, i.record_offset, u.generation,
           coalesce(report.requested_tick, 0)
      FROM unresolved_events(items) AS u
     CROSS JOIN LATERAL (SELECT * FROM outbox_verification_item i
                          WHERE (i.report_id, i.position) = (report.report_id, u.position) OFFSET 0) AS i
     -- A pending event will be sent anyway. Events below `start_position` count only in a report that an
     -- operator requested.
     WHERE NOT u.pending
       AND (report.requested_by <> 'system:reconciliation'
            OR u.position >= (SELECT start_position FROM outbox_reconciliation))
       -- An event that was resent during the verification may be back.
       AND u.position NOT IN (
            SELECT a.position
              FROM acknowledgements(ARRAY(SELECT r.position FROM unresolved_events(items) AS r WHERE r.generation > 1),
                                    true) AS a
             WHERE a.acknowledged_tick > report.requested_tick)
       AND NOT EXISTS (SELECT FROM outbox_discrepancy d WHERE d.position = u.position AND d.kind = 'NOT_PUBLISHED')
        ON CONFLICT (position, destination, consumer_id, kind, event_id) DO UPDATE
       SET generation = excluded.generation, topic = excluded.topic, found_at = excluded.found_at,
           found_tick = greatest(outbox_discrepancy.found_tick, excluded.found_tick);

    -- After a short page this is null, which marks the report as imported.
    UPDATE outbox_verification v SET imported_to = items[most] WHERE v.report_id = report.report_id;
    RETURN unimported_report(name) IS NOT NULL;
END $$;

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
    -- logical one has other files. While a copy is refused because its original is running, the original goes on
    -- publishing, so the end of a refusal is a sign too.
    server  text := concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_relation_filepath('outbox_gate'),
                              (SELECT 'refused' FROM refusing_group()));
    latest  integer := (SELECT max(t.incarnation) FROM outbox_topic t WHERE t.destination = account.destination);
    current text := (SELECT d.topic FROM outbox_destination d WHERE d.destination = account.destination);
    -- Whether to verify all events. `account.server` is null at the first call, which only records the incarnation.
    whole   boolean := account.lost_start
                       OR account.server IS NOT NULL AND coalesce(account.incarnation, 1) <> latest;
    report  outbox_verification;
BEGIN
    -- A topic that is kept in PostgreSQL commits with its batch records, so it cannot lose an event that they list.
    IF is_log(current) THEN
        SELECT NULL, '{}'::text[], server, latest
          INTO account.report_id, account.former_topics, account.server, account.incarnation;
        RETURN;
    END IF;

    -- Relays had reported that the topic's settings were wrong, and no longer do.
    IF change_has_ended(account.destination) THEN
        DELETE FROM outbox_changed_destination c WHERE c.destination = account.destination;
        whole := true;
    END IF;

    SELECT * INTO report FROM outbox_verification v WHERE v.report_id = account.report_id;
    -- Start a verification. The last condition holds if retention has deleted a report that kept failing.
    IF whole OR account.server <> server OR lost_since IS NOT NULL
       OR account.report_id IS NOT NULL AND report.report_id IS NULL THEN
        -- After a change of server, queue the topics that were used since the account's incarnation, except those of a
        -- detached copy's original. Keep the queued topics, and that of an interrupted verification.
        account.former_topics := ARRAY(
            SELECT t.topic FROM outbox_topic t
             WHERE t.destination = account.destination AND t.incarnation >= coalesce(account.incarnation, 1)
               AND account.server <> server
               AND NOT is_log(t.topic)
               AND NOT EXISTS (SELECT FROM outbox_former_store f WHERE f.detached_tick > t.last_seen_tick)
             UNION
            SELECT unnest(account.former_topics || report.topic)
            EXCEPT
            VALUES (current), (NULL)
             ORDER BY 1);

        -- An unfinished verification is replaced by one that includes its range.
        UPDATE outbox_verification v SET state = 'FAILED', run = NULL, error = 'a later verification has replaced it'
         WHERE v.report_id = report.report_id AND v.state <> 'DONE';

        account.report_id := request_verification(
            account.destination, current, coalesce((SELECT max(position) FROM outbox_event), 0),
            -- `since`: null for all events. Otherwise ten minutes before the loss or the last examined event, but no
            -- later than the start of the replaced verification.
            CASE WHEN whole OR account.report_id IS NOT NULL AND report.since IS NULL THEN NULL
                 ELSE least(
                     report.since,
                     least(clock_timestamp(), lost_since,
                           (SELECT e.created_at FROM outbox_event e WHERE e.position < account.checked_below
                             ORDER BY e.position DESC LIMIT 1)) - interval '10 minutes',
                     -- With no checked event to go by, the whole topic is recent.
                     CASE WHEN NOT EXISTS (SELECT FROM outbox_event e WHERE e.position < account.checked_below)
                          THEN (SELECT r.expired_before FROM outbox_reconciliation r) END) END);
    -- Repeat a failed verification after half the time that it has taken so far, and at least 30 seconds. The ACLs of a
    -- former topic may be gone for good, so that is given up after a day.
    ELSIF report.state = 'FAILED'
        AND (report.topic = current OR report.requested_at > clock_timestamp() - interval '1 day') THEN
        UPDATE outbox_verification v SET state = 'PENDING', attempts = 0
         WHERE v.report_id = report.report_id
           AND (v.lease_until + greatest(interval '30 seconds', (v.lease_until - v.requested_at) / 2)
                < clock_timestamp()
                -- The clock was set back.
                OR v.lease_until > clock_timestamp() + interval '10 seconds');
    -- Continue with the next former topic. A last position of 0 expects no event.
    ELSIF report.state IN ('DONE', 'FAILED') AND account.former_topics <> '{}' THEN
        account.report_id := request_verification(account.destination, account.former_topics[1], 0, report.since);
        account.former_topics := account.former_topics[2:];
    -- All topics are done.
    ELSIF report.state IN ('DONE', 'FAILED') THEN
        account.report_id := NULL;
        account.topic_checked_at := coalesce(report.finished_at, clock_timestamp());
    END IF;

    IF account.incarnation <> latest THEN
        account.log_starts := '{}';
    END IF;

    account.lost_start := false;
    account.server := server;
    account.incarnation := latest;
END $$;

-- Opens an account at the position `start` for a destination, and for each of its subscriptions that has a filter. It
-- deletes the destination's other accounts with their discrepancies, and their filters if the subscription is gone.
CREATE OR REPLACE FUNCTION open_accounts(name text, start bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    WITH current (consumer_id) AS MATERIALIZED (
        SELECT '' COLLATE "C" FROM outbox_destination d WHERE d.destination = name
         UNION ALL
        SELECT s.consumer_id FROM outbox_subscriber s
         WHERE s.destination = name AND EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id)
    ), opened AS (
        INSERT INTO outbox_account (destination, consumer_id, checked_below)
        SELECT name, consumer_id, start FROM current ON CONFLICT DO NOTHING
    ), closed AS (
        DELETE FROM outbox_account a WHERE a.destination = name AND a.consumer_id NOT IN (TABLE current)
        RETURNING a.consumer_id
    ), filters AS (
        DELETE FROM inbox_filter f WHERE f.consumer_id = ANY (ARRAY(TABLE closed))
           AND NOT EXISTS (SELECT FROM inbox_subscription s WHERE s.consumer_id = f.consumer_id)
    )
    DELETE FROM outbox_discrepancy d
     WHERE EXISTS (TABLE closed) AND d.destination = name AND d.consumer_id IN (TABLE closed);
END $$;

-- Raises `closed_below`, under which no transaction can still add an event. It takes two calls: the first notes the
-- next position in `closing_below` and the open transactions in `writers`, and a later one finds that those have ended.
-- The delay also means that most events have arrived when they are examined.
CREATE OR REPLACE FUNCTION close_positions(INOUT account outbox_account) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF writers_ended(account.writers) THEN
        account.closed_below := account.closing_below;
        account.closing_below := coalesce((SELECT max(position) + 1 FROM outbox_event), 0);
        account.writers := CASE WHEN account.closing_below > account.closed_below THEN open_writers() ELSE '{}' END;
    END IF;
END $$;

-- Stores what a step has changed in an account.
CREATE OR REPLACE FUNCTION save_account(account outbox_account) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_account a
       SET (checked_below, in_transit, rechecked_to, undecidable,
            closed_below, closing_below, writers, server, incarnation,
            report_id, topic_checked_at, former_topics, lane_ends, advanced_at,
            unexplained_to, log_starts, lost_start, followed_at)
         = (account.checked_below, account.in_transit, account.rechecked_to, account.undecidable,
            account.closed_below, account.closing_below, account.writers, account.server, account.incarnation,
            account.report_id, account.topic_checked_at, account.former_topics, account.lane_ends, account.advanced_at,
            account.unexplained_to, account.log_starts, account.lost_start, account.followed_at)
     WHERE (a.destination, a.consumer_id) = (account.destination, account.consumer_id);
END $$;

-- Takes one step for a destination and its subscriptions, and returns whether another is due at once. `most` bounds
-- each part of the step, `compacted` says whether the topic is compacted, and `end_offsets` is for `follow_offsets`. An
-- idle call writes nothing, and a call beside another process's does nothing. It needs READ COMMITTED, so that it sees
-- the events of the transactions that `close_positions` has found to have ended.
--
-- The planner settings keep every lookup on an index, so that a step's cost does not grow with the tables.
CREATE OR REPLACE FUNCTION reconcile(name text, compacted boolean, most integer, end_offsets bigint[] DEFAULT '{}')
    RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off SET work_mem = '16MB' SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    start   bigint := coalesce((SELECT start_position FROM outbox_reconciliation), 0);
    before  outbox_account;
    account outbox_account;
    bound   bigint;
    step    record;
    more    boolean := false;
BEGIN
    -- Do nothing during an import of layout 1, which draws its positions in one transaction and fills them later.
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name))
       OR EXISTS (SELECT FROM layout1_plan)
       OR is_retired(name) THEN
        RETURN false;
    END IF;

    PERFORM open_accounts(name, start);

    -- The publication's empty `consumer_id` sorts first, and no subscription overtakes it.
    FOR before IN SELECT * FROM outbox_account a WHERE a.destination = name ORDER BY a.consumer_id LOOP
        account := before;
        account.checked_below := greatest(account.checked_below, start);

        -- The publication's account also watches the topic, and sets the bound below which events are examined.
        IF account.consumer_id = '' THEN
            step := follow_offsets(account, end_offsets);
            account := watch_topic(step.account, step.lost_since);
            more := import_report(name, most);
            IF account.lane_ends <> before.lane_ends THEN
                account.followed_at := clock_timestamp();
            END IF;

            account := close_positions(account);
            bound := account.closed_below;
            account.unexplained_to := clear_unexplained(account, most);
        END IF;

        -- Recheck the known discrepancies, and then examine new events.
        step := clear_discrepancies(account, most);
        account := advance_account(step.account, bound, compacted, most);

        -- Continue at once if discrepancies are clearing and more are left, if a long list of events in transit has
        -- shrunk by over half a page, or if new events remain and the account has room.
        more := more
             OR step.cleared AND account.rechecked_to > 0
             OR cardinality(before.in_transit) > greatest(most, cardinality(account.in_transit) + most / 2)
             OR account.checked_below < bound AND cardinality(account.in_transit) < 10000;

        -- The subscriptions stop where the publication has.
        IF account.consumer_id = '' THEN
            bound := account.checked_below;
        END IF;

        IF (account.checked_below, account.closing_below) <> (before.checked_below, before.closing_below) THEN
            account.advanced_at := clock_timestamp();
        END IF;

        IF account IS DISTINCT FROM before THEN
            PERFORM save_account(account);
        END IF;
    END LOOP;

    PERFORM merge_discrepancy_counts(name);
    RETURN more;
END $$;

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
    SELECT 0, v.destination, '', 'UNEXPLAINED', r.id, v.topic, r.partition, r.record_offset, r.fingerprint
      FROM outbox_verification v,
           unnest(destinations, ids, partitions, offsets, timestamps, fingerprints)
               AS r (destination, id, partition, record_offset, millis, fingerprint)
     WHERE v.report_id = report AND r.destination = v.destination
       AND r.millis >= (SELECT extract(epoch FROM expired_before) * 1000 FROM outbox_reconciliation)
       AND NOT EXISTS (SELECT FROM outbox_account a
                        WHERE (a.destination, a.consumer_id) = (v.destination, '') AND a.shared_topic)
       AND NOT explains_record(r.id, r.fingerprint)
        ON CONFLICT DO NOTHING
$$;

-- Calls `record_unexplained_contents` without fingerprints, for relays up to version 0.1.4.
CREATE OR REPLACE FUNCTION record_unexplained(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT record_unexplained_contents(report, destinations, ids, partitions, offsets, timestamps, NULL) $$;

-- Accounts for the events that retention is about to delete, which were resolved before `cutoff`. It advances
-- `expired_before`, so that their records are not reported as unexplained. Each account adds those that it has not
-- examined, or that are in transit, to its count `expired`.
CREATE OR REPLACE FUNCTION note_expiry(positions bigint[], cutoff timestamptz) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    affected text[];
BEGIN
    IF positions <> '{}' IS NOT TRUE THEN
        RETURN;
    END IF;

    -- The minute allows for the difference between the database's clock and the relay's.
    UPDATE outbox_reconciliation SET expired_before = greatest(expired_before, cutoff + interval '1 minute');
    -- The destinations that have no account yet, or one that may lack a result for these events.
    affected := ARRAY(
        SELECT DISTINCT d.destination FROM outbox_destination d LEFT JOIN outbox_account a USING (destination)
         WHERE (a.destination IS NULL OR a.checked_below <= (SELECT max(one) FROM unnest(positions) AS one)
                OR EXISTS (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions)))
           AND NOT is_retired(d.destination) ORDER BY 1);

    -- Excludes `reconcile`. Ordered row locks would not prevent a deadlock with it, because a transaction calls this
    -- repeatedly.
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name))
      FROM unnest(affected) AS name;
    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', r.start_position FROM unnest(affected) AS name, outbox_reconciliation r ON CONFLICT DO NOTHING;

    UPDATE outbox_account a SET expired = a.expired + counted.events
      FROM (SELECT a.destination, a.consumer_id, (
                SELECT count(*) FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE c.destination = a.destination AND e.position = ANY (ARRAY(
                        SELECT one FROM unnest(positions) AS one WHERE one >= a.checked_below
                         UNION (SELECT unnest(a.in_transit) INTERSECT SELECT unnest(positions))))) AS events
              FROM outbox_account a WHERE a.destination = ANY (affected) OFFSET 0) AS counted
     WHERE (a.destination, a.consumer_id) = (counted.destination, counted.consumer_id) AND counted.events > 0;
END $$;

-- Exempts the events of an import of layout 1 from reconciliation, once they are all imported. They may have no
-- delivery history, and layout 1 deleted events by its own retention.
CREATE OR REPLACE FUNCTION skip_imported_events() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)),
           expired_before = greatest(expired_before, clock_timestamp());
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_imported_events AFTER UPDATE OF phase ON layout1_import FOR EACH ROW
    WHEN (old.phase = 'EVENTS' AND new.phase <> 'EVENTS') EXECUTE FUNCTION skip_imported_events();

-- Restarts reconciliation after the existing events when `countersign outbox detach` gives a copy of a database its own
-- store id. The original answers for the inherited events, and for the findings of the inherited reports.
CREATE OR REPLACE FUNCTION skip_inherited_events() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    UPDATE outbox_reconciliation
       SET start_position = greatest(start_position, (SELECT max(position) + 1 FROM outbox_event)),
           expired_before = clock_timestamp();
    PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(destination))
      FROM outbox_destination;
    DELETE FROM outbox_account;
    DELETE FROM outbox_discrepancy;
    UPDATE outbox_verification SET imported_to = NULL;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER skip_inherited_events AFTER UPDATE OF store_id ON outbox_gate FOR EACH ROW
    WHEN (old.store_id <> new.store_id) EXECUTE FUNCTION skip_inherited_events();
