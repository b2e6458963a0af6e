-- Finds the deliveries that an erasure would cut off, and the requests in flight for which it must wait. It changes
-- nothing. An erasure deletes the events of one subject: an entity or a tenant.
--
-- Entry points, and their callers:
-- - `erasure_undelivered`: `countersign erasures apply`.
-- - The others: an erasure's preview and its phases (R__07_history_erasure_job.sql).
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - An event is pending until the broker has acknowledged it, or an operator has resolved it.
-- - A subscription awaits an event that it accepts, until it has applied, skipped, dead-lettered or passed it.
-- - An open filter (`inbox_filter`, with a null `until_offsets`) has the event types that a subscription now accepts.
-- - `outbox_log_reader` lists a log's subscriptions.
SET LOCAL search_path = countersign, pg_temp;

-- Returns each pair of a subscription and one of the events that it awaits.
CREATE OR REPLACE FUNCTION awaited_events(positions bigint[]) RETURNS TABLE (consumer text, event_position bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    reader record;
    owed   bigint[];
BEGIN
    -- Visit each pair of a subscription and a destination that it reads. It may still be finishing an earlier topic of
    -- that destination. `since` is the time from which its inbox is complete: when it subscribed, or else the time
    -- before which retention has deleted its inbox rows (`inbox_forgotten`).
    FOR reader IN
        SELECT s.consumer_id, d.destination, is_log(d.topic) AS reads_log, array_agg(s.topic) AS topics,
               greatest(min(s.subscribed_at),
                        (SELECT f.before FROM inbox_forgotten f
                          WHERE (f.consumer_id, f.effect_generation) = (s.consumer_id, 0))) AS since
          FROM inbox_subscription s JOIN outbox_destination d
            ON s.topic = d.topic COLLATE "C"
            OR s.topic IN (SELECT t.topic FROM outbox_topic t WHERE t.destination = d.destination)
         WHERE s.moved_to IS NULL GROUP BY s.consumer_id, d.destination
    LOOP
        -- The events of its destination that it accepts, and has not applied, skipped or dead-lettered.
        owed := unconsumed_events(reader.consumer_id, ARRAY(
            SELECT e.position FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
             WHERE e.position = ANY (positions) AND c.destination = reader.destination
               AND EXISTS (SELECT FROM inbox_filter f
                            WHERE f.consumer_id = reader.consumer_id AND f.topic = ANY (reader.topics)
                              AND f.until_offsets IS NULL AND filter_accepts(f.contracts, e.contract_id))));
        CONTINUE WHEN owed = '{}';

        -- It still gets those of them that are in one of four places.
        RETURN QUERY
        SELECT reader.consumer_id COLLATE "default", awaited.position FROM (
            -- Pending. An event that another system has published (`external`) has no known offset, so it counts as
            -- unread if the inbox would know it.
            SELECT u.position FROM unresolved_events(owed) AS u JOIN outbox_event e USING (position)
             WHERE u.pending OR (u.external AND e.created_at > reader.since)
             UNION
            -- Stored by the subscription.
            SELECT unnest(stored_events(reader.consumer_id, owed))
             UNION
            -- Unread in a log.
            SELECT l.position FROM outbox_log l JOIN outbox_log_reader r USING (destination)
             WHERE l.position = ANY (owed) AND r.consumer_id = reader.consumer_id AND l.record_offset >= r.next_offset
             UNION
            -- Unread in Kafka: the subscription has not `passed` the record's offset.
            SELECT p.position
              FROM consumer_progress(reader.destination, reader.consumer_id, owed, thorough => false) AS p
             WHERE NOT reader.reads_log AND NOT p.passed) AS awaited;
    END LOOP;
END $$;

-- The signature of earlier releases.
DROP FUNCTION IF EXISTS awaited_notes(jsonb);

-- Returns a sentence for the operators about each subscription in `awaited`, which maps names to numbers of events.
CREATE OR REPLACE FUNCTION awaited_notes(awaited jsonb, is_preview boolean) RETURNS text[] LANGUAGE sql STABLE
AS $$
    SELECT ARRAY(
        SELECT format(CASE WHEN is_preview
                           THEN 'Subscription %s has not finished some of the events: %s. Wait for it, because one may '
                                'tell the receiver to delete its data, or apply with `--discard-undelivered`.'
                           ELSE 'Subscription %s will never get the events that it had not finished: %s.' END,
                      key, value)
          FROM jsonb_each_text(awaited) ORDER BY key)
$$;

-- Describes those of the events that are pending or awaited and have no legal hold, in order.
CREATE OR REPLACE FUNCTION undelivered_events(positions bigint[]) RETURNS text[]
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT ARRAY(
        SELECT format('%s (%s)', s.event_id,
                      CASE WHEN s.state IN ('READY', 'CLAIMED') THEN 'pending'
                           WHEN s.state IN ('EXHAUSTED', 'HOLD') THEN s.state
                           ELSE 'not finished by ' || awaited.consumers END)
          FROM outbox_status s
          LEFT JOIN (SELECT event_position, string_agg(consumer, ' and ' ORDER BY consumer) AS consumers
                       FROM awaited_events(positions) GROUP BY event_position) AS awaited ON event_position = s.position
         WHERE s.position = ANY (positions)
           AND (s.state IN ('READY', 'CLAIMED', 'EXHAUSTED', 'HOLD') OR awaited.consumers IS NOT NULL)
           AND NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position)
         ORDER BY s.position)
