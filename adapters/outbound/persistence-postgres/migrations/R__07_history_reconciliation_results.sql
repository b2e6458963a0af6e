-- Counts and lists the discrepancies that reconciliation has found, and lets operators act on them. Reconciliation is
-- the job that checks that every event reached its topic and its subscriptions (R__07_history_reconciliation_job.sql).
--
-- A discrepancy (`outbox_discrepancy`) is about the event at `position`, its number in the outbox. It belongs to an
-- account, which is one check: of the subscription `consumer_id`, or of the destination's publication if that is empty.
-- Its kind is one of these:
-- - NOT_PUBLISHED: the event is no longer pending, but no acknowledgement from the broker is recorded.
-- - NOT_IN_TOPIC: a verification, which reads the topic, did not find the event or found other content.
-- - NOT_CONSUMED: a subscription has read past the event, and has no trace of it.
-- - UNEXPLAINED: the topic has a record whose event is not in the outbox. Its `position` is 0.
--
-- It is open while `acknowledged_at` is null; an operator acknowledges it to accept the loss. `resent_at` is the time
-- of the latest repair, or null. A repair leaves it open: the job deletes the row once the event has arrived.
--
-- The file has three parts: the counts for the status, the list (`open_discrepancies`), and the operators' actions
-- (`repair_discrepancies`, `acknowledge_discrepancies` and `waive_verifications`).
SET LOCAL search_path = countersign, pg_temp;

-- A large loss makes `count(*)` too slow for the status, and writers would queue on a single counter row. Triggers
-- therefore only insert increments into `outbox_discrepancy_count`. A count is the sum of `change` for a destination,
-- consumer, kind and `acknowledged`. The job merges the increments.
--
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
    --
    -- `num_nulls(acknowledged_at) = 1` means "open". It is that partial index's predicate, spelled oddly so that only
    -- the statements that repeat it can use the index. The table is usually empty, so statistics cannot guide the plan.
    WITH RECURSIVE open_group AS (
        (SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d WHERE num_nulls(d.acknowledged_at) = 1
          ORDER BY 1, 2, 3 LIMIT 1)
         UNION ALL
        SELECT following.* FROM open_group f CROSS JOIN LATERAL (
            SELECT d.kind, d.destination, d.consumer_id FROM outbox_discrepancy d
             WHERE num_nulls(d.acknowledged_at) = 1
               AND (d.kind, d.destination, d.consumer_id) > (f.kind, f.destination, f.consumer_id)
             ORDER BY 1, 2, 3 LIMIT 1) AS following
    )
    -- A group that was found has at least one row, whatever its count says.
    SELECT f.*, (SELECT greatest(sum(c.change), 1)::bigint FROM outbox_discrepancy_count c
                  WHERE (c.destination, c.consumer_id, c.kind) = (f.destination, f.consumer_id, f.kind)
                    AND NOT c.acknowledged)
      FROM open_group f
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

-- Returns whether the event at this position is past its requeue horizon; null if it does not exist. The horizon, which
-- the event's contract sets, is how long after its append it may be sent again without approval.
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
    -- With an event id, use the index by event, which `OFFSET 0` forces. Without one, this branch is empty.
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

-- The signature of earlier releases, which would make calls ambiguous.
DROP FUNCTION IF EXISTS repair_discrepancies(jsonb, text, boolean, integer);

-- Resends up to `most` missing events that match a filter: first those that were never resent, and then those that were
-- resent longest ago, with ties in the order of positions. So that an old event is not its key's last record, it also
-- starts a republish with the id `bulk`: a background action that sends the later events of their keys again. An event
-- past its requeue horizon needs `approved`. The caller writes the audit row.
--
-- - `selected`: the events that it chose.
-- - `resent`: those of them that were queued. `resend` leaves out an event that is pending, for example.
-- - `remaining`: the eligible events that were never resent, and are left for another call.
-- - `past_horizon`: the events that were left out for lack of approval.
-- - `unexplained`: the matching records without an event, which cannot be resent.
-- - `republishes`: whether a republish was started.
-- - `overtaken`: the result of `overtaken_keys`, which only `in_order` asks for. Nothing is resent unless it is 0.
--
-- It reads only twice `most` of each kind and account, so the three counts of what it leaves are lower bounds.
CREATE OR REPLACE FUNCTION repair_discrepancies(
    filter jsonb, bulk text, approved boolean, most integer, in_order boolean DEFAULT false,
    OUT selected bigint, OUT resent bigint, OUT remaining bigint, OUT past_horizon bigint, OUT unexplained bigint,
    OUT republishes boolean, OUT overtaken bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    -- Reading more than `most` shows whether any events remain.
    page_size integer := 2 * most;
    chosen    bigint[];
BEGIN
    WITH of_any_age AS MATERIALIZED (
        SELECT position, resent_at, is_past_horizon(position) AND NOT approved AS lacks_approval
          FROM open_discrepancies(filter, recent => false, most => page_size)
    ), within_horizon AS (
        -- Events that lack approval can fill the first page, and hide those that need none.
        SELECT position, resent_at, false AS lacks_approval
          FROM open_discrepancies(filter, recent => true, most => page_size)
         WHERE EXISTS (SELECT FROM of_any_age WHERE lacks_approval)
    ), missing_event AS MATERIALIZED (
        -- One row for each event, which can be missing in several accounts and be in both pages.
        SELECT position, min(resent_at) AS resent_at, bool_or(resent_at IS NULL) AS never_resent,
               NOT bool_or(lacks_approval) AS may_resend
          FROM (TABLE of_any_age UNION ALL TABLE within_horizon) AS discrepancy
         WHERE position > 0 GROUP BY position
    )
    SELECT ARRAY(SELECT position FROM missing_event WHERE may_resend
                  ORDER BY never_resent DESC, resent_at, position LIMIT most) AS chosen,
           greatest(count(*) FILTER (WHERE may_resend AND never_resent) - most, 0) AS remaining,
           count(*) FILTER (WHERE NOT may_resend) AS past_horizon,
           (SELECT count(*) FROM of_any_age WHERE position = 0) AS unexplained
      INTO chosen, remaining, past_horizon, unexplained
      FROM missing_event;

    selected := cardinality(chosen);
    resent := 0;
    overtaken := CASE WHEN in_order AND selected > 0 THEN overtaken_keys(chosen) ELSE 0 END;
    IF selected > 0 AND overtaken = 0 THEN
        resent := resend(chosen);
        PERFORM republish_successors(bulk, chosen, last => true);
        -- Mark even the events that `resend` left out, so that the next call tries others first. Every subscription
        -- gets the new record, so this ignores the filter.
        UPDATE outbox_discrepancy SET resent_at = clock_timestamp() WHERE position = ANY (chosen);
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
                SELECT stored.ctid FROM open_discrepancies(filter, recent => false, most => 50000) AS selected
                 CROSS JOIN LATERAL (SELECT ctid, * FROM outbox_discrepancy
                                      WHERE event_id = selected.event_id OFFSET 0) AS stored
                 WHERE (stored.position, stored.destination, stored.consumer_id, stored.kind)
                     = (selected.position, selected.destination, selected.consumer_id, selected.kind)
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
                      -- The filter has no other member than `destinations`.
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
