-- The reconciliation job, which checks that every event reached its topic and its subscriptions. It examines each event
-- once, in the order of positions (the events' numbers in the outbox), and keeps rechecking those that have not
-- arrived.
--
-- Start at `reconcile`, at the end of this file. The relay calls it every ten seconds for each destination (`name`),
-- which is a named target of events with one topic at a time. It uses the other files R__07_history_reconciliation_*:
-- `evidence` and `evidence_inbox` judge events, `broker_loss` watches offsets, and `reports` verifies topics, which
-- means reading them and comparing them with the outbox.
--
-- An account (`outbox_account`) is the progress of one check. A destination has one for its publication, with an empty
-- `consumer_id`, and one for each subscription. Events below the account's watermark, `checked_below`, have been
-- examined. Those of them that may still arrive are listed in `in_transit`. Most functions here change an account in
-- memory, and `step_account` saves it.
--
-- The job records a discrepancy (`outbox_discrepancy`) of one of these kinds. It deletes it once the event arrives, or
-- is resolved, which means that an operator has skipped or replaced it.
-- - NOT_PUBLISHED: the event is no longer pending, but no acknowledgement from the broker is recorded.
-- - NOT_IN_TOPIC: a verification did not find the event in its topic, or found other content.
-- - NOT_CONSUMED: a subscription has read past the event, and has no trace of it.
-- - UNEXPLAINED: the topic has a record whose event is not in the outbox. Its `position` is 0.
--
-- `OFFSET 0` keeps a subquery from being flattened, so that it runs as one index lookup for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- The subscriptions that read, or have read, a topic of each destination.
CREATE OR REPLACE VIEW outbox_subscriber AS
SELECT DISTINCT t.destination, s.consumer_id
  FROM (SELECT destination, topic FROM outbox_topic
         UNION
        SELECT destination, topic COLLATE "C" FROM outbox_destination) AS t
  JOIN inbox_subscription s USING (topic);

-- The most events that an account has in transit before its watermark waits. It bounds the size of the account.
CREATE OR REPLACE FUNCTION in_transit_limit() RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT 10000 $$;

-- Opens an account at the position `start` for a destination, and for each of its subscriptions that has a filter. It
-- deletes the destination's other accounts with their discrepancies, and their filters if the subscription is gone.
-- A filter (`inbox_filter`) is the contracts, or event types, that a subscription accepts.
CREATE OR REPLACE FUNCTION open_accounts(name text, start bigint) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    WITH needed (consumer_id) AS MATERIALIZED (
        SELECT '' COLLATE "C" FROM outbox_destination d WHERE d.destination = name
         UNION ALL
        SELECT s.consumer_id FROM outbox_subscriber s
         WHERE s.destination = name AND EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id)
    ), opened AS (
        INSERT INTO outbox_account (destination, consumer_id, checked_below)
        SELECT name, consumer_id, start FROM needed ON CONFLICT DO NOTHING
    ), closed AS (
        DELETE FROM outbox_account a WHERE a.destination = name AND a.consumer_id NOT IN (TABLE needed)
        RETURNING a.consumer_id
    ), deleted_filters AS (
        DELETE FROM inbox_filter f WHERE f.consumer_id = ANY (ARRAY(TABLE closed))
           AND NOT EXISTS (SELECT FROM inbox_subscription s WHERE s.consumer_id = f.consumer_id)
    )
    DELETE FROM outbox_discrepancy d
     WHERE EXISTS (TABLE closed) AND d.destination = name AND d.consumer_id IN (TABLE closed);
END $$;

-- Positions can commit out of order. This raises `closed_below`, under which no transaction can still add an event. It
-- takes two calls: the first notes the next position in `closing_below` and the open transactions in `writers`, and a
-- later one finds that those have ended. The delay also means that most events have arrived when they are examined.
CREATE OR REPLACE FUNCTION close_positions(INOUT account outbox_account) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF writers_ended(account.writers) THEN
        account.closed_below := account.closing_below;
        account.closing_below := coalesce((SELECT max(position) + 1 FROM outbox_event), 0);
        account.writers := CASE WHEN account.closing_below > account.closed_below THEN open_writers() ELSE '{}' END;
    END IF;
