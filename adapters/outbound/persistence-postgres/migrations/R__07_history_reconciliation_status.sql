-- Shows how far reconciliation has got, and what it has found. Reconciliation is the background job that checks that
-- every event reached its topic and its subscriptions (R__07_history_reconciliation_job.sql).
--
-- Entry points, and their callers:
-- - `reconciliation_status` and `stalled_accounts`: the status and the operator API.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An account (`outbox_account`) is the progress of one check: of a subscription, or of the destination's publication
--   if `consumer_id` is empty. Events below its watermark, `checked_below`, have been examined. Those of them that may
--   still arrive are listed in `in_transit`.
-- - A discrepancy is a missing event, or an UNEXPLAINED record, whose event is not in the outbox. It is open until the
--   event arrives or an operator acknowledges it.
-- - A verification (`outbox_verification`) reads a topic itself and compares it with the outbox's events from the time
--   `since` (null for all) up to `last_position`. Its result is a report. `requested_tick` orders verifications.
SET LOCAL search_path = countersign, pg_temp;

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
--   - FULL: the account has reached `in_transit_limit`, which stops its watermark.
CREATE OR REPLACE FUNCTION reconciliation_status() RETURNS TABLE (
    destination text, consumer_id text, checked_through bigint, behind bigint, in_transit bigint, missing bigint,
    unexplained bigint, acknowledged bigint, undecidable bigint, expired bigint, not_checked text,
    topic_checking boolean, topic_error text, topic_checked_at bigint, stall text
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH expected_account (destination, consumer_id) AS (
        -- Each destination's publication, and each subscription with the destinations that it reads, if any.
        SELECT destination, '' COLLATE "C" FROM outbox_destination
         UNION
        SELECT reader.destination, consumer_id
          FROM inbox_subscription LEFT JOIN outbox_subscriber reader USING (consumer_id)
    ), discrepancy_count AS (
        -- `discrepancy_groups` returns the number of open discrepancies (`open`) for each kind and account.
        SELECT kind, destination, consumer_id, open AS open_count, 0 AS acknowledged_count FROM discrepancy_groups()
         UNION ALL
        -- Triggers log each change in the number of discrepancies as a row with a positive or negative `change`. The
        -- rows whose flag `acknowledged` is set add up to the number of acknowledged ones.
        SELECT kind, destination, consumer_id, 0 AS open_count, delta.change AS acknowledged_count
          FROM outbox_discrepancy_count delta WHERE delta.acknowledged
    ), discrepancy_total AS MATERIALIZED (
        SELECT destination, consumer_id,
               sum(open_count) FILTER (WHERE kind <> 'UNEXPLAINED')::bigint AS missing,
               sum(open_count) FILTER (WHERE kind = 'UNEXPLAINED')::bigint AS unexplained,
               -- The sum can be negative if the log has lost rows, as in a partial restore.
               greatest(sum(acknowledged_count), 0)::bigint AS acknowledged_count
          FROM discrepancy_count GROUP BY destination, consumer_id
    ), unjudged AS MATERIALIZED (
        -- The events that a report could not judge, until a later report covers its range. Reports can overlap, so
        -- this takes the largest number instead of the sum.
        SELECT report.destination, max(unknown_events(report)) AS events FROM outbox_verification report
         WHERE report.state = 'DONE' AND unknown_events(report) > 0
           AND NOT EXISTS (SELECT FROM outbox_verification later
                            WHERE (later.destination, later.state) = (report.destination, 'DONE')
                              AND later.requested_tick > report.requested_tick
                              AND later.last_position >= report.last_position
                              AND (later.since IS NULL OR later.since <= report.since))
         GROUP BY report.destination
    ), account AS (
        -- Each expected account with its progress, which is null until the job has opened the account.
        SELECT destination, consumer_id, saved.checked_below, saved.in_transit, saved.undecidable, saved.expired,
               saved.advanced_at, saved.topic_checked_at, saved.report_id AS awaited_report,
               consumer_id = '' AS is_publication,
               -- Retention can create a publication's account too, so its row does not prove that the job has run.
               -- `server` does: the job records there which run of the PostgreSQL server it last saw.
               saved.destination IS NULL OR consumer_id = '' AND saved.server IS NULL AS is_unprocessed,
               (SELECT created_at FROM outbox_event WHERE position >= saved.checked_below ORDER BY position LIMIT 1)
                   AS next_event_at,
               statement_timestamp() - interval '10 minutes' AS stall_cutoff
          FROM expected_account LEFT JOIN outbox_account saved USING (destination, consumer_id)
    ), diagnosed AS (
        -- The facts from which `not_checked` and `stall` follow.
        SELECT account.*,
               EXISTS (SELECT FROM inbox_filter WHERE consumer_id = account.consumer_id) AS has_filter,
               -- A subscription that an operator has paused falls behind on purpose, and needs time to catch up
               -- afterwards. Neither should be reported as a stall.
               EXISTS (SELECT FROM inbox_pause pause
                        WHERE pause.consumer_id = account.consumer_id
                          -- Either the pause still lasts, or ended less than ten minutes ago.
                          AND (coalesce(pause.resumed_at, 'infinity') > stall_cutoff
                               -- Or it is catching up: the watermark has moved in the last ten minutes,
                               OR advanced_at > stall_cutoff
                                  -- and has not passed the events of the pause and of an equally long time after it.
                                  -- That limit keeps an old pause from excusing a subscription that is always slow.
                                  AND next_event_at < pause.resumed_at + (pause.resumed_at - pause.paused_at)))
                   AS is_excused_by_pause,
               EXISTS (SELECT FROM outbox_destination bound
                         JOIN inbox_subscription reader ON reader.topic = bound.topic COLLATE "C"
                        WHERE bound.destination = account.destination AND reader.consumer_id = account.consumer_id
                          AND reader.moved_to IS NULL)
                   AS reads_current_topic,
               EXISTS (SELECT FROM outbox_event
                        WHERE position = (SELECT min(awaited) FROM unnest(in_transit) AS awaited)
                          AND created_at < stall_cutoff)
                   AS awaits_old_event,
               in_transit <> '{}' AS has_events_in_transit,
               cardinality(in_transit) >= in_transit_limit() AS is_full
          FROM account
    )
    SELECT account.destination,
           nullif(account.consumer_id, '') AS consumer_id,
           (SELECT (extract(epoch FROM created_at) * 1000000)::bigint FROM outbox_event
             WHERE position < checked_below AND position >= (SELECT start_position FROM outbox_reconciliation)
             ORDER BY position DESC LIMIT 1) AS checked_through,
           -- `greatest` keeps the age positive if the clock was set back.
           (SELECT greatest((extract(epoch FROM statement_timestamp() - created_at) * 1000000)::bigint, 1)
              FROM outbox_event WHERE position >= checked_below ORDER BY position LIMIT 1) AS behind,
           coalesce(cardinality(account.in_transit), 0)::bigint AS in_transit,
           coalesce(total.missing, 0) AS missing,
           coalesce(total.unexplained, 0) AS unexplained,
           coalesce(total.acknowledged_count, 0) AS acknowledged,
           coalesce(account.undecidable, 0)
               + coalesce((SELECT events FROM unjudged WHERE destination = account.destination AND is_publication), 0)
               AS undecidable,
           coalesce(account.expired, 0) AS expired,
           CASE WHEN account.destination IS NULL THEN 'FOREIGN_TOPIC'
                WHEN NOT is_publication AND NOT has_filter THEN 'NO_FILTER'
                WHEN is_unprocessed THEN 'NOT_STARTED'
           END AS not_checked,
           awaited_report IS NOT NULL OR is_publication AND unimported_report(account.destination) IS NOT NULL
               AS topic_checking,
           CASE WHEN awaited_report IS NULL OR awaited.state = 'DONE' THEN NULL
                -- Retention can delete a verification that keeps failing.
                WHEN awaited.report_id IS NULL THEN 'the verification has expired'
                ELSE awaited.error
           END AS topic_error,
           (extract(epoch FROM account.topic_checked_at) * 1000000)::bigint AS topic_checked_at,
           CASE WHEN is_excused_by_pause THEN NULL
                WHEN NOT is_publication AND has_events_in_transit AND NOT reads_current_topic AND awaits_old_event
                THEN 'OLD_TOPIC'
                WHEN is_full AND next_event_at < stall_cutoff THEN 'FULL'
           END AS stall
      FROM diagnosed account
      LEFT JOIN discrepancy_total total USING (destination, consumer_id)
      LEFT JOIN outbox_verification awaited ON awaited.report_id = account.awaited_report
     WHERE NOT is_retired(account.destination)
     ORDER BY account.destination, account.consumer_id
$$;

-- Returns the destinations whose publication watermark is ten minutes behind and has not moved for a minute. The
-- watermark waits for open transactions that have drawn a position (`outbox_account.writers`), because they may still
-- commit an event below it. `writers` describes up to five of them, by the columns that an unprivileged role can see.
-- It is null if none is open.
CREATE OR REPLACE FUNCTION stalled_accounts() RETURNS TABLE (destination text, writers text)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    SELECT a.destination, nullif(array_to_string(ARRAY(
               -- One description for each writer. It holds several locks, and `min` picks the one value that they have.
               SELECT coalesce('prepared transaction ' || quote_literal(min(prepared.gid)),
                               format('the transaction of backend %s (user %s, application %L)', min(held_lock.pid),
                                      min(activity.usename), min(activity.application_name)))
                 FROM pg_locks held_lock
                 LEFT JOIN pg_stat_activity activity USING (pid)
                 LEFT JOIN pg_prepared_xacts prepared
                   ON prepared.transaction = held_lock.transactionid AND held_lock.pid IS NULL
                -- After a restart, a prepared transaction has a new virtual id, `-1/...`, so any such writer counts.
                WHERE held_lock.virtualtransaction = ANY (ARRAY(
                        SELECT writer FROM unnest(open_writers()) AS writer
                         WHERE writer = ANY (a.writers) OR writer LIKE '-1/%'))
                GROUP BY held_lock.virtualtransaction ORDER BY 1 LIMIT 5), ' and '), '')
      FROM outbox_account a
     WHERE a.consumer_id = '' AND NOT is_retired(a.destination)
       -- A time in the future is from before the clock was set back, and is not recent either.
       AND a.advanced_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp() + interval '1 minute'
       AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
           < clock_timestamp() - interval '10 minutes'
$$;
