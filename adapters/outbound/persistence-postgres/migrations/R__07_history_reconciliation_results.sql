-- Shows the results of reconciliation, and lets operators act on them. Reconciliation is the background job that checks
-- that every event reached its topic and its subscriptions (R__07_history_reconciliation_job.sql).
--
-- Entry points, and their callers:
-- - `reconciliation_status`, `stalled_accounts` and `open_discrepancies`: the status and the operator API.
-- - `repair_discrepancies`, `acknowledge_discrepancies` and `waive_verifications`: operator actions.
-- - `count_discrepancies`: triggers on `outbox_discrepancy`. `merge_discrepancy_counts`: the reconciliation job.
--
-- A discrepancy (`outbox_discrepancy`) has one of these kinds:
-- - NOT_PUBLISHED: the event is no longer pending, but no acknowledgement from the broker is recorded.
-- - NOT_IN_TOPIC: a verification did not find the event in its topic, or found other content.
-- - NOT_CONSUMED: a subscription has read past the event, and has no trace of it.
-- - UNEXPLAINED: the topic has a record whose event is not in the outbox. Its `position` is 0.
--
-- It is open while `acknowledged_at` is null; an operator acknowledges it to accept the loss. `resent_at` is the time
-- of the latest repair, or null. A repair leaves it open: the job deletes the row once the event has arrived.
--
-- Counting: a large loss makes `count(*)` too slow for the status, and writers would queue on a single counter row.
-- Triggers therefore only insert increments into `outbox_discrepancy_count`. A count is the sum of `change` for a
-- destination, consumer, kind and `acknowledged`. The job merges the increments.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A destination is a named target of events, which is bound to one topic at a time.
-- - A subscription (`consumer_id`) is a named consumer of a topic.
-- - An account (`outbox_account`) is the progress of one check: of a subscription, or of the destination's publication
--   if `consumer_id` is empty. Events below its watermark, `checked_below`, have been examined. Those of them that may
--   still arrive are listed in `in_transit`.
-- - A verification (`outbox_verification`) reads a topic itself and compares it with the outbox's events from the time
--   `since` (null for all) up to `last_position`. Its result is a report. `requested_tick` orders verifications.
-- - An event's requeue horizon, which its contract sets, is how long after its append it may still be sent.
-- - A republish is a background operator action (a row of `outbox_bulk`) that sends delivered events again, by key.
-- - `num_nulls(acknowledged_at) = 1` means "open". It is the predicate of the partial index `outbox_discrepancy_open`,
--   spelled oddly so that only the statements that repeat it can use that index. The table is usually empty, and its
--   statistics cannot guide the planner.
-- - `OFFSET 0` stops the planner from flattening a subquery, so that it runs as written: usually as one index lookup
--   for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Records a statement's effect on the counts: plus the rows that it added, and minus those that it removed. An update
-- does both, which moves an acknowledged discrepancy to its new count.
CREATE OR REPLACE FUNCTION count_discrepancies() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF TG_OP <> 'DELETE' THEN
        INSERT INTO outbox_discrepancy_count
        SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, count(*) FROM added GROUP BY 1, 2, 3, 4;
    END IF;
    IF TG_OP <> 'INSERT' THEN
        INSERT INTO outbox_discrepancy_count
        SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, -count(*) FROM removed GROUP BY 1, 2, 3, 4;
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER count_inserted AFTER INSERT ON outbox_discrepancy REFERENCING NEW TABLE AS added
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();
CREATE OR REPLACE TRIGGER count_updated AFTER UPDATE ON outbox_discrepancy
    REFERENCING OLD TABLE AS removed NEW TABLE AS added
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();
CREATE OR REPLACE TRIGGER count_deleted AFTER DELETE ON outbox_discrepancy REFERENCING OLD TABLE AS removed
    FOR EACH STATEMENT EXECUTE FUNCTION count_discrepancies();

-- Rebuild the counts whenever this file is installed. They are exact, because creating the triggers has locked out all
-- writers until the transaction ends.
DELETE FROM outbox_discrepancy_count;
INSERT INTO outbox_discrepancy_count
SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, count(*) FROM outbox_discrepancy
 GROUP BY 1, 2, 3, 4;

