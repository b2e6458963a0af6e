-- The reconciliation job, which checks that every event reached its topic and its subscriptions. It examines each event
-- once, in the order of positions, and keeps rechecking those that have not arrived.
--
-- Entry points, and their callers:
-- - `observe_log`, and then `reconcile`: the relay, every ten seconds for each destination. Start at `reconcile`.
-- - `record_unexplained_contents`: a running verification.
-- - `note_expiry`: retention.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - An account (`outbox_account`) is the progress of one check: of a subscription, or of the destination's publication
--   if `consumer_id` is empty. Events below its watermark, `checked_below`, have been examined. Those that may still
--   arrive are in transit.
-- - A discrepancy is an event that reconciliation found missing, or a record that no event explains.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
-- - An incarnation (`outbox_topic`) is one lifetime of a topic, from its creation to its replacement.
-- - A tick is a value of the logical clock, which orders actions even if the real clock is set back.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- The subscriptions that read, or have read, a topic of each destination.
CREATE OR REPLACE VIEW outbox_subscriber AS
SELECT DISTINCT t.destination, s.consumer_id
  FROM (SELECT destination, topic FROM outbox_topic UNION
        SELECT destination, topic COLLATE "C" FROM outbox_destination) AS t
  JOIN inbox_subscription s USING (topic);