END $$;

-- Deletes a subscription's discrepancies for those of the events that it has finished or stored, or that are resolved
-- or gone. Returns whether there were any.
CREATE OR REPLACE FUNCTION clear_consumed(account outbox_account, events bigint[]) RETURNS boolean
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    unconsumed bigint[] := unconsumed_events(account.consumer_id, events);
    awaited    bigint[] := ARRAY(SELECT position FROM unresolved_events(unconsumed));
    arrived    bigint[] := positions_except(events, awaited) || stored_events(account.consumer_id, events);
BEGIN
    DELETE FROM outbox_discrepancy
     WHERE position = ANY (arrived) AND (destination, consumer_id) = (account.destination, account.consumer_id);
    RETURN FOUND;
END $$;

-- Deletes a publication's discrepancies for those of the events that have reached the topic, or that are resolved or
-- gone. Returns whether there were any.
CREATE OR REPLACE FUNCTION clear_published(account outbox_account, events bigint[]) RETURNS boolean
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Only a resent event can have an acknowledgement that the cheap lookup does not find. An event's `generation`
    -- starts at 1, and rises each time that an operator has it sent again.
    acknowledged bigint[] := ARRAY(
        SELECT position FROM acknowledgements(events, thorough => false)
         UNION
        SELECT position FROM acknowledgements(
            ARRAY(SELECT position FROM unresolved_events(events) WHERE NOT pending AND generation > 1),
            thorough => true));
BEGIN
    DELETE FROM outbox_discrepancy discrepancy
     WHERE discrepancy.position = ANY (events)
       AND (discrepancy.destination, discrepancy.consumer_id) = (account.destination, '')
       -- It is kept only if its event is unresolved, and is pending or still missing.
       AND NOT EXISTS (
            SELECT FROM unresolved_events(ARRAY[discrepancy.position]) AS event
             WHERE event.pending
                OR CASE discrepancy.kind
                   WHEN 'NOT_PUBLISHED' THEN discrepancy.position NOT IN (SELECT unnest(acknowledged))
                   -- NOT_IN_TOPIC: it was not delivered again, and no later verification has found it.
                   ELSE event.generation <= discrepancy.generation AND NOT is_verified_later(discrepancy) END);
    RETURN FOUND;
END $$;