-- Replaces the increments of the destination `name` with one row for each positive count, which keeps the sums cheap.
-- It writes nothing if every count has a single row already.
CREATE OR REPLACE FUNCTION merge_discrepancy_counts(name text) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH merged AS (
        DELETE FROM outbox_discrepancy_count
         WHERE destination = name
           AND EXISTS (SELECT FROM outbox_discrepancy_count WHERE destination = name
                        GROUP BY consumer_id, kind, acknowledged HAVING count(*) > 1)
        RETURNING *
    )
    INSERT INTO outbox_discrepancy_count
    SELECT destination, consumer_id, kind, acknowledged, sum(change) FROM merged GROUP BY 1, 2, 3, 4
    HAVING sum(change) > 0
$$;

-- Returns the number of open discrepancies for each kind and account that has any. The groups come from the
-- discrepancies themselves, and only their sizes from the counts. A count that a partial restore has falsified can
-- therefore neither hide a group nor invent one.
CREATE OR REPLACE FUNCTION discrepancy_groups()
    RETURNS TABLE (kind text, destination text, consumer_id text, open bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
    -- A skip scan of `outbox_discrepancy_open`: each step jumps to the next group, without reading the rows between.
    WITH RECURSIVE found AS (
        (SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d WHERE num_nulls(d.acknowledged_at) = 1
          ORDER BY 1, 2, 3 LIMIT 1)
         UNION ALL
        SELECT next.* FROM found f CROSS JOIN LATERAL (
            SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d
             WHERE num_nulls(d.acknowledged_at) = 1
               AND (d.kind, d.destination, d.consumer_id) > (f.kind, f.destination, f.consumer_id)
             ORDER BY 1, 2, 3 LIMIT 1) AS next
    )
    -- A group that was found has at least one row, whatever its count says.
    SELECT f.*, (SELECT greatest(sum(c.change), 1)::bigint FROM outbox_discrepancy_count c
                  WHERE (c.destination, c.consumer_id, c.kind) = (f.destination, f.consumer_id, f.kind)
                    AND NOT c.acknowledged)
      FROM found f
$$;

-- Returns the state of each account, including those that cannot be checked. Retired destinations are left out.
--
-- - `destination`: null for a subscription that reads no topic of this outbox.
-- - `consumer_id`: null for the destination's publication.
-- - `checked_through`: the append time of the last examined event, in Unix microseconds; null if there is none.
-- - `behind`: the age of the first event that is not examined yet, in microseconds; null if there is none.
-- - `in_transit`: the number of examined events that may still arrive.
-- - `missing` and `unexplained`: the open discrepancies with and without an event.
-- - `acknowledged`: the discrepancies that operators have accepted.
-- - `undecidable`: the events for which there is no usable evidence either way.
-- - `expired`: the events that retention deleted before they had a result.
-- - `not_checked`: null, or why the account is not checked:
--   - FOREIGN_TOPIC: the subscription's topic belongs to no destination of this outbox.
--   - NO_FILTER: the subscription has not recorded which contracts (event types) it accepts.
--   - NOT_STARTED: the job has not processed the account yet.
-- - `topic_checking`: whether the job awaits a verification, or has yet to turn a report into discrepancies.
-- - `topic_error`: why the awaited verification has failed, or null.
-- - `topic_checked_at`: when the job's last verification ended, in Unix microseconds.
-- - `stall`: null, or why the account has been stuck on an event that is over ten minutes old:
--   - OLD_TOPIC: the destination has moved, and the subscription does not read its new topic.
--   - FULL: 10,000 events are in transit, which is the limit at which `advance_account` stops the watermark.
CREATE OR REPLACE FUNCTION reconciliation_status() RETURNS TABLE (
    destination text, consumer_id text, checked_through bigint, behind bigint, in_transit bigint, missing bigint,
    unexplained bigint, acknowledged bigint, undecidable bigint, expired bigint, not_checked text,
    topic_checking boolean, topic_error text, topic_checked_at bigint, stall text
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH subject (destination, consumer_id) AS (
        -- The accounts that should exist: one for each destination's publication, and one for each subscription.
        SELECT d.destination, '' COLLATE "C" FROM outbox_destination d
         UNION
        SELECT o.destination, s.consumer_id FROM inbox_subscription s LEFT JOIN outbox_subscriber o USING (consumer_id)
    ), counted AS MATERIALIZED (
        -- The discrepancies of each account. The first branch gives the open ones, and the second the
        -- acknowledged ones.
        SELECT destination, consumer_id, sum(open) FILTER (WHERE kind <> 'UNEXPLAINED')::bigint AS missing,
               sum(open) FILTER (WHERE kind = 'UNEXPLAINED')::bigint AS unexplained,
               greatest(sum(acknowledged), 0)::bigint AS acknowledged
          FROM (SELECT *, 0 AS acknowledged FROM discrepancy_groups()
                 UNION ALL
                SELECT c.kind, c.destination, c.consumer_id, 0, c.change FROM outbox_discrepancy_count c
                 WHERE c.acknowledged) AS counts
         GROUP BY destination, consumer_id
    ), undecided AS MATERIALIZED (
        -- A report's unknown events are those that it could not judge. They count until a later report covers its
        -- range. Reports can overlap, so the largest number is taken instead of the sum.
        SELECT v.destination, max(unknown_events(v)) AS events FROM outbox_verification v
         WHERE v.state = 'DONE' AND unknown_events(v) > 0
           AND NOT EXISTS (SELECT FROM outbox_verification later
                            WHERE (later.destination, later.state) = (v.destination, 'DONE')
                              AND later.requested_tick > v.requested_tick
                              AND later.last_position >= v.last_position
                              AND (later.since IS NULL OR later.since <= v.since))
         GROUP BY v.destination
    )
    SELECT s.destination,
           nullif(s.consumer_id, ''),
           -- checked_through. Events below `start_position` are exempt from reconciliation.
           (SELECT (extract(epoch FROM e.created_at) * 1000000)::bigint FROM outbox_event e
             WHERE e.position < a.checked_below AND e.position >= (SELECT start_position FROM outbox_reconciliation)
             ORDER BY e.position DESC LIMIT 1),
           -- behind. It stays positive if the clock was set back.
           (SELECT greatest((extract(epoch FROM statement_timestamp() - e.created_at) * 1000000)::bigint, 1)
              FROM outbox_event e
             WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1),
           coalesce(cardinality(a.in_transit), 0)::bigint,  -- in_transit
           coalesce(c.missing, 0),
           coalesce(c.unexplained, 0),
           coalesce(c.acknowledged, 0),
           -- undecidable. The unknown events of reports count for the publication only.
           coalesce(a.undecidable, 0) + coalesce(
               (SELECT u.events FROM undecided u WHERE u.destination = s.destination AND s.consumer_id = ''), 0),
           coalesce(a.expired, 0),
           -- not_checked. The job sets `server` when it first processes a publication's account.
           CASE WHEN s.destination IS NULL THEN 'FOREIGN_TOPIC'
                WHEN s.consumer_id <> '' AND NOT EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id)
                THEN 'NO_FILTER'
                WHEN a.destination IS NULL
                  OR a.consumer_id = '' AND a.server IS NULL THEN 'NOT_STARTED' END,
           -- topic_checking
           a.report_id IS NOT NULL
           OR s.consumer_id = '' AND unimported_report(s.destination) IS NOT NULL,
           -- topic_error. Retention can delete a verification that keeps failing.
           CASE WHEN a.report_id IS NOT NULL AND v.state IS DISTINCT FROM 'DONE'
                THEN CASE WHEN v.report_id IS NULL THEN 'the verification has expired' ELSE v.error END END,
           -- topic_checked_at
           (extract(epoch FROM a.topic_checked_at) * 1000000)::bigint,
           -- stall. The first branch reports none while an operator's pause explains the backlog.
           CASE WHEN EXISTS (
                        SELECT FROM inbox_pause p
                         WHERE p.consumer_id = s.consumer_id
                           -- Paused: the pause is still in force, or ended less than ten minutes ago.
                           AND (coalesce(p.resumed_at, 'infinity') > statement_timestamp() - interval '10 minutes'
                                -- Catching up: the account has advanced in the last ten minutes, and its next event
                                -- dates from before the pause's end plus the pause's length. The extra time covers the
                                -- events that arrive while the pause's backlog is consumed.
                                OR a.advanced_at > statement_timestamp() - interval '10 minutes'
                                   AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below
                                         ORDER BY e.position LIMIT 1)
                                       < p.resumed_at + (p.resumed_at - p.paused_at)))
                THEN NULL
                -- OLD_TOPIC: a subscription has events in transit, but does not read the destination's current topic. A
                -- consumer subscribes to the new topic only once it has finished the old one. `moved_to` is set for the
                -- topics that it has left.
                WHEN s.consumer_id <> '' AND a.in_transit <> '{}'
                 AND NOT EXISTS (
                        SELECT FROM outbox_destination d JOIN inbox_subscription i ON i.topic = d.topic COLLATE "C"
                         WHERE d.destination = s.destination AND i.consumer_id = s.consumer_id AND i.moved_to IS NULL)
                 -- One of those events is over ten minutes old, which rules out a brief delay. The first entry is a
                 -- sample and need not be the oldest: `advance_account` sorts the entries that it has checked by
                 -- position, but rotates those that it has not reached to the front.
                 AND EXISTS (SELECT FROM outbox_event e
                              WHERE e.position = a.in_transit[1]
                                AND e.created_at < statement_timestamp() - interval '10 minutes')
                THEN 'OLD_TOPIC'
                -- FULL: `in_transit` is at its limit, which stops the watermark, and the first event that is not
                -- examined yet is over ten minutes old, which rules out a brief burst.
                WHEN cardinality(a.in_transit) >= 10000
                 AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below
                       ORDER BY e.position LIMIT 1)
                     < statement_timestamp() - interval '10 minutes'
                THEN 'FULL' END
      FROM subject s
      LEFT JOIN outbox_account a USING (destination, consumer_id)
      LEFT JOIN counted c USING (destination, consumer_id)
      LEFT JOIN outbox_verification v ON v.report_id = a.report_id
     WHERE NOT is_retired(s.destination)
     ORDER BY s.destination, s.consumer_id
