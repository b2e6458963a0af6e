-- Shows the results of reconciliation, and lets operators act on them.
--
-- Entry points, and their callers:
-- - `reconciliation_status`, `stalled_accounts` and `open_discrepancies`: the status and the operator API.
-- - `repair_discrepancies`, `acknowledge_discrepancies` and `waive_verifications`: operator actions.
-- - `count_discrepancies`: a trigger.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - An account (`outbox_account`) is the progress of one check: of a subscription, or of the destination's publication
--   if `consumer_id` is empty. Events below its watermark, `checked_below`, have been examined. Those that may still
--   arrive are in transit.
-- - A discrepancy is an event that reconciliation found missing, or a record that no event explains.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
-- - A contract's requeue horizon is how long after its append an event may still be sent.
-- - An event's delivery generation rises each time that an operator has it sent again.
-- - A bulk action (`outbox_bulk`) applies one operator action to many events, its items, after a preview.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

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

-- Creating the triggers has locked out all writers.
DELETE FROM outbox_discrepancy_count;
INSERT INTO outbox_discrepancy_count
SELECT destination, consumer_id, kind, acknowledged_at IS NOT NULL, count(*) FROM outbox_discrepancy
 GROUP BY 1, 2, 3, 4;

CREATE OR REPLACE FUNCTION merge_discrepancy_counts(name text) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH merged AS (
        DELETE FROM outbox_discrepancy_count
         WHERE destination = name AND EXISTS (SELECT FROM outbox_discrepancy_count WHERE destination = name
                                               GROUP BY consumer_id, kind, acknowledged HAVING count(*) > 1)
        RETURNING *
    )
    INSERT INTO outbox_discrepancy_count
    SELECT destination, consumer_id, kind, acknowledged, sum(change) FROM merged GROUP BY 1, 2, 3, 4
    HAVING sum(change) > 0
$$;

-- The open discrepancies by kind and account. The groups come from the index, so that a count which a partial restore
-- has falsified can neither hide a discrepancy nor invent one.
CREATE OR REPLACE FUNCTION discrepancy_groups()
    RETURNS TABLE (kind text, destination text, consumer_id text, open bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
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
    SELECT f.*, (SELECT greatest(sum(c.change), 1)::bigint FROM outbox_discrepancy_count c
                  WHERE (c.destination, c.consumer_id, c.kind) = (f.destination, f.consumer_id, f.kind)
                    AND NOT c.acknowledged)
      FROM found f
$$;

-- One row per destination and per subscription, including those that cannot be checked. Times are in microseconds.
CREATE OR REPLACE FUNCTION reconciliation_status() RETURNS TABLE (
    destination text, consumer_id text, checked_through bigint, behind bigint, in_transit bigint, missing bigint,
    unexplained bigint, acknowledged bigint, undecidable bigint, expired bigint, not_checked text,
    topic_checking boolean, topic_error text, topic_checked_at bigint, stall text
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH subject (destination, consumer_id) AS (
        SELECT d.destination, '' COLLATE "C" FROM outbox_destination d
         UNION
        SELECT o.destination, s.consumer_id FROM inbox_subscription s LEFT JOIN outbox_subscriber o USING (consumer_id)
    ), counted AS MATERIALIZED (
        SELECT destination, consumer_id, sum(open) FILTER (WHERE kind <> 'UNEXPLAINED')::bigint AS missing,
               sum(open) FILTER (WHERE kind = 'UNEXPLAINED')::bigint AS unexplained,
               greatest(sum(acknowledged), 0)::bigint AS acknowledged
          FROM (SELECT *, 0 AS acknowledged FROM discrepancy_groups()
                 UNION ALL
                SELECT c.kind, c.destination, c.consumer_id, 0, c.change FROM outbox_discrepancy_count c
                 WHERE c.acknowledged) AS counts
         GROUP BY destination, consumer_id
    ), undecided AS MATERIALIZED (
        -- A report's unknown events count until a later report covers its range.
        SELECT v.destination, max(unknown_events(v)) AS events FROM outbox_verification v
         WHERE v.state = 'DONE' AND unknown_events(v) > 0 AND NOT EXISTS (
                SELECT FROM outbox_verification later
                 WHERE (later.destination, later.state) = (v.destination, 'DONE')
                   AND later.requested_tick > v.requested_tick
                   AND later.last_position >= v.last_position AND (later.since IS NULL OR later.since <= v.since))
         GROUP BY v.destination
    )
    SELECT s.destination, nullif(s.consumer_id, ''),
           (SELECT (extract(epoch FROM e.created_at) * 1000000)::bigint FROM outbox_event e
             WHERE e.position < a.checked_below AND e.position >= (SELECT start_position FROM outbox_reconciliation)
             ORDER BY e.position DESC LIMIT 1),
           (SELECT greatest((extract(epoch FROM statement_timestamp() - e.created_at) * 1000000)::bigint, 1)
              FROM outbox_event e
             WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1),
           coalesce(cardinality(a.in_transit), 0)::bigint, coalesce(c.missing, 0), coalesce(c.unexplained, 0),
           coalesce(c.acknowledged, 0),
           coalesce(a.undecidable, 0) + coalesce(
               (SELECT u.events FROM undecided u WHERE u.destination = s.destination AND s.consumer_id = ''), 0),
           coalesce(a.expired, 0),
           CASE WHEN s.destination IS NULL THEN 'FOREIGN_TOPIC'
                WHEN s.consumer_id <> '' AND NOT EXISTS (SELECT FROM inbox_filter f WHERE f.consumer_id = s.consumer_id)
                THEN 'NO_FILTER'
                WHEN a.destination IS NULL OR a.consumer_id = '' AND a.server IS NULL THEN 'NOT_STARTED' END,
           a.report_id IS NOT NULL OR s.consumer_id = '' AND unimported_report(s.destination) IS NOT NULL,
           CASE WHEN a.report_id IS NOT NULL AND v.state IS DISTINCT FROM 'DONE'
                THEN CASE WHEN v.report_id IS NULL THEN 'the verification has expired' ELSE v.error END END,
           (extract(epoch FROM a.topic_checked_at) * 1000000)::bigint,
           -- A pause explains a backlog. So does one that has ended, while the subscription is catching up.
           CASE WHEN EXISTS (
                        SELECT FROM inbox_pause p
                         WHERE p.consumer_id = s.consumer_id
                           AND (coalesce(p.resumed_at, 'infinity') > statement_timestamp() - interval '10 minutes'
                                OR a.advanced_at > statement_timestamp() - interval '10 minutes'
                               AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below
                                     ORDER BY e.position LIMIT 1)
                                   < p.resumed_at + (p.resumed_at - p.paused_at))) THEN NULL
                -- A consumer subscribes to a destination's new topic only once it has finished the old one.
                WHEN s.consumer_id <> '' AND a.in_transit <> '{}' AND NOT EXISTS (
                        SELECT FROM outbox_destination d JOIN inbox_subscription i ON i.topic = d.topic COLLATE "C"
                         WHERE d.destination = s.destination AND i.consumer_id = s.consumer_id AND i.moved_to IS NULL)
                 AND EXISTS (SELECT FROM outbox_event e WHERE e.position = a.in_transit[1]
                                AND e.created_at < statement_timestamp() - interval '10 minutes') THEN 'OLD_TOPIC'
                WHEN cardinality(a.in_transit) >= 10000
                 AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below
                       ORDER BY e.position LIMIT 1)
                     < statement_timestamp() - interval '10 minutes' THEN 'FULL' END
      FROM subject s LEFT JOIN outbox_account a USING (destination, consumer_id)
      LEFT JOIN counted c USING (destination, consumer_id)
      LEFT JOIN outbox_verification v ON v.report_id = a.report_id
     WHERE NOT is_retired(s.destination)
     ORDER BY s.destination, s.consumer_id