-- Deletes the discrepancies of one page whose events have arrived, or were resolved or erased, and returns whether
-- there were any. An acknowledged one is deleted too, so that the table does not outgrow the outbox.
CREATE OR REPLACE FUNCTION clear_discrepancies(INOUT account outbox_account, most integer, OUT cleared boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The row comparison and the order rule out the primary key, which has the rows of all accounts in between.
    page     bigint[] := ARRAY(SELECT d.position FROM outbox_discrepancy d
                                WHERE d.destination = account.destination AND d.consumer_id <= account.consumer_id
                                  AND (d.consumer_id, d.position) > (account.consumer_id, account.rechecked_to)
                                  AND d.position > 0
                                ORDER BY d.consumer_id, d.position LIMIT most);
    arrived  bigint[];
BEGIN
    account.rechecked_to := coalesce(page[most], 0);
    cleared := false;
    IF page = '{}' THEN
        RETURN;
    ELSIF account.consumer_id <> '' THEN
        arrived := positions_except(page, ARRAY(SELECT position
                                                  FROM unresolved_events(unconsumed_events(account.consumer_id, page))))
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
        DELETE FROM outbox_discrepancy d
         WHERE d.position = ANY (page) AND (d.destination, d.consumer_id) = (account.destination, '')
           AND NOT EXISTS (SELECT FROM unresolved_events(ARRAY[d.position]) AS u
                            WHERE u.pending OR CASE d.kind
                                                    WHEN 'NOT_PUBLISHED' THEN d.position NOT IN (SELECT unnest(arrived))
                                                           ELSE u.generation <= d.generation
                                                         AND NOT is_verified_later(d) END);
    END IF;
    cleared := FOUND;
END $$;

-- Deletes the unexplained records of one page whose events have been appended, and returns where the next page starts.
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

-- Examines up to `most` of an account's events in transit, in rotation, and as many new ones below `bound`. With 10,000
-- events in transit the watermark waits, which bounds the size of the account.
CREATE OR REPLACE FUNCTION advance_account(INOUT account outbox_account, bound bigint, compacted boolean, most integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    low     bigint := account.checked_below;
    wanted  text[] := ARRAY(SELECT c.contract_id FROM outbox_contract c WHERE c.destination = account.destination);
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
-- acknowledgement reuses an offset, or one of `end_offsets` (by partition; may be empty) is below an earlier one.
-- `lost_since` is then the time from which events may be lost. A deduplicated retry can look the same, so this is only
-- a reason to verify the topic.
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
            SELECT b.last_position, b.acknowledged_tick AS tick, o.lowest, o.highest
              FROM outbox_acknowledged_batch b,
                   LATERAL (SELECT min(one) AS lowest, max(one) AS highest FROM unnest(b.offsets) AS one
                             WHERE one >= 0) AS o
             WHERE b.lane = known.lane AND b.last_position > known.position AND b.last_position < account.checked_below
        ), ordered AS (
            SELECT b.*, lag(b.highest) OVER (ORDER BY b.tick) AS previous
              FROM (SELECT tick, lowest, highest FROM batch UNION ALL
                    SELECT known.tick, known.highest, known.highest) AS b
             WHERE b.highest IS NOT NULL AND b.tick > first_tick
        )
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
            -- The last surviving batch is found by reading the lost ones, so after a large loss everything is verified.
            lost_since := least(lost_since, coalesce(
                (SELECT e.created_at FROM outbox_event e WHERE seen.peak - lost_from <= 100000 AND e.position = (
                    SELECT b.last_position FROM outbox_acknowledged_batch b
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

-- Takes what a relay has seen of a destination's topic `age` ago, before it calls `reconcile`. `starts` has each
-- partition's start offset, or 0 where compaction may explain it. If one has passed an event that is younger than
-- `retention`, and no former setting explains that, the topic is verified. Returns whether the end offsets that were
-- read with them can be compared with `lane_ends`.
CREATE OR REPLACE FUNCTION observe_log(
    name text, shared boolean, topic_name text, cluster text, id text, starts bigint[], retention interval, age interval
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    expiry  timestamptz := coalesce(clock_timestamp() - retention, '-infinity');
    young   timestamptz;
    account outbox_account;
    latest  outbox_topic;
    moved   integer[];
    low     bigint;
BEGIN
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) OR is_retired(name) THEN
        RETURN false;
    END IF;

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

    FOR young, moved IN
        -- The minute allows for the difference between the database's clock and the brokers'.
        SELECT greatest(expiry, explained_until(latest, l.partition, starts[l.partition + 1])) + interval '1 minute',
               array_agg(l.lane)
          FROM outbox_lane l
         WHERE l.destination = name
           AND starts[l.partition + 1] NOT IN (0, coalesce(account.log_starts[l.partition + 1], 0)) GROUP BY 1
    LOOP
        low := greatest(position_at(young), (SELECT min(position) FROM outbox_event),
                        (SELECT start_position FROM outbox_reconciliation),
                        CASE WHEN latest.incarnation > 1 THEN latest.after_position + 1 END);

        -- A lost prefix includes the oldest young batch. It is found by position or, if its events were sent late or
        -- again, by time.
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

-- The oldest report on a destination's topic whose missing events are not discrepancies yet, whoever requested it.
CREATE OR REPLACE FUNCTION unimported_report(name text) RETURNS text LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT v.report_id FROM outbox_verification v JOIN outbox_destination d USING (destination, topic)
     WHERE v.destination = name AND v.state = 'DONE' AND v.imported_to IS NOT NULL AND v.missing + v.different > 0
     ORDER BY v.requested_tick LIMIT 1
$$;

-- Turns up to `most` items of that report into discrepancies, and returns whether more are left. Acknowledged ones stay
-- so.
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

    UPDATE outbox_verification v SET imported_to = items[most] WHERE v.report_id = report.report_id;
    RETURN unimported_report(name) IS NOT NULL;
END $$;

-- Starts a verification: of all stored events after a change of topic, a period with wrong settings or the loss of a
-- log's start, and of the recent ones after a sign of a restore, a failover or records that were lost since
-- `lost_since`. One that failed is repeated with a growing delay.
--
-- Transactions that a restore lost may have been published before a move, so the former topics are searched afterwards.
-- Such a verification expects no event, and therefore finds only unexplained records.
DROP FUNCTION IF EXISTS watch_topic(outbox_account, timestamptz, integer);
CREATE OR REPLACE FUNCTION watch_topic(INOUT account outbox_account, lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- A promoted standby or a physical restore has another start time, and a logical one has other files. While a
    -- database is refused, its original goes on publishing, so the end of a refusal is a sign too.
    server  text := concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_relation_filepath('outbox_gate'),
                              (SELECT 'refused' FROM refusing_group()));
    latest  integer := (SELECT max(t.incarnation) FROM outbox_topic t WHERE t.destination = account.destination);
    current text := (SELECT d.topic FROM outbox_destination d WHERE d.destination = account.destination);
    whole   boolean := account.lost_start OR account.server IS NOT NULL AND coalesce(account.incarnation, 1) <> latest;
    report  outbox_verification;
BEGIN
    -- A log commits with its batch records, so it cannot lose an event that they list.
    IF is_log(current) THEN
        SELECT NULL, '{}'::text[], server, latest
          INTO account.report_id, account.former_topics, account.server, account.incarnation;
        RETURN;
    END IF;

    IF change_has_ended(account.destination) THEN
        DELETE FROM outbox_changed_destination c WHERE c.destination = account.destination;
        whole := true;
    END IF;

    SELECT * INTO report FROM outbox_verification v WHERE v.report_id = account.report_id;
    -- The last condition holds if retention has deleted a report that kept failing.
    IF whole OR account.server <> server OR lost_since IS NOT NULL
       OR account.report_id IS NOT NULL AND report.report_id IS NULL THEN
        account.former_topics := ARRAY(
            SELECT t.topic FROM outbox_topic t
             WHERE t.destination = account.destination AND t.incarnation >= coalesce(account.incarnation, 1)
               AND account.server <> server
               AND NOT is_log(t.topic)
               AND NOT EXISTS (SELECT FROM outbox_former_store f WHERE f.detached_tick > t.last_seen_tick)
             UNION SELECT unnest(account.former_topics || report.topic) EXCEPT VALUES (current), (NULL) ORDER BY 1);

        -- An unfinished verification is replaced by one that includes its range.
        UPDATE outbox_verification v SET state = 'FAILED', run = NULL, error = 'a later verification has replaced it'
         WHERE v.report_id = report.report_id AND v.state <> 'DONE';

        account.report_id := request_verification(account.destination, current,
                                                  coalesce((SELECT max(position) FROM outbox_event), 0),
            CASE WHEN whole OR account.report_id IS NOT NULL AND report.since IS NULL THEN NULL ELSE least(report.since,
                  least(clock_timestamp(), lost_since,
                        (SELECT e.created_at FROM outbox_event e WHERE e.position < account.checked_below
                          ORDER BY e.position DESC LIMIT 1)) - interval '10 minutes',
                  -- With no checked event to go by, the whole topic is recent.
                  CASE WHEN NOT EXISTS (SELECT FROM outbox_event e WHERE e.position < account.checked_below)
                       THEN (SELECT r.expired_before FROM outbox_reconciliation r) END) END);
    -- The ACLs of a former topic may be gone for good, so it is given up after a day.
    ELSIF report.state = 'FAILED'
        AND (report.topic = current OR report.requested_at > clock_timestamp() - interval '1 day') THEN
        UPDATE outbox_verification v SET state = 'PENDING', attempts = 0
         WHERE v.report_id = report.report_id
           AND (v.lease_until + greatest(interval '30 seconds',
                                         (v.lease_until - v.requested_at) / 2) < clock_timestamp()
                -- The clock was set back.
                OR v.lease_until > clock_timestamp() + interval '10 seconds');
    ELSIF report.state IN ('DONE', 'FAILED') AND account.former_topics <> '{}' THEN
        account.report_id := request_verification(account.destination, account.former_topics[1], 0, report.since);
        account.former_topics := account.former_topics[2:];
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

-- Opens an account at `start` for a destination and for each of its subscriptions. Deletes the other accounts, with
-- their discrepancies.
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
-- latest position and the open writers, and a later one finds that those have ended. The delay also means that most
-- events have arrived when they are examined.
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

-- One bounded step for a destination and its subscriptions. Returns whether another is due at once. An idle call writes
-- nothing, and a call beside another process's does nothing. Needs READ COMMITTED.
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
    -- Wait for an import of layout 1, which draws its positions in one transaction and fills them in later ones.
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name))
       OR EXISTS (SELECT FROM layout1_plan)
       OR is_retired(name) THEN
        RETURN false;
    END IF;

    PERFORM open_accounts(name, start);

    -- Publication comes first, and no subscription overtakes it.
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

        -- Continue at once if discrepancies or events in transit are clearing, or new events
        -- remain.
        more := more OR step.cleared AND account.rechecked_to > 0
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

-- Reports those of a verification's records that name its destination, have no event, and were written too late for
-- retention to have deleted it. Timestamps are in Unix milliseconds. `matches_fingerprint` defines the fingerprints.
CREATE OR REPLACE FUNCTION record_unexplained_contents(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[],
    fingerprints text[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition, record_offset,
                                    fingerprint)
    SELECT 0, v.destination, '', 'UNEXPLAINED', r.id, v.topic, r.partition, r.record_offset, r.fingerprint
      FROM outbox_verification v,
           unnest(destinations, ids, partitions, offsets, timestamps,
                  fingerprints) AS r (destination, id, partition, record_offset, millis, fingerprint)
     WHERE v.report_id = report AND r.destination = v.destination
       AND r.millis >= (SELECT extract(epoch FROM expired_before) * 1000 FROM outbox_reconciliation)
       AND NOT EXISTS (SELECT FROM outbox_account a
                        WHERE (a.destination, a.consumer_id) = (v.destination, '') AND a.shared_topic)
       AND NOT explains_record(r.id, r.fingerprint)
        ON CONFLICT DO NOTHING
$$;

-- The same by id alone, for relays up to 0.1.4.
CREATE OR REPLACE FUNCTION record_unexplained(
    report text, destinations text[], ids text[], partitions integer[], offsets bigint[], timestamps bigint[]
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT record_unexplained_contents(report, destinations, ids, partitions, offsets, timestamps, NULL) $$;

-- Called by retention before it deletes events that were resolved before `cutoff`. Counts those without a result.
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

-- Imported events may have no delivery history, and layout 1 deleted events by its own retention.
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

-- A copy that gets its own store id owes nothing for the events that it inherited.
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