$$;

-- Returns the destinations whose publication watermark is ten minutes behind and has not moved for a minute. The
-- watermark waits for open transactions that have drawn a position (`outbox_account.writers`), because they may still
-- commit an event below it. `writers` describes up to five of them, by the columns that an unprivileged role can see.
-- It is null if none is open.
CREATE OR REPLACE FUNCTION stalled_accounts() RETURNS TABLE (destination text, writers text)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    SELECT a.destination, nullif(array_to_string(ARRAY(
               SELECT coalesce('prepared transaction ' || quote_literal(min(p.gid)),
                               format('the transaction of backend %s (user %s, application %L)', min(l.pid),
                                      min(s.usename), min(s.application_name)))
                 FROM pg_locks l
                 LEFT JOIN pg_stat_activity s USING (pid)
                 LEFT JOIN pg_prepared_xacts p ON p.transaction = l.transactionid AND l.pid IS NULL
                -- After a restart, a prepared transaction has a new virtual id, `-1/...`, so any such writer counts.
                WHERE l.virtualtransaction = ANY (ARRAY(
                        SELECT open FROM unnest(open_writers()) AS open
                         WHERE open = ANY (a.writers) OR open LIKE '-1/%'))
                GROUP BY l.virtualtransaction ORDER BY 1 LIMIT 5), ' and '), '')
      FROM outbox_account a
     WHERE a.consumer_id = '' AND NOT is_retired(a.destination)
       -- A time in the future is from before the clock was set back, and is not recent either.
       AND a.advanced_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp() + interval '1 minute'
       AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
           < clock_timestamp() - interval '10 minutes'
