-- Deletes the events that were resolved longer ago than their retention period, and later their history. An event is
-- resolved once it is delivered, or an operator has skipped, replaced or accepted it. This also deletes the inbox rows
-- of retired subscriptions, and old bulk actions and topic verifications.
--
-- Entry points, and their callers:
-- - `declare_retention`, `retention_step` and `forget_selections`: the relay's retention job, in that order. Start at
--   `retention_step`.
-- - `remove_old`: direct SQL calls only. It takes several steps with one period for all destinations.
-- - `publish_retention`: `countersign contracts publish`.
--
-- An event's period is that of its contract (event type), or else that of its destination, or else the default period,
-- which is normally the longest of the destinations' periods (`default_retention`).
--
-- Each period has a cursor (`outbox_retention_cursor`), which moves through the events by position, their number in the
-- outbox. A cursor's key is its `period`. The default period's cursor has the key 0 instead, so that it keeps its place
-- when the default changes: "period 0" below means the default, and never a period of no length. A step reads a page
-- before it filters, so its cost does not depend on how many events must be kept.
--
-- `OFFSET 0` keeps a subquery from being flattened, so that it runs as one index lookup for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Lists the events that were resolved before `cutoff` and that nothing else needs (docs/internals/protocol.md, O4).
--
-- An event's lane is the queue of its topic partition, and `placed_at` is set if it was moved or resent. It has no lane
-- if another system, such as a CDC connector, publishes it. `outbox_window` is the history of each lane's batches, with
-- a SETTLED row for each answer from the broker.
--
-- The function has no settings, so that it is inlined. A call that is written as `(SELECT f())` is evaluated only once.
CREATE OR REPLACE FUNCTION resolved_before(cutoff timestamptz) RETURNS TABLE ("position" bigint, placed_at timestamptz)
    LANGUAGE sql STABLE
AS $$
    SELECT event.position, event.placed_at FROM outbox_event_lane event
      LEFT JOIN outbox_delivery delivery ON delivery.position = event.position
     -- It has not failed or been acted on since the cutoff, and is neither pending nor parked.
     WHERE coalesce(delivery.written_at < cutoff, true)
       AND NOT EXISTS (SELECT FROM outbox_waiting WHERE lane = event.lane AND position = event.position)
       AND NOT EXISTS (SELECT FROM outbox_parked WHERE position = event.position)
       -- No republish may still send it, it has no legal hold, and it is not reported as missing.
       AND event.position < (SELECT republish_floor())
       AND NOT EXISTS (SELECT FROM outbox_legal_hold WHERE position = event.position)
       AND NOT EXISTS (SELECT FROM outbox_discrepancy WHERE position = event.position AND acknowledged_at IS NULL)
       -- If its destination's broker is PostgreSQL (`outbox_log`), every subscription has read it.
       AND ((SELECT first_needed_offsets()) IS NULL OR NOT EXISTS (
            SELECT FROM outbox_log
             WHERE position = event.position
               AND record_offset >= ((SELECT first_needed_offsets()) ->> destination)::bigint OFFSET 0))
       AND CASE
           -- An operator has resolved it. Any other state here is a failure or an unverified delivery.
           WHEN delivery.state <> 'READY'
           THEN delivery.state IN ('SKIPPED', 'COMPENSATED', 'LEGACY_ACCEPTED_UNVERIFIED')
           -- A proof records that it was found in a CDC connector's topic. The proof's age is not checked, so such an
           -- event's period counts from its append.
           WHEN event.lane IS NULL
           THEN event.position < (SELECT cdc_proved_below())
                AND (SELECT dispatch_authority = 'CDC' FROM outbox_event WHERE position = event.position)
           -- The relay has delivered it, at the time of the first settled batch that reaches it. An event that an
           -- operator has acknowledged as missing may have no batch, and counts from that acknowledgement.
           ELSE coalesce((SELECT written_at < cutoff FROM outbox_window
                           WHERE lane = event.lane AND last_position >= event.position AND phase = 'SETTLED'
                           ORDER BY last_position LIMIT 1),
                         (SELECT max(acknowledged_at) < cutoff FROM outbox_discrepancy WHERE position = event.position))
           END
$$;