$$;

-- The destinations whose watermark is ten minutes behind and has not moved for a minute. `writers` names up to five of
-- the transactions that it waits for, by the columns that an unprivileged role can see.
CREATE OR REPLACE FUNCTION stalled_accounts() RETURNS TABLE (destination text, writers text)
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    SELECT a.destination, nullif(array_to_string(ARRAY(
               SELECT coalesce('prepared transaction ' || quote_literal(min(p.gid)),
                               format('the transaction of backend %s (user %s, application %L)', min(l.pid),
                                      min(s.usename), min(s.application_name)))
                 FROM pg_locks l LEFT JOIN pg_stat_activity s USING (pid)
                 LEFT JOIN pg_prepared_xacts p ON p.transaction = l.transactionid AND l.pid IS NULL
                WHERE l.virtualtransaction = ANY (ARRAY(
                        SELECT open FROM unnest(open_writers()) AS open
                         WHERE open = ANY (a.writers) OR open LIKE '-1/%'))
                GROUP BY l.virtualtransaction ORDER BY 1 LIMIT 5), ' and '), '')
      FROM outbox_account a
     WHERE a.consumer_id = '' AND NOT is_retired(a.destination)
       AND a.advanced_at NOT BETWEEN clock_timestamp() - interval '1 minute' AND clock_timestamp() + interval '1 minute'
       AND (SELECT e.created_at FROM outbox_event e WHERE e.position >= a.checked_below ORDER BY e.position LIMIT 1)
           < clock_timestamp() - interval '10 minutes'
$$;

-- Whether a discrepancy matches a filter with the optional members `destinations`, `subscription`, `kind` and `event`.
CREATE OR REPLACE FUNCTION matches_discrepancy(d outbox_discrepancy, filter jsonb) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? d.destination)
       AND (d.consumer_id = filter ->> 'subscription') IS NOT FALSE AND (d.kind = filter ->> 'kind') IS NOT FALSE
       AND (d.event_id = filter ->> 'event') IS NOT FALSE
$$;

-- Whether an event is past its requeue horizon; null if it does not exist.
CREATE OR REPLACE FUNCTION is_past_horizon(event bigint) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT e.created_at + c.requeue_horizon <= statement_timestamp()
      FROM countersign.outbox_event e JOIN countersign.outbox_contract c USING (contract_id, payload_version)
     WHERE e.position = event