$$;

-- Returns whether a discrepancy matches an operator's filter, a JSON object with the optional members `destinations`
-- (an array), `subscription`, `kind` and `event` (an event id). `IS NOT FALSE` lets a null on either side match.
CREATE OR REPLACE FUNCTION matches_discrepancy(d outbox_discrepancy, filter jsonb) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? d.destination)
       AND (d.consumer_id = filter ->> 'subscription') IS NOT FALSE
       AND (d.kind = filter ->> 'kind') IS NOT FALSE
       AND (d.event_id = filter ->> 'event') IS NOT FALSE
$$;

-- Returns whether the event at this position is past its requeue horizon; null if it does not exist.
CREATE OR REPLACE FUNCTION is_past_horizon(event bigint) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT e.created_at + c.requeue_horizon <= statement_timestamp()
      FROM countersign.outbox_event e JOIN countersign.outbox_contract c USING (contract_id, payload_version)
     WHERE e.position = event
$$;

-- Returns up to `most` open discrepancies of each kind and account that match a filter: first those that were never
-- resent, by position, and then those that were resent longest ago. `recent` skips the events that are past their
-- requeue horizon, and unexplained records. If the filter names an event, neither `most` nor `recent` applies.
CREATE OR REPLACE FUNCTION open_discrepancies(filter jsonb, recent boolean, most integer)
    RETURNS SETOF outbox_discrepancy
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off
    SET jit = off