-- Replaces the retention periods of these contract versions. A null period restores the configured default.
-- Each change is audited.
CREATE OR REPLACE FUNCTION publish_retention(contracts text[], versions integer[], periods interval[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    change record;
BEGIN
    FOR change IN SELECT given.*
                    FROM unnest(contracts, versions, periods) AS given (contract_id, payload_version, period)
                    LEFT JOIN outbox_contract_retention r USING (contract_id, payload_version)
                   WHERE given.period IS DISTINCT FROM r.period LOOP
        -- Waits for `retention_step`, which then starts again from the oldest event.
        LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
        DELETE FROM outbox_contract_retention
         WHERE (contract_id, payload_version) = (change.contract_id, change.payload_version);
        INSERT INTO outbox_contract_retention
        SELECT change.contract_id, change.payload_version, change.period WHERE change.period IS NOT NULL;
        INSERT INTO outbox_audit (operator, act, subject, details)
        VALUES ('local:' || session_user, 'set_retention', change.contract_id,
                json_build_object('payloadVersion', change.payload_version,
                                  'seconds', extract(epoch FROM change.period)::bigint));
    END LOOP;
END $$;

-- Returns the longest period, if every destination has declared one; otherwise null.
CREATE OR REPLACE FUNCTION longest_declared_retention() RETURNS interval
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(r.period) FROM outbox_destination LEFT JOIN outbox_destination_retention r USING (destination)
    HAVING count(r.period) = count(*)
$$;

-- Each relay declares the period in its profile (configuration file) for the destinations that it serves. This returns
-- the period of everything else: the history that all destinations share, and the events of a destination that no
-- relay has served yet. It is never shorter than a declared one.
CREATE OR REPLACE FUNCTION default_retention(fallback interval) RETURNS interval
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(longest_declared_retention(), greatest(fallback, max(period))) FROM outbox_destination_retention
$$;

-- Records a profile's period for its destinations, and returns the default period. Another profile's destination is
-- kept for at least 30 days until its own relay has declared a period.
CREATE OR REPLACE FUNCTION declare_retention(names text[], own_period interval) RETURNS interval
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF EXISTS (SELECT FROM unnest(names) AS name LEFT JOIN outbox_destination_retention r ON r.destination = name
                WHERE r.period IS DISTINCT FROM own_period) THEN
        -- Waits for `retention_step`, which then starts again from the oldest event.
        LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
        INSERT INTO outbox_destination_retention SELECT unnest(names), own_period
            ON CONFLICT (destination) DO UPDATE SET period = own_period;
    END IF;
    RETURN CASE WHEN EXISTS (TABLE outbox_destination) THEN default_retention(greatest(own_period, '30 days'))
                ELSE own_period END;
END $$;

-- Maps `CONTRACT/VERSION` to the period in seconds, for the versions whose events do not have the cursor of period 0.
-- Those have a period of their own or, with `by_destination`, a destination whose period is not the default.
CREATE OR REPLACE FUNCTION contract_periods(by_destination boolean) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(jsonb_object_agg(c.contract_id || '/' || c.payload_version,
                                     extract(epoch FROM coalesce(own.period, d.period))), '{}')
      FROM outbox_contract c LEFT JOIN outbox_contract_retention own USING (contract_id, payload_version)
      LEFT JOIN outbox_destination_retention d
        ON by_destination AND d.destination = c.destination
       AND d.period IS DISTINCT FROM (SELECT longest_declared_retention())
     WHERE coalesce(own.period, d.period) IS NOT NULL
$$;

-- Functions and signatures of earlier releases.
DROP FUNCTION IF EXISTS queue_expired(interval, interval, bigint, timestamptz),
    delete_expired(bigint[], timestamptz[], timestamptz, bigint),
    expire_period(outbox_retention_cursor, timestamptz, bigint, bigint), retention_step(interval, bigint, bigint);

-- Deletes the first `most` of the candidates that were resolved before `cutoff`, and returns their positions in order.
-- `candidates` must be in ascending order.
CREATE OR REPLACE FUNCTION expire_events(candidates bigint[], cutoff timestamptz, most bigint) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Parallel arrays: the resolved events, and when each was moved to another lane or resent, if it was.
    positions       bigint[];
    placement_times timestamptz[];
BEGIN
    WITH resolved AS (
        SELECT event.* FROM unnest(candidates) AS candidate
         CROSS JOIN LATERAL (SELECT * FROM resolved_before(cutoff) WHERE position = candidate OFFSET 0) AS event
         LIMIT most
    )
    SELECT array_agg(position), array_agg(placed_at) INTO positions, placement_times FROM resolved;
    IF positions IS NULL THEN
        RETURN '{}';
    END IF;

    -- Reconciliation counts the events that are deleted before it has checked them.
    PERFORM note_expiry(positions, cutoff);

    -- `resolved_before` has searched only the queue of the lane that each event is recorded in. Deleting cannot be
    -- undone, so this statement also keeps an event that is queued in any other lane. It reads each lane's queue once
    -- for the whole range of positions. INTERSECT reduces that to the candidates, which keeps the NOT IN list short.
    WITH resolved AS MATERIALIZED (
        SELECT * FROM unnest(positions, placement_times) AS given (position, placed_at)
    ), queued_in_any_lane AS (
        SELECT queued.position FROM outbox_lane CROSS JOIN LATERAL (
            SELECT position FROM outbox_waiting
             WHERE lane = outbox_lane.lane AND position BETWEEN positions[1] AND positions[cardinality(positions)]
            OFFSET 0) AS queued
    ), expired AS MATERIALIZED (
        SELECT * FROM resolved
         WHERE position NOT IN (TABLE queued_in_any_lane INTERSECT SELECT position FROM resolved)
    ), placements AS (
        -- A row that a concurrent resend has written stays, and its foreign key then rolls this statement back.
        -- `width_bucket` finds a position's index in the sorted array by binary search.
        DELETE FROM outbox_placement p
         WHERE p.position = ANY (ARRAY(SELECT position FROM expired WHERE placed_at IS NOT NULL))
           AND p.placed_at = placement_times[width_bucket(p.position, positions)]
    ), deliveries AS (
        DELETE FROM outbox_delivery WHERE position = ANY (ARRAY(SELECT position FROM expired))
    ), events AS (
        DELETE FROM outbox_event WHERE position = ANY (ARRAY(SELECT position FROM expired)) RETURNING position
    )
    SELECT ARRAY(SELECT position FROM events ORDER BY 1) INTO positions;
    RETURN positions;
END $$;

-- Deletes up to `most` expired events of one period, from two sources:
-- 1. A `page` of the kept events. The cursor passed these when they could not be deleted yet, as under a legal hold,
--    and listed them in `outbox_retention_due`. Successive calls go round that list.
-- 2. A `page` of the events that the cursor has not reached.
--
-- A long transaction or an import can commit an event below the cursor, where neither source has it. The cursor
-- therefore restarts from position 0: in every call while few events lie below it, and otherwise once a day.
--
-- `periods` is the result of `contract_periods`. Returns the number `removed`, whether either source has `more` work
-- ready, and the advanced cursor `progress`, which the caller saves:
-- - `next_position`: the events below it have been examined.
-- - `rechecked_to`: how far the current round of the kept events has come, or 0 at its start.
-- - `started_at`: the time of the last daily restart.
CREATE OR REPLACE FUNCTION expire_period(
    INOUT progress outbox_retention_cursor, periods jsonb, cutoff timestamptz, most bigint, page bigint,
    OUT removed bigint, OUT more boolean
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Events from this position on are too young, are needed by a republish, or do not exist yet.
    bound          bigint := least(position_at(cutoff), republish_floor(),
                                   (SELECT coalesce(max(position) + 1, 0) FROM outbox_event));
    scan_from      bigint := progress.next_position;
    -- The next page of the events that the cursor has passed, and had to keep.
    kept           bigint[] := ARRAY(SELECT position FROM outbox_retention_due
                                      WHERE period = progress.period AND position > progress.rechecked_to
                                      ORDER BY position LIMIT page);
    -- Whether the list of kept events may continue after this page, and whether it began before it.
    has_later_kept   boolean := cardinality(kept) = page;
    has_earlier_kept boolean := progress.rechecked_to > 0;
    -- A cursor up to this position is cheap to restart.
    restart_limit  bigint;
    -- This period's events in the next page that the cursor has not reached.
    new_candidates bigint[];
    deleted        bigint[];
BEGIN
    -- Source 1: recheck a page of the kept events.
    deleted := expire_events(ARRAY(SELECT event FROM unnest(kept) AS event WHERE event < bound), cutoff, most);
    removed := cardinality(deleted);

    -- Forget the kept events that no longer exist.
    DELETE FROM outbox_retention_due due
     WHERE due.period = progress.period AND due.position BETWEEN kept[1] AND kept[cardinality(kept)]
       AND NOT EXISTS (SELECT FROM outbox_event WHERE position = due.position OFFSET 0);

    -- If this page had events that are now gone (FOUND), the list's other pages probably have some too. If it had none,
    -- the list is no reason to call again at once, or events that stay kept would keep the job busy forever.
    more := FOUND AND (has_later_kept OR has_earlier_kept);
    IF removed >= most THEN
        RETURN;
    END IF;

    progress.rechecked_to := CASE WHEN has_later_kept THEN kept[page] ELSE 0 END;

    -- The cheap restart: at most a tenth of a page of events lies below the cursor, so read them again.
    restart_limit := (SELECT position FROM outbox_event ORDER BY position OFFSET page / 10 LIMIT 1);
    IF restart_limit IS NULL OR scan_from <= restart_limit THEN
        scan_from := 0;
    END IF;

    -- Source 2: read the next page of events, and select those that have this period.
    WITH next_page AS (
        SELECT position, contract_id, payload_version FROM outbox_event WHERE position >= scan_from AND position < bound
         ORDER BY position LIMIT page
    )
    SELECT CASE WHEN count(*) = page THEN max(position) + 1 ELSE greatest(scan_from, bound) END,
           -- A contract version that is not in `periods` has the default period, whose key is 0.
           array_agg(position ORDER BY position) FILTER (
               WHERE coalesce((periods -> (contract_id || '/' || payload_version))::numeric, 0)
                   = extract(epoch FROM progress.period))
      INTO progress.next_position, new_candidates FROM next_page;

    deleted := expire_events(new_candidates, cutoff, most - removed);
    removed := removed + cardinality(deleted);
    -- At the limit, the rest of the page was not examined, so continue after the last deleted event.
    IF removed >= most THEN
        progress.next_position := deleted[cardinality(deleted)] + 1;
    END IF;

    -- Remember the events that the cursor has passed and had to keep.
    INSERT INTO outbox_retention_due
    SELECT progress.period, event FROM unnest(positions_except(new_candidates, deleted)) AS event
     WHERE event < progress.next_position ON CONFLICT DO NOTHING;

    -- The daily restart. It waits until the cursor has reached the bound, so that every pass is completed.
    IF progress.next_position >= bound AND progress.started_at < clock_timestamp() - interval '1 day' THEN
        progress.started_at := clock_timestamp();
        progress.next_position := 0;
    END IF;

    -- Source 2 has more work until the cursor reaches the bound.
    more := more OR progress.next_position < bound;
END $$;

-- Deletes the batch records and proofs from before `cutoff` whose events are gone. It examines the page of records that
-- follows the time `after`, and returns in `after` where to continue: -infinity after the last page. `more` means that
-- it deleted records and another page follows.
CREATE OR REPLACE FUNCTION expire_history(INOUT after timestamptz, cutoff timestamptz, page bigint, OUT more boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The time of the page's last record; null in the last page. A batch has two records, and may hold a single event,
    -- so twice `page` keeps up with the deletion of events.
    page_end timestamptz := (SELECT written_at FROM outbox_window WHERE written_at > after AND written_at < cutoff
                              ORDER BY written_at OFFSET 2 * page LIMIT 1);
BEGIN
    -- All records of a batch stay while any event in its range of positions exists.
    DELETE FROM outbox_window w
     WHERE w.written_at > after AND w.written_at <= coalesce(page_end, cutoff)
       AND NOT EXISTS (SELECT FROM outbox_window same_batch
                        WHERE same_batch.window_id = w.window_id
                          AND EXISTS (SELECT FROM outbox_event e
                                       WHERE e.position BETWEEN same_batch.first_position AND same_batch.last_position
                                      OFFSET 0)
                       OFFSET 0);
    more := FOUND AND page_end IS NOT NULL;
    after := coalesce(page_end, '-infinity');

    DELETE FROM outbox_cdc_proof p
     WHERE p.id = ANY (ARRAY(SELECT id FROM outbox_cdc_proof ORDER BY id LIMIT page)) AND p.proved_at < cutoff
       AND NOT EXISTS (SELECT FROM outbox_event e WHERE e.position BETWEEN p.first_position AND p.last_position);
END $$;

-- Deletes up to `most` inbox rows, which deduplicate deliveries, of subscriptions that were retired before `cutoff` and
-- have applied nothing since. Returns their number.
CREATE OR REPLACE FUNCTION trim_retired_inboxes(cutoff timestamptz, most bigint) RETURNS bigint
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH RECURSIVE inbox (name) AS (
        -- The distinct consumer ids, by a skip scan: one index lookup for each, instead of a read of every row.
        SELECT min(consumer_id) FROM inbox_consumption
         UNION ALL
        SELECT (SELECT min(consumer_id) FROM inbox_consumption WHERE consumer_id > name) FROM inbox
         WHERE name IS NOT NULL
    ), history AS (
        SELECT name, EXISTS (SELECT FROM inbox_subscription WHERE consumer_id = name) AS is_subscribed,
               (SELECT max(acted_at) FROM outbox_audit
                 WHERE subject = name COLLATE "default" AND act = 'retire_subscription') AS retired_at,
               (SELECT max(applied_at) FROM inbox_consumption WHERE consumer_id = name) AS last_applied_at
          FROM inbox
    ), retired AS MATERIALIZED (
        -- CASE spares a subscribed name the other two lookups.
        SELECT name FROM history
         WHERE CASE WHEN NOT is_subscribed THEN retired_at BETWEEN last_applied_at AND cutoff END
    ), deleted AS (
        DELETE FROM inbox_consumption WHERE ctid = ANY (ARRAY(
            SELECT c.ctid FROM retired CROSS JOIN LATERAL (
                SELECT ctid FROM inbox_consumption WHERE consumer_id = name ORDER BY applied_at LIMIT most) AS c
             LIMIT most))
        RETURNING consumer_id, effect_generation, applied_at
    ), recorded_cutoff AS (
        -- As a consumer's own cleanup does, record before which time it can no longer recognize a duplicate, in case
        -- the subscription comes back. The added hour allows for the producers' clocks.
        INSERT INTO inbox_forgotten AS f
        SELECT consumer_id, effect_generation, max(applied_at) + interval '1 hour' FROM deleted
         GROUP BY consumer_id, effect_generation
            ON CONFLICT (consumer_id, effect_generation) DO UPDATE SET before = greatest(f.before, excluded.before)
    )
    SELECT count(*) FROM deleted
$$;

-- Deletes up to `most` events that were resolved longer ago than their period. `older_than` is the default period,
-- unless `by_destination` is set and the destinations have declared theirs. Batch records and proofs are deleted at
-- twice the default period, once their events are gone. `page` is how many rows each scan examines. `removed` counts
-- the deleted events, and `more` means that another step is due at once.
--
-- No role has the DELETE privilege on events. Only functions such as this one and an erasure delete them.
CREATE OR REPLACE FUNCTION retention_step(
    older_than interval, most bigint, page bigint, by_destination boolean DEFAULT true,
    OUT removed bigint, OUT more boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    progress      outbox_retention_cursor;
    step          record;
    periods       jsonb;
    period_length interval;  -- The cursor's period, or the default period for the cursor of period 0.
BEGIN
    LOCK TABLE outbox_retention_cursor IN EXCLUSIVE MODE;
    periods := contract_periods(by_destination);
    older_than := CASE WHEN by_destination THEN default_retention(older_than) ELSE older_than END;

    -- The cursors of release 0.1.2 depend on the default period, so they are discarded.
    IF EXISTS (SELECT FROM outbox_retention_cursor WHERE default_period <> '0') THEN
        DELETE FROM outbox_retention_cursor;
        DELETE FROM outbox_retention_due;
    END IF;

    -- Give each period a cursor. `default_period` is no longer used, and is always 0.
    INSERT INTO outbox_retention_cursor (period, default_period, next_position)
    SELECT seconds::float8 * interval '1 second', '0', 0
      FROM (SELECT value FROM jsonb_each_text(periods) UNION SELECT '0') AS used (seconds)
        ON CONFLICT DO NOTHING;
    removed := 0;

    -- Two cleanups delete up to a page of rows each. A full page means that more are left.
    more := (trim_retired_inboxes(clock_timestamp() - older_than, page) = page);
    -- `outbox_contract_use` logs when each contract version was used. Only a version's latest row is needed.
    more := (trim_contract_uses(page) = page) OR more;

    -- Advance the cursors, shortest period first. The default cursor also deletes old history.
    FOR progress IN SELECT * FROM outbox_retention_cursor ORDER BY coalesce(nullif(period, '0'), older_than) LOOP
        IF progress.period = '0' THEN
            step := expire_history(progress.batches_to, clock_timestamp() - 2 * older_than, page);
            progress.batches_to := step.after;
            more := more OR step.more;
        END IF;

        IF removed < most THEN
            period_length := coalesce(nullif(progress.period, '0'), older_than);
            step := expire_period(progress, periods, cutoff => clock_timestamp() - period_length,
                                  most => most - removed, page => page);
            progress := step.progress;
            removed := removed + step.removed;
            more := more OR step.more OR removed >= most;
        END IF;

        -- Save the cursor, if it has changed.
        UPDATE outbox_retention_cursor c
           SET (next_position, started_at, rechecked_to, batches_to)
             = (progress.next_position, progress.started_at, progress.rechecked_to, progress.batches_to)
         WHERE c.period = progress.period AND c <> progress;
    END LOOP;
END $$;

-- Takes steps until `most` events are deleted, a step deletes none or leaves no more, or two seconds have passed.
-- Returns the number of deleted events.
CREATE OR REPLACE FUNCTION remove_old(older_than interval, most bigint) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '2 seconds';
    -- Each scan examines `most` rows, but at least 5,000 and at most ten million.
    page     bigint := least(greatest(most, 5000), 10000000);
    removed  bigint := 0;
    step     record;
BEGIN
    LOOP
        step := retention_step(older_than, most - removed, page, by_destination => false);
        removed := removed + step.removed;
        IF removed >= most OR step.removed = 0 OR NOT step.more OR clock_timestamp() > deadline THEN
            RETURN removed;
        END IF;
    END LOOP;
END $$;

-- Cleans up three independent kinds of operator request, once they are older than `older_than`. It deletes up to `most`
-- rows from each table of items, so a large request takes several calls.
CREATE OR REPLACE FUNCTION forget_selections(older_than interval, most bigint) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    -- 1. Erasures, which delete an aggregate's events on request. Cancel those that were never applied, after 30 days
    -- at the earliest, and clear their aggregate id, which may be personal data.
    UPDATE outbox_erasure SET state = 'CANCELLED', aggregate_id = NULL
     WHERE state IN ('PREVIEWED', 'APPROVED') AND requested_at < clock_timestamp() - greatest(older_than, '30 days');

    -- 2. Bulk actions, which apply one decision to a selection of events or consumers' records, their items. Cancel
    -- those that were never started, and delete the items of those that have ended.
    UPDATE outbox_bulk SET state = 'CANCELLED'
     WHERE state = 'PREVIEWED' AND selected_at < clock_timestamp() - older_than;
    DELETE FROM inbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN inbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);
    DELETE FROM outbox_bulk_item WHERE (bulk_id, position) IN (
        SELECT i.bulk_id, i.position FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id)
         WHERE b.state IN ('DONE', 'CANCELLED') AND b.selected_at < clock_timestamp() - older_than LIMIT most);

    -- 3. Verifications, which compare a topic with the outbox and report the missing and different events as items.
    -- Delete the items of those that are not running (their lease has ended), and then the emptied verifications.
    DELETE FROM outbox_verification_item WHERE (report_id, position) IN (
        SELECT i.report_id, i.position FROM outbox_verification v JOIN outbox_verification_item i USING (report_id)
         WHERE v.lease_until < clock_timestamp() AND v.requested_at < clock_timestamp() - older_than LIMIT most);
    -- A report that has lost items is marked as failed, so that no republish uses it.
    UPDATE outbox_verification SET state = 'FAILED', finished_at = NULL,
           error = 'the report is older than the retention period'
     WHERE state <> 'FAILED' AND lease_until < clock_timestamp() AND requested_at < clock_timestamp() - older_than;
    DELETE FROM outbox_verification v
     WHERE v.state = 'FAILED' AND v.requested_at < clock_timestamp() - older_than
       AND NOT EXISTS (SELECT FROM outbox_verification_item i WHERE i.report_id = v.report_id)
$$;