-- Rechecks the account's next `most` missing events, after its cursor `rechecked_to`. It deletes the discrepancies of
-- those that have arrived, or were resolved by an operator or deleted, and `cleared` says whether there were any.
-- That includes discrepancies which an operator has accepted, so that the table does not outgrow the outbox.
CREATE OR REPLACE FUNCTION clear_discrepancies(INOUT account outbox_account, most integer, OUT cleared boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The two conditions on `consumer_id` amount to an equality. With the order, they force the index by account. The
    -- primary key has the rows of all other accounts in between.
    page bigint[] := ARRAY(SELECT d.position FROM outbox_discrepancy d
                            WHERE d.destination = account.destination AND d.consumer_id <= account.consumer_id
                              AND (d.consumer_id, d.position) > (account.consumer_id, account.rechecked_to)
                              AND d.position > 0
                            ORDER BY d.consumer_id, d.position LIMIT most);
BEGIN
    -- A short page is the last, so the next call starts over.
    account.rechecked_to := coalesce(page[most], 0);
    IF page = '{}' THEN
        cleared := false;
    ELSIF account.consumer_id = '' THEN
        cleared := clear_published(account, page);
    ELSE
        cleared := clear_consumed(account, page);
    END IF;
END $$;

-- Judges events for a subscription's account. It records the missing ones as NOT_CONSUMED, counts the undecidable ones,
-- and appends those that may still arrive to `in_transit`.
CREATE OR REPLACE FUNCTION examine_consumption(INOUT account outbox_account, compacted boolean, events bigint[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    WITH judged AS MATERIALIZED (
        SELECT * FROM judge_consumption(account.destination, account.consumer_id, compacted, events)
    ), recorded AS (
        INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, topic, partition,
                                        record_offset)
        SELECT judged.position, account.destination, account.consumer_id, 'NOT_CONSUMED', event.event_id, judged.topic,
               judged.partition, judged.record_offset
          FROM judged
         CROSS JOIN LATERAL (SELECT event_id FROM outbox_event WHERE position = judged.position OFFSET 0) AS event
         WHERE judged.verdict = 'MISSING'
            ON CONFLICT DO NOTHING
    )
    SELECT account.in_transit || ARRAY(SELECT position FROM judged WHERE verdict = 'IN_TRANSIT' ORDER BY position),
           account.undecidable + (SELECT count(*) FROM judged WHERE verdict = 'UNDECIDABLE')
      INTO account.in_transit, account.undecidable;
END $$;

-- Judges events for a publication's account. It records the missing ones as NOT_PUBLISHED, and appends the pending ones
-- to `in_transit`.
CREATE OR REPLACE FUNCTION examine_publication(INOUT account outbox_account, events bigint[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    verdict record := judge_publication(events);
BEGIN
    account.in_transit := account.in_transit || ARRAY(SELECT unnest(verdict.in_transit) ORDER BY 1);
    INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id)
    SELECT position, account.destination, '', 'NOT_PUBLISHED', event_id FROM outbox_event
     WHERE position = ANY (verdict.missing)
        ON CONFLICT DO NOTHING;
END $$;

-- Returns a number that changes whenever a subscription's checkpoints or stored records do.
CREATE OR REPLACE FUNCTION subscription_progress(consumer text) RETURNS numeric
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN (SELECT coalesce(sum(next_offset), 0) FROM inbox_partition WHERE consumer_id = consumer COLLATE "C")
         + (SELECT coalesce(sum(changes), 0) FROM inbox_hold_count WHERE consumer_id = consumer COLLATE "C");
END $$;

-- Rechecks the next of a subscription's events in transit, and examines `new_events`. The list rotates: the rechecked
-- events leave its front, and those that are still in transit join its end.
--
-- Rechecking is wasted on a subscription that does not move, as during a pause. `account.unmoved` therefore counts the
-- rechecks since `account.progress` last changed. Some verdicts follow a few seconds after the last move, so the whole
-- list first gets `full_passes` passes. After that, each step rechecks only a sample. If the sample shows a change,
-- such as an erasure or a replaced topic, the count starts again.
CREATE OR REPLACE FUNCTION recheck_consumption(INOUT account outbox_account, compacted boolean, new_events bigint[],
                                               most integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    full_passes      CONSTANT integer := 3;
    sample_size      CONSTANT integer := 20;
    current_progress numeric := subscription_progress(account.consumer_id);
    in_transit_count integer := cardinality(account.in_transit);
    rechecked        bigint[];
    is_unchanged     boolean;
BEGIN
    IF current_progress IS DISTINCT FROM account.progress THEN
        account.progress := current_progress;
        account.unmoved := 0;
    END IF;

    IF account.unmoved >= full_passes * in_transit_count THEN
        most := least(most, sample_size);
    END IF;
    rechecked := account.in_transit[:most];
    account.in_transit := account.in_transit[cardinality(rechecked) + 1:];
    account := examine_consumption(account, compacted, rechecked || new_events);

    -- Nothing has changed if all the rechecked events are back in the list.
    is_unchanged := positions_except(rechecked, account.in_transit) = '{}';
    IF is_unchanged THEN
        -- New events count as having had all their passes, so that a growing backlog does not end the sampling.
        account.unmoved := least(account.unmoved + cardinality(rechecked) + full_passes * cardinality(new_events),
                                 full_passes * cardinality(account.in_transit));
    ELSE
        account.unmoved := 0;
    END IF;
END $$;

-- Examines up to `most` of an account's events in transit, and as many new ones below `bound`.
CREATE OR REPLACE FUNCTION advance_account(INOUT account outbox_account, bound bigint, compacted boolean, most integer)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    is_subscription boolean := account.consumer_id <> '';
    is_full         boolean := cardinality(account.in_transit) >= in_transit_limit();
    old_watermark   bigint := account.checked_below;
    contract_ids    text[] := ARRAY(SELECT contract_id FROM outbox_contract WHERE destination = account.destination);
    rechecked       bigint[];
    new_events      bigint[];
BEGIN
    -- A full account of a subscription that no process serves cannot change.
    IF is_full AND is_subscription AND NOT EXISTS (
        SELECT FROM inbox_partition
         WHERE consumer_id = account.consumer_id AND reported_at > clock_timestamp() - interval '5 minutes'
    ) THEN
        RETURN;
    END IF;

    -- Move the watermark over the next `most` events, of any destination. `least` ignores a null if there are fewer.
    IF NOT is_full AND old_watermark < bound THEN
        account.checked_below := least(bound, (SELECT position FROM outbox_event WHERE position >= old_watermark
                                                ORDER BY position OFFSET most LIMIT 1));
    ELSIF account.in_transit = '{}' THEN
        RETURN;
    END IF;

    -- A subscription expects only the contracts that its filter accepts.
    IF is_subscription THEN
        contract_ids := ARRAY(SELECT DISTINCT contract FROM unnest(contract_ids) AS contract, inbox_filter
                               WHERE consumer_id = account.consumer_id AND filter_accepts(contracts, contract));
    END IF;
    new_events := ARRAY(SELECT position FROM outbox_event
                         WHERE position >= old_watermark AND position < account.checked_below
                           AND contract_id = ANY (contract_ids));

    -- The batches that the broker has acknowledged in each lane (partition) account for nearly all publications. Only
    -- the other events are looked up one by one.
    IF NOT is_subscription AND new_events <> '{}' THEN
        new_events := positions_except(new_events, ARRAY(
            SELECT unnest(batch.positions) FROM outbox_lane CROSS JOIN LATERAL (
                SELECT positions FROM outbox_acknowledged_batch
                 WHERE lane = outbox_lane.lane AND last_position >= old_watermark
                   AND last_position < account.checked_below OFFSET 0) AS batch
             WHERE outbox_lane.destination = account.destination));
    END IF;

    IF is_subscription THEN
        account := recheck_consumption(account, compacted, new_events, most);
    ELSE
        -- The list rotates: the rechecked events leave its front, and those that are still pending join its end.
        rechecked := account.in_transit[:most];
        account.in_transit := account.in_transit[most + 1:];
        account := examine_publication(account, rechecked || new_events);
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
            unexplained_to, log_starts, lost_start, followed_at, progress, unmoved)
         = (account.checked_below, account.in_transit, account.rechecked_to, account.undecidable,
            account.closed_below, account.closing_below, account.writers, account.server, account.incarnation,
            account.report_id, account.topic_checked_at, account.former_topics, account.lane_ends, account.advanced_at,
            account.unexplained_to, account.log_starts, account.lost_start, account.followed_at,
            account.progress, account.unmoved)
     WHERE (a.destination, a.consumer_id) = (account.destination, account.consumer_id);
END $$;

-- Does the work that only a publication's account has: it notices whether the topic has lost records, has it verified
-- if so, and raises `closed_below`. `end_offsets` has the broker's current end offset of each partition. `is_importing`
-- says that a verification's report has more missing events to record.
CREATE OR REPLACE FUNCTION watch_publication(INOUT account outbox_account, end_offsets bigint[], most integer,
                                             OUT is_importing boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- The last acknowledged offset of each lane, before this step.
    former_ends jsonb := account.lane_ends;
    -- The updated account, and the time since which the broker may have lost records, if its offsets show a loss.
    followed    record := follow_offsets(account, end_offsets);
BEGIN
    account := watch_topic(followed.account, followed.lost_since);
    is_importing := import_report(account.destination, most);
    IF account.lane_ends <> former_ends THEN
        account.followed_at := clock_timestamp();
    END IF;

    account := close_positions(account);
    -- `unexplained_to` is the cursor with which the UNEXPLAINED discrepancies are rechecked.
    account.unexplained_to := clear_unexplained(account, most);
END $$;

-- Rechecks an account's discrepancies, examines its events below `bound`, and saves it. `stored` is the account as the
-- table has it. `has_more` says whether another step is due at once.
CREATE OR REPLACE FUNCTION step_account(stored outbox_account, INOUT account outbox_account, bound bigint,
                                        compacted boolean, most integer, OUT has_more boolean)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    recheck        record := clear_discrepancies(account, most);
    is_clearing    boolean;
    is_draining    boolean;
    can_go_further boolean;
BEGIN
    account := advance_account(recheck.account, bound, compacted, most);

    -- This page of discrepancies had some to delete, and another page follows.
    is_clearing := recheck.cleared AND account.rechecked_to > 0;
    -- Over a page of events was in transit, and over half a page of them has arrived.
    is_draining := cardinality(stored.in_transit) > greatest(most, cardinality(account.in_transit) + most / 2);
    can_go_further := account.checked_below < bound AND cardinality(account.in_transit) < in_transit_limit();
    has_more := is_clearing OR is_draining OR can_go_further;

    IF (account.checked_below, account.closing_below) <> (stored.checked_below, stored.closing_below) THEN
        account.advanced_at := clock_timestamp();
    END IF;
    IF account IS DISTINCT FROM stored THEN
        PERFORM save_account(account);
    END IF;
END $$;

-- Returns an account with its watermark at or above the position where checking starts.
CREATE OR REPLACE FUNCTION from_start(INOUT account outbox_account, start bigint) LANGUAGE plpgsql IMMUTABLE
AS $$
BEGIN
    account.checked_below := greatest(account.checked_below, start);
END $$;

-- Takes one step for a destination and its subscriptions, and returns whether another is due at once. `most` bounds
-- each part of the step, and `compacted` says whether the topic is compacted. An idle call writes nothing, and a call
-- beside another process's does nothing. It needs READ COMMITTED, so that it sees the events of the transactions that
-- `close_positions` has found to have ended.
--
-- The planner settings keep every lookup on an index, so that a step's cost does not grow with the tables.
CREATE OR REPLACE FUNCTION reconcile(name text, compacted boolean, most integer, end_offsets bigint[] DEFAULT '{}')
    RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
    SET jit = off SET work_mem = '16MB' SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- Events below this position are not checked.
    start           bigint := coalesce((SELECT start_position FROM outbox_reconciliation), 0);
    stored          outbox_account;
    watched         record;  -- The result of `watch_publication`.
    stepped         record;  -- The result of `step_account`.
    published_below bigint;
    has_more        boolean := false;
BEGIN
    -- The lock serializes all changes to the destination's accounts. Nothing is checked during an import of the
    -- prototype's tables (layout 1), which draws its positions in one transaction and fills them later.
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name))
       OR EXISTS (SELECT FROM layout1_plan)
       OR is_retired(name) THEN
        RETURN false;
    END IF;
    PERFORM open_accounts(name, start);

    -- The publication goes as far as no open transaction can add an event.
    SELECT * INTO stored FROM outbox_account a WHERE (a.destination, a.consumer_id) = (name, '');
    IF FOUND THEN
        watched := watch_publication(from_start(stored, start), end_offsets, most);
        stepped := step_account(stored, watched.account, (watched.account).closed_below, compacted, most);
        has_more := watched.is_importing OR stepped.has_more;
        published_below := (stepped.account).checked_below;
    END IF;

    -- The subscriptions stop where the publication has.
    FOR stored IN SELECT * FROM outbox_account a WHERE a.destination = name AND a.consumer_id > ''
                   ORDER BY a.consumer_id LOOP
        stepped := step_account(stored, from_start(stored, start), published_below, compacted, most);
        has_more := has_more OR stepped.has_more;
    END LOOP;

    PERFORM merge_discrepancy_counts(name);
    RETURN has_more;
END $$;