AS $$
    -- With an event id, use the index by event. Without one, this branch is empty.
    SELECT * FROM (SELECT * FROM outbox_discrepancy WHERE event_id = filter ->> 'event' OFFSET 0) AS d
     WHERE d.acknowledged_at IS NULL AND matches_discrepancy(d, filter)
     UNION ALL
    -- Otherwise read a page of each matching group, in the order of `outbox_discrepancy_open`.
    SELECT d.* FROM discrepancy_groups() AS g CROSS JOIN LATERAL (
        SELECT * FROM outbox_discrepancy d
         WHERE (d.kind, d.destination, d.consumer_id) = (g.kind, g.destination, g.consumer_id)
           AND num_nulls(d.acknowledged_at) = 1
           -- With `recent`, the index scan starts at the first position within the destination's longest horizon. The
           -- row comparison bounds the position only for rows that were never resent: any real `resent_at` is above
           -- '-infinity', and passes. `greatest(..., 1)` starts the scan after the unexplained records, at position 0.
           AND (coalesce(d.resent_at, '-infinity'), d.position) >= ('-infinity', (
                SELECT CASE WHEN recent THEN greatest(position_at(statement_timestamp() - max(c.requeue_horizon)), 1)
                            ELSE 0 END
                  FROM outbox_contract c WHERE c.destination = g.destination))
           -- The exact test, by each event's own horizon. `is_past_horizon` is null without an event, so with `recent`
           -- this condition is null for an unexplained record, and drops it.
           AND NOT (recent AND is_past_horizon(d.position))
         ORDER BY coalesce(d.resent_at, '-infinity'), d.position LIMIT most) AS d
     WHERE filter ->> 'event' IS NULL
       -- `matches_discrepancy` takes a table row, so one is built from the group's kind, destination and consumer. Its
       -- other columns are null. This skips the groups that the filter excludes.
       AND matches_discrepancy(jsonb_populate_record(NULL::outbox_discrepancy, to_jsonb(g)), filter)
$$;