$$;

-- Lists the first twenty items, and counts the others.
CREATE OR REPLACE FUNCTION short_list(items text[]) RETURNS text LANGUAGE sql IMMUTABLE
    RETURN array_to_string(items[:20], ', ')
        || CASE WHEN cardinality(items) > 20 THEN ' and ' || (cardinality(items) - 20)::text || ' more' ELSE '' END;

-- Describes some of what an erasure would take away undelivered, or returns null. It searches for five seconds, newest
-- first. The running erasure waits for any undelivered event that this has not seen.
CREATE OR REPLACE FUNCTION erasure_undelivered(id text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + interval '5 seconds';
    job      outbox_erasure;
    page     record;
    items    text[] := '{}';
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure WHERE erasure_id = id;

    -- Search page by page until one has undelivered events. The cursor starts at the largest bigint, above every event.
    job.next_position := 9223372036854775807;
    WHILE items = '{}' AND job.next_position IS NOT NULL AND clock_timestamp() < deadline LOOP
        page := erasure_page(job);
        items := undelivered_events(page.positions);
        job.next_position := page.next;
    END LOOP;

    -- Add the subject's stored records, without those of this outbox's events if some were listed above. Also add its
    -- rows that are not events yet, which are queued from an application's own (adopted) outbox table.
    items := items || ARRAY(
        SELECT format('the record at offset %s of partition %s (stored by %s)', record_offset, partition, consumer_id)
          FROM erasure_records(job) AS stored
         WHERE items = '{}' OR NOT EXISTS (SELECT FROM outbox_event e WHERE e.event_id = stored.event_id COLLATE "C")
         UNION ALL
        SELECT format('a queued row of %s', a.name)
          FROM outbox_adopted_row q JOIN outbox_adoption a ON a.name = q.adoption
         WHERE q.key_hash = erasure_row_key(job) AND is_erasable_row(job.aggregate_type, a.mapping, q.columns));
    RETURN nullif(short_list(items), '');
END $$;

-- Returns how long a request of any of these subscriptions can take, or null if no process runs them.
CREATE OR REPLACE FUNCTION longest_request(consumers text[]) RETURNS interval
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(coalesce(request_timeout, '30 seconds')) FROM inbox_subscription
     WHERE consumer_id = ANY (consumers) AND is_served(consumer_id)
$$;

-- Returns the subscriptions that may be delivering one of these events from their topic right now.
CREATE OR REPLACE FUNCTION delivering_subscriptions(positions bigint[]) RETURNS text[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN ARRAY(
        -- A subscription qualifies if it awaits an event that was sent, and that it has not stored.
        SELECT consumer FROM awaited_events(positions) JOIN unresolved_events(positions) AS u
            ON u.position = event_position AND NOT u.pending
         GROUP BY consumer HAVING NOT (array_agg(u.position) <@ stored_events(consumer, array_agg(u.position))));
END $$;

-- Returns whether a stored record may be in flight: it is due, and the first of its key (`scope`) in the order of
-- arrival (`came`). A record that is held for a failure (`trouble`) is not, unless an operator has `released` it for a
-- retry, or has held it, which can happen during its request.
CREATE OR REPLACE FUNCTION may_be_in_flight(h inbox_hold) RETURNS boolean
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT (h.trouble IS NULL OR h.released OR h.held_by_operator) AND (h.retry_at > clock_timestamp()) IS NOT TRUE
       AND NOT EXISTS (SELECT FROM inbox_hold earlier
                        WHERE (earlier.consumer_id, earlier.effect_generation, earlier.topic, earlier.scope)
                            = (h.consumer_id, h.effect_generation, h.topic, h.scope) AND earlier.came < h.came)
$$;