$$;

-- Up to `most` open discrepancies of each kind and account that match a filter: the oldest that were never resent, then
-- those that were resent longest ago. `recent` skips the events that are past their requeue horizon, unless the filter
-- names one.
CREATE OR REPLACE FUNCTION open_discrepancies(filter jsonb, recent boolean, most integer)
    RETURNS SETOF outbox_discrepancy
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off
    SET jit = off
AS $$
    SELECT * FROM (SELECT * FROM outbox_discrepancy WHERE event_id = filter ->> 'event' OFFSET 0) AS d
     WHERE d.acknowledged_at IS NULL AND matches_discrepancy(d, filter)
     UNION ALL
    SELECT d.* FROM discrepancy_groups() AS g CROSS JOIN LATERAL (
        SELECT * FROM outbox_discrepancy d
         WHERE (d.kind, d.destination, d.consumer_id) = (g.kind, g.destination, g.consumer_id)
           AND num_nulls(d.acknowledged_at) = 1
           AND (coalesce(d.resent_at, '-infinity'), d.position) >= ('-infinity', (
                SELECT CASE WHEN recent THEN greatest(position_at(statement_timestamp() - max(c.requeue_horizon)), 1)
                            ELSE 0 END
                  FROM outbox_contract c WHERE c.destination = g.destination))
           AND NOT (recent AND is_past_horizon(d.position))
         ORDER BY coalesce(d.resent_at, '-infinity'), d.position LIMIT most) AS d
     WHERE filter ->> 'event' IS NULL
       AND matches_discrepancy(jsonb_populate_record(NULL::outbox_discrepancy, to_jsonb(g)), filter)
$$;

-- Resends up to `most` missing events, oldest first, and republishes the later events of their keys as the bulk action
-- `bulk`, so that an old event is not its key's last record. An event past its requeue horizon needs `approved`.
-- `remaining` counts the events that were never resent and are left for another call. It reads twice `most` of each
-- kind and account, so the counts of what it leaves are lower bounds. The caller writes the audit row.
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
        SELECT d.position, d.resent_at, is_past_horizon(d.position) AND NOT approved AS refused
          FROM open_discrepancies(filter, false, 2 * most) AS d
    ), event AS MATERIALIZED (
        SELECT d.position, min(d.resent_at) AS resent_at, bool_or(d.resent_at IS NULL) AS fresh,
               NOT bool_or(d.refused) AS allowed
          FROM (TABLE page
                 UNION ALL
                SELECT position, resent_at, false FROM open_discrepancies(filter, true, 2 * most)
                 WHERE EXISTS (SELECT FROM page WHERE refused)) AS d
         WHERE d.position > 0 GROUP BY d.position
    )
    SELECT ARRAY(SELECT position FROM event WHERE allowed ORDER BY fresh DESC, resent_at, position LIMIT most),
           greatest(count(*) FILTER (WHERE allowed AND fresh) - most, 0), count(*) FILTER (WHERE NOT allowed),
           (SELECT count(*) FROM page WHERE position = 0)
      INTO positions, remaining, past_horizon, unexplained FROM event;

    selected := cardinality(positions);
    resent := 0;
    IF positions <> '{}' THEN
        resent := resend(positions);
        PERFORM republish_successors(bulk, positions, true);
        UPDATE outbox_discrepancy d SET resent_at = clock_timestamp() WHERE d.position = ANY (positions);
    END IF;
    republishes := EXISTS (SELECT FROM outbox_republish r WHERE r.bulk_id = bulk);
END $$;

-- Acknowledges up to 50,000 open discrepancies that match a filter, and returns their number and the first event ids.
-- The caller writes the audit row.
CREATE OR REPLACE FUNCTION acknowledge_discrepancies(filter jsonb, OUT acknowledged bigint, OUT event_ids text[])
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH changed AS (
        UPDATE outbox_discrepancy d SET acknowledged_at = clock_timestamp()
         WHERE d.ctid = ANY (ARRAY(
                SELECT same.ctid FROM open_discrepancies(filter, false, 50000) AS o
                 CROSS JOIN LATERAL (SELECT ctid, * FROM outbox_discrepancy
                                      WHERE event_id = o.event_id OFFSET 0) AS same
                 WHERE (same.position, same.destination, same.consumer_id,
                        same.kind) = (o.position, o.destination, o.consumer_id, o.kind)
                 LIMIT 50000))
        RETURNING d.position, d.event_id
    )
    SELECT count(*), ARRAY(SELECT event_id FROM changed ORDER BY position, event_id LIMIT 100) FROM changed
$$;

-- Gives up the failing verifications of the destinations that match a filter, and returns their names. A filter by
-- subscription, kind or event matches none. The topics no longer count as verified. The caller writes the audit row.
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
        PERFORM pg_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(failing.destination));
        UPDATE outbox_account a SET report_id = NULL, former_topics = '{}', topic_checked_at = NULL
         WHERE a.report_id = failing.report_id;
        CONTINUE WHEN NOT FOUND;
        RETURN NEXT failing.destination;
    END LOOP;
END $$;