-- Resends up to `most` missing events that match a filter: first those that were never resent, and then those that were
-- resent longest ago, with ties in the order of positions. It also republishes the later events of their keys, under
-- the id `bulk`, so that an old event is not its key's last record. An event past its requeue horizon needs `approved`.
-- The caller writes the audit row.
--
-- - `selected`: the events that it chose.
-- - `resent`: those of them that were queued. `resend` leaves out an event that is pending, for example.
-- - `remaining`: the eligible events that were never resent, and are left for another call.
-- - `past_horizon`: the events that were left out for lack of approval.
-- - `unexplained`: the matching records without an event, which cannot be resent.
-- - `republishes`: whether a republish was started.
--
-- It reads only twice `most` of each kind and account, so the three counts of what it leaves are lower bounds.
CREATE OR REPLACE FUNCTION repair_discrepancies(
    filter jsonb, bulk text, approved boolean, most integer,
    OUT selected bigint, OUT resent bigint, OUT remaining bigint, OUT past_horizon bigint, OUT unexplained bigint,
    OUT republishes boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    positions bigint[];
BEGIN
    WITH page AS MATERIALIZED (
        -- The first read: candidates of any age. Reading more than `most` shows whether any remain. `refused` means
        -- that the event is past its horizon and the repair is not approved.
        SELECT d.position, d.resent_at, is_past_horizon(d.position) AND NOT approved AS refused
          FROM open_discrepancies(filter, false, 2 * most) AS d
    ), event AS MATERIALIZED (
        -- One row for each event, which can be missing in several accounts and appear in both reads.
        -- - `fresh`: one of its discrepancies was never repaired, so it is chosen first.
        -- - `allowed`: none of its rows is `refused`, so it may be resent.
        SELECT d.position, min(d.resent_at) AS resent_at, bool_or(d.resent_at IS NULL) AS fresh,
               NOT bool_or(d.refused) AS allowed
          FROM (TABLE page
                 UNION ALL
                -- The second read, only if the first has refused events. Those can fill the page and hide the events
                -- that are within their horizon, so this reads only the latter.
                SELECT position, resent_at, false FROM open_discrepancies(filter, true, 2 * most)
                 WHERE EXISTS (SELECT FROM page WHERE refused)) AS d
         WHERE d.position > 0 GROUP BY d.position
    )
    SELECT ARRAY(SELECT position FROM event WHERE allowed ORDER BY fresh DESC, resent_at, position LIMIT most),
           greatest(count(*) FILTER (WHERE allowed AND fresh) - most, 0),
           count(*) FILTER (WHERE NOT allowed),
           (SELECT count(*) FROM page WHERE position = 0)
      INTO positions, remaining, past_horizon, unexplained
      FROM event;

    selected := cardinality(positions);
    resent := 0;
    IF positions <> '{}' THEN
        resent := resend(positions);
        -- `true` is `last`: no more positions follow, so the republish starts now if there is anything to send.
        PERFORM republish_successors(bulk, positions, true);
        -- Every selected position is marked, even one that `resend` left out, so the next call tries other events
        -- first. Every subscription gets the new record, so all discrepancies of the event are marked, whatever the
        -- filter.
        UPDATE outbox_discrepancy d SET resent_at = clock_timestamp() WHERE d.position = ANY (positions);
    END IF;
    republishes := EXISTS (SELECT FROM outbox_republish r WHERE r.bulk_id = bulk);
END $$;

-- Acknowledges up to 50,000 open discrepancies that match a filter, so that they no longer count as open. Returns their
-- number, and the event ids of the first 100 by position. The caller writes the audit row.
CREATE OR REPLACE FUNCTION acknowledge_discrepancies(filter jsonb, OUT acknowledged bigint, OUT event_ids text[])
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH changed AS (
        UPDATE outbox_discrepancy d SET acknowledged_at = clock_timestamp()
         -- A function's result has no `ctid`, so each row is found again through the index by event id.
         WHERE d.ctid = ANY (ARRAY(
                SELECT same.ctid FROM open_discrepancies(filter, false, 50000) AS o
                 CROSS JOIN LATERAL (SELECT ctid, * FROM outbox_discrepancy
                                      WHERE event_id = o.event_id OFFSET 0) AS same
                 WHERE (same.position, same.destination, same.consumer_id, same.kind)
                     = (o.position, o.destination, o.consumer_id, o.kind)
                 LIMIT 50000))
        RETURNING d.position, d.event_id
    )
    SELECT count(*), ARRAY(SELECT event_id FROM changed ORDER BY position, event_id LIMIT 100) FROM changed
$$;

-- Stops the job from repeating the failing verifications of the destinations that match a filter, and returns their
-- names. A filter by subscription, kind or event matches none. The former topics that were still to be verified are
-- given up too, and the topic no longer counts as verified. The caller writes the audit row.
CREATE OR REPLACE FUNCTION waive_verifications(filter jsonb) RETURNS SETOF text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    failing record;
BEGIN
    FOR failing IN SELECT a.destination, a.report_id FROM outbox_account a JOIN outbox_verification v USING (report_id)
                    WHERE v.state <> 'DONE' AND v.error IS NOT NULL
                      AND jsonb_strip_nulls(filter) - 'destinations' = '{}'
                      AND (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? a.destination)
                    ORDER BY 1 LOOP
        -- This is the lock of `reconcile`, which would otherwise save its copy of the account over this change.
        PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(failing.destination));
        UPDATE outbox_account a SET report_id = NULL, former_topics = '{}', topic_checked_at = NULL
         WHERE a.report_id = failing.report_id;
        -- The job has finished or replaced the verification meanwhile.
        CONTINUE WHEN NOT FOUND;
        RETURN NEXT failing.destination;
    END LOOP;
END $$;
