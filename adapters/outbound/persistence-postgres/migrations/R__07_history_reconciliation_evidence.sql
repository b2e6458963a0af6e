-- Decides whether events have reached their topic and a subscription, from the batch history and the inbox. The verdict
-- functions are STABLE, so each sees one snapshot: an event that moves from one table to another is never absent from
-- both.
--
-- Entry points, and their callers:
-- - `judge_publication` and `judge_consumption`: the reconciliation job. Start at those.
-- - `explains_record` and `is_verified_later`: the same job, for the results of verifications.
-- - `inbox_missed_event`: operators, after a topic was replaced.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - A batch (a "window") is the events of one send. `outbox_window` has a row from when it was OPENED, and one from
--   when it was SETTLED with the broker's answer.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - A checkpoint (`inbox_partition.next_offset`) is the first offset that a subscription has not finished.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - An incarnation (`outbox_topic`) is one lifetime of a topic, from its creation to its replacement.
-- - A tick is a value of the logical clock, which orders actions even if the real clock is set back.
-- - A filter (`inbox_filter`) is the contracts that a subscription's replicas accept, over a range of offsets. It is
--   open while the range has no end.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Delivery history. Reconciliation and verification read it only through this view.
CREATE OR REPLACE VIEW outbox_acknowledged_batch AS
SELECT w.window_id AS batch_id, w.lane, w.first_position, w.last_position, w.written_at AS acknowledged_at,
       coalesce((SELECT o.written_at FROM outbox_window o WHERE o.window_id = w.window_id AND o.phase = 'OPENED'),
                w.written_at) AS sent_at,
       numbers(w.positions) AS positions, numbers(w.offsets) AS offsets,
       coalesce(w.tick, (extract(epoch FROM w.written_at) * 1000000)::bigint) AS acknowledged_tick,
       coalesce((SELECT coalesce(o.tick, (extract(epoch FROM o.written_at) * 1000000)::bigint) FROM outbox_window o
                  WHERE o.window_id = w.window_id AND o.phase = 'OPENED'), 0) AS sent_tick
  FROM outbox_window w WHERE w.phase = 'SETTLED';

CREATE OR REPLACE FUNCTION positions_except(positions bigint[], others bigint[]) RETURNS bigint[]
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT ARRAY(SELECT unnest(positions) EXCEPT SELECT unnest(others) ORDER BY 1) $$;

-- The acknowledgements of events. Without `thorough` it reads one batch per event, which has the first acknowledgement
-- of an event that was sent in order. With it, it returns all of them.
CREATE OR REPLACE FUNCTION acknowledgements(wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, partition integer, record_offset bigint, sent_tick bigint,
                   acknowledged_tick bigint, acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH placed AS MATERIALIZED (
        SELECT DISTINCT e.position, lanes.lane
          FROM outbox_event e
          LEFT JOIN outbox_placement p USING (position), LATERAL (VALUES (e.lane), (p.lane)) AS lanes (lane)
         WHERE e.position = ANY (wanted) AND lanes.lane IS NOT NULL
    ), batch AS MATERIALIZED (
        SELECT (SELECT b.batch_id FROM outbox_acknowledged_batch b
                 WHERE b.lane = p.lane AND b.last_position >= p.position ORDER BY b.last_position LIMIT 1) AS batch_id
          FROM placed p WHERE NOT thorough
         UNION
        SELECT id FROM (SELECT lane, array_agg(position) AS positions FROM placed WHERE thorough GROUP BY lane) AS l,
                       batches_around(l.lane, 'SETTLED', l.positions) AS id
    )
    SELECT sent.position, l.partition, nullif(sent.record_offset, -1), b.sent_tick, b.acknowledged_tick,
           b.acknowledged_at
      FROM batch
     CROSS JOIN LATERAL (SELECT * FROM outbox_acknowledged_batch b WHERE b.batch_id = batch.batch_id OFFSET 0) AS b
      JOIN outbox_lane l USING (lane)
     CROSS JOIN LATERAL unnest(b.positions, b.offsets) AS sent (position, record_offset)
     -- The double negation keeps the set in a hash table.
     WHERE (sent.position NOT IN (SELECT unnest(wanted))) IS FALSE
$$;

-- Those of the events that still exist and that no operator has resolved. `pending` means queued, parked or failed.
-- `external` means that a connector or another authority publishes the event, which has its own proof.
CREATE OR REPLACE FUNCTION unresolved_events(wanted bigint[])
    RETURNS TABLE ("position" bigint, pending boolean, external boolean, generation bigint)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT e.position,
           coalesce(d.state <> 'READY', false)
           OR EXISTS (SELECT FROM outbox_waiting w WHERE w.lane = e.lane AND w.position = e.position OFFSET 0)
           OR EXISTS (SELECT FROM outbox_parked p WHERE p.position = e.position OFFSET 0),
           e.lane IS NULL, coalesce(d.delivery_generation, 1)
      FROM outbox_event_lane e LEFT JOIN outbox_delivery d ON d.position = e.position
     WHERE e.position = ANY (wanted) AND coalesce(d.state IN ('READY', 'EXHAUSTED', 'HOLD'), true)
$$;

-- Sorts out the events that are neither acknowledged nor resolved.
CREATE OR REPLACE FUNCTION judge_publication(wanted bigint[], OUT in_transit bigint[], OUT missing bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    SELECT coalesce(array_agg(position) FILTER (WHERE pending), '{}'), array_agg(position) FILTER (WHERE NOT pending)
      INTO in_transit, missing FROM unresolved_events(wanted) WHERE NOT external;
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, false)));
    missing := positions_except(missing, ARRAY(SELECT position FROM acknowledgements(missing, true)));
END $$;

-- An envelope's tenant, or an empty string. It parses no JSON and accepts a corrupt envelope.
CREATE OR REPLACE FUNCTION envelope_tenant(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(
        split_part(encode(substring(envelope FOR position(',"contentType":'::bytea IN substring(envelope FOR 3000))),
                          'escape') COLLATE "C", '","tenantId":"', 2), '"', 1);

-- Those of the events that exist and that the consumer has not applied, skipped or dead-lettered.
CREATE OR REPLACE FUNCTION unconsumed_events(consumer text, wanted bigint[]) RETURNS bigint[]
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (wanted) AND CASE
               WHEN EXISTS (SELECT FROM inbox_consumption c
                             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                                 = (consumer, 0, 'system', e.event_id) OFFSET 0) THEN false
               WHEN EXISTS (SELECT FROM inbox_consumption c
                             WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                                 = (consumer, 0, envelope_tenant(e.envelope_bytes), e.event_id) OFFSET 0) THEN false
               ELSE NOT EXISTS (SELECT FROM inbox_dead_letter d
                                 WHERE (d.position, d.consumer_id, d.effect_generation) = (e.position, consumer, 0)
                                OFFSET 0) END)
$$;

-- Events sent to a replaced incarnation that a consumer of the topic has neither applied nor stored. `OFFSET 0` keeps
-- each inbox lookup on its whole primary key, whatever the statistics say.
CREATE OR REPLACE VIEW inbox_missed_event AS
SELECT DISTINCT s.consumer_id, s.topic, e.position, e.event_id, e.contract_id
  FROM outbox_acknowledgement a
  JOIN inbox_subscription s ON s.topic = a.topic
  JOIN outbox_event e ON e.position = a.position
 WHERE a.replaced
   AND (a.topic_id = s.start_topic_id AND a.record_offset < s.start_offsets[a.partition + 1]) IS NOT TRUE
   AND NOT EXISTS (SELECT FROM inbox_consumption c
                    WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                        = (s.consumer_id, 0, 'system', e.event_id) OFFSET 0)
   AND NOT EXISTS (SELECT FROM inbox_consumption c
                    WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
                        = (s.consumer_id, 0, envelope_tenant(e.envelope_bytes), e.event_id) OFFSET 0)
   AND (s.consumer_id, e.event_id) NOT IN (SELECT h.consumer_id, h.event_id COLLATE "C" FROM inbox_hold h
                                            WHERE h.event_id IS NOT NULL);

-- Those of the events that the consumer has stored.
CREATE OR REPLACE FUNCTION stored_events(consumer text, wanted bigint[]) RETURNS bigint[]
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT ARRAY(
        SELECT e.position FROM outbox_event e
         WHERE e.position = ANY (wanted)
           AND (e.event_id NOT IN (SELECT h.event_id COLLATE "C" FROM inbox_hold h
                                    WHERE h.consumer_id = consumer AND h.effect_generation = 0
                                      AND h.event_id IS NOT NULL)) IS FALSE)
$$;

-- Whether a record has an envelope's content. A record's fingerprint is its envelope's hash or, in a format that sends
-- no envelope, its sequence and time. A null fingerprint matches any envelope.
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

-- Whether a record's event exists or was erased. A restore can undo the move of a scheduled event that was sent, and
-- can also revive an event whose id was scheduled again, so a scheduled event must have the record's content. An
-- appended event needs only its id, because an application that repeats a lost transaction gets another position and
-- time.
DROP FUNCTION IF EXISTS is_known_event(text);
CREATE OR REPLACE FUNCTION explains_record(id text, fingerprint text) RETURNS boolean LANGUAGE sql STABLE
AS $$
    SELECT EXISTS (SELECT FROM countersign.outbox_event e WHERE e.event_id = id COLLATE "C"
                      AND (e.aggregate_event_index <> 1 << 30
                           OR countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint)))
        OR EXISTS (SELECT FROM countersign.outbox_erased_event e WHERE e.event_id = id COLLATE "C")
        OR EXISTS (SELECT FROM countersign.outbox_scheduled e WHERE e.event_id = id COLLATE "C"
                      AND countersign.matches_fingerprint(e.envelope_bytes, e.envelope_sha256, fingerprint))
$$;

-- The events of a finished report that have no verdict.
CREATE OR REPLACE FUNCTION unknown_events(v outbox_verification) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT greatest(v.events - v.found - v.missing - v.different - v.expired - v.compacted - v.other_topic, 0) $$;

-- Whether a later verification of the same topic covered an event and did not miss it, as after a mirror has caught up.
-- A report does not list the events that are unknown, have expired or went to an earlier topic, so one that has any
-- proves nothing.
CREATE OR REPLACE FUNCTION is_verified_later(d outbox_discrepancy) RETURNS boolean
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT EXISTS (
        SELECT FROM outbox_verification v, outbox_event e
         WHERE (v.state, v.destination, v.topic) = ('DONE', d.destination, d.topic) AND v.requested_tick > d.found_tick
           AND v.expired = 0 AND v.other_topic = 0 AND unknown_events(v) = 0
           AND e.position = d.position AND e.position <= v.last_position AND (e.created_at >= v.since) IS NOT FALSE
           AND NOT EXISTS (SELECT FROM outbox_verification_item i
                            WHERE (i.report_id, i.position) = (v.report_id, d.position)))
$$;

-- Whether a subscription's or filter's topic is this incarnation. An id that a broker does not report matches any.
CREATE OR REPLACE FUNCTION is_incarnation(t outbox_topic, topic text, cluster_id text, topic_id text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT t.topic = $2 AND (t.cluster_id = $3) IS NOT FALSE AND (t.topic_id = $4) IS NOT FALSE $$;

-- Whether a lag was measured well after an acknowledgement. A time in the future is from before the clock was set back.
CREATE OR REPLACE FUNCTION is_measured_after(measured timestamptz, acknowledged timestamptz) RETURNS boolean
    LANGUAGE sql STABLE
    RETURN measured < statement_timestamp() + interval '1 minute'
       AND measured > CASE WHEN acknowledged > statement_timestamp() + interval '1 minute'
                           THEN statement_timestamp() - interval '3 seconds'
                           ELSE acknowledged + interval '5 seconds' END;

-- Those of the events that compaction cannot have deleted, because each is the last of its record key and no tombstone.
-- Record keys have no index, so an event with more than 50,000 successors is never among them.
CREATE OR REPLACE FUNCTION last_events_of_keys(wanted bigint[]) RETURNS SETOF bigint
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT last.position
      FROM (SELECT max(e.position) AS position FROM outbox_event e
             WHERE e.position >= (SELECT min(one) FROM unnest(wanted) AS one
                                   WHERE one >= (SELECT max(position) - 50000 FROM outbox_event))
             GROUP BY coalesce(e.key_hash::text, e.partition_key_text)) AS last
     WHERE (last.position NOT IN (SELECT unnest(wanted))) IS FALSE
       AND NOT (SELECT c.tombstone FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE e.position = last.position)
$$;

-- For each acknowledgement of the events: whether the consumer has read past it (`passed`), and whether its filters
-- included the event there (`expected`). An event is missing only if both are true.
--
-- Relays sample a topic's id, so an incarnation is known only from its first sighting to its last. A batch that was
-- sent or acknowledged outside of that span may be in the neighbouring incarnation, and is judged in both.
--
--   ticks:  … last_seen_tick of 1 …… first_seen_tick of 2 ……… last_seen_tick of 2 …
--   a batch:  in 1 for certain | in 1 or 2 | in 2 for certain | in 2, or in a successor
CREATE OR REPLACE FUNCTION consumer_progress(name text, consumer text, wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, passed boolean, expected boolean, topic text, partition integer,
                   record_offset bigint, acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH reported AS MATERIALIZED (
        -- When the consumer last reported on each topic.
        SELECT p.topic, max(p.reported_at) AS at FROM inbox_partition p WHERE p.consumer_id = consumer GROUP BY p.topic
    ), incarnation AS MATERIALIZED (
        -- Each lifetime of the destination's topics. It began after `earliest`, and ended before `replaced_tick`. The
        -- consumer is `reading` it, or has gone on to a later one (`left_behind`), or has not reached it yet.
        SELECT t.incarnation, t.topic, t.first_seen_tick, t.last_seen_tick,
               lag(t.last_seen_tick) OVER (ORDER BY t.incarnation) AS earliest,
               lead(t.first_seen_tick) OVER (ORDER BY t.incarnation) AS replaced_tick,
               EXISTS (SELECT FROM inbox_subscription s
                        WHERE s.consumer_id = consumer AND s.moved_to IS NULL
                          AND is_incarnation(t, s.topic, s.cluster_id, s.topic_id))
               -- A consumer that has read only a later topic for a minute has left this one without finishing it.
               AND NOT EXISTS (SELECT FROM outbox_topic later JOIN reported newer USING (topic), reported older
                                WHERE later.destination = name AND later.incarnation > t.incarnation
                                  AND older.topic = t.topic
                                  AND newer.at > older.at + interval '1 minute') AS reading,
               EXISTS (SELECT FROM outbox_topic later, inbox_subscription s
                        WHERE later.destination = name AND later.incarnation > t.incarnation
                          AND s.consumer_id = consumer
                          AND s.moved_to IS NULL
                          AND is_incarnation(later, s.topic, s.cluster_id, s.topic_id)) AS left_behind
          FROM outbox_topic t WHERE t.destination = name
    ), own_filter AS MATERIALIZED (
        -- The filters that the consumer has recorded in each incarnation.
        SELECT t.incarnation, f.number, f.contracts, f.from_offsets, f.until_offsets, f.first_seen_tick,
               f.last_seen_tick
          FROM outbox_topic t, inbox_filter f
         WHERE t.destination = name AND f.consumer_id = consumer
           AND is_incarnation(t, f.topic, f.cluster_id, f.topic_id)
    ), filter AS MATERIALIZED (
        SELECT incarnation, contracts, from_offsets, until_offsets FROM own_filter
         UNION ALL
        -- The filters that were current before an incarnation apply until the consumer first sees it, because its first
        -- records may be deleted by then.
        SELECT i.incarnation, f.contracts, '{}',
               (SELECT o.from_offsets FROM own_filter o WHERE o.incarnation = i.incarnation ORDER BY o.number LIMIT 1)
          FROM incarnation i JOIN own_filter f
            ON f.incarnation = (SELECT max(o.incarnation) FROM own_filter o WHERE o.incarnation < i.incarnation)
         WHERE f.until_offsets IS NULL
    )
    SELECT a.position,
           -- passed
           CASE WHEN fact.awaits_sighting THEN false
                WHEN NOT i.reading THEN i.left_behind
                WHEN fact.awaits_renewal THEN false
                WHEN fact.is_below_checkpoint THEN true
                WHEN fact.has_unreliable_offset THEN fact.had_no_lag_afterwards
                ELSE false END,
           -- expected: the filters accept the event, and no doubt about its incarnation excuses the consumer.
           (accepted.by_all IS TRUE OR accepted.last_seen_tick IS NOT NULL)
           -- If the batch may be in the next incarnation, its offset says nothing here, and only the last filters can
           -- apply.
           AND (i.replaced_tick IS NULL OR a.acknowledged_tick <= i.last_seen_tick
                OR (SELECT bool_or(filter_accepts(f.contracts, e.contract_id)) FROM own_filter f
                     WHERE f.incarnation = i.incarnation
                       AND (f.until_offsets IS NULL OR f.last_seen_tick > a.sent_tick)) IS NOT FALSE)
           -- A batch that may be in the previous incarnation is not owed to a consumer that began with this one.
           AND (a.sent_tick >= i.first_seen_tick OR i.incarnation = 1
                OR EXISTS (SELECT FROM own_filter f WHERE f.incarnation < i.incarnation)),
           i.topic, a.partition, a.record_offset, a.acknowledged_at
      FROM acknowledgements(wanted, thorough) AS a
     CROSS JOIN LATERAL (SELECT contract_id FROM outbox_event WHERE position = a.position OFFSET 0) AS e
      -- Every incarnation that the batch may be in.
      LEFT JOIN incarnation i
        ON (i.incarnation = 1 OR a.acknowledged_tick > i.earliest) AND (a.sent_tick < i.replaced_tick) IS NOT FALSE
     -- An event is owed if every filter at its offset accepts it, or an open one that was recorded before it was sent.
     CROSS JOIN LATERAL (
            SELECT (SELECT bool_and(filter_accepts(f.contracts, e.contract_id)) FROM filter f
                     WHERE f.incarnation = i.incarnation
                       AND filter_covers(f.from_offsets, f.until_offsets, a.partition, a.record_offset)) AS by_all,
                   (SELECT max(f.last_seen_tick) FROM own_filter f
                     WHERE f.incarnation = i.incarnation AND f.until_offsets IS NULL AND f.first_seen_tick < a.sent_tick
                       AND filter_accepts(f.contracts, e.contract_id)
                       AND filter_covers(f.from_offsets, NULL, a.partition, a.record_offset)) AS last_seen_tick
            OFFSET 0) AS accepted
      LEFT JOIN LATERAL (SELECT * FROM inbox_partition p
                          WHERE (p.consumer_id, p.topic, p.partition) = (consumer, i.topic, a.partition) OFFSET 0) AS p
        ON true
     -- A missing row, offset or tick makes a comparison null, which proves nothing. Each fact is true or false.
     CROSS JOIN LATERAL (
            SELECT -- No relay has seen the topic since the acknowledgement, so it may have been replaced unnoticed.
                   (i.incarnation IS NULL OR i.replaced_tick IS NULL AND a.acknowledged_tick > i.last_seen_tick)
                       IS TRUE AS awaits_sighting,
                   -- Only some replicas accept the event. Their next renewal shows whether they were still running.
                   (NOT accepted.by_all AND accepted.last_seen_tick < a.acknowledged_tick) IS TRUE AS awaits_renewal,
                   (p.next_offset > a.record_offset) IS TRUE AS is_below_checkpoint,
                   -- The offset is unknown, or may belong to the next or the previous incarnation.
                   (a.record_offset IS NULL OR a.acknowledged_tick > i.last_seen_tick
                    OR i.incarnation > 1 AND a.sent_tick < i.first_seen_tick) IS TRUE AS has_unreliable_offset,
                   (p.next_offset >= p.end_offset AND is_measured_after(p.measured_at, a.acknowledged_at))
                       IS TRUE AS had_no_lag_afterwards) AS fact
$$;

-- A verdict for each event that the consumer has not finished: IN_TRANSIT, MISSING or UNDECIDABLE. An event that was
-- filtered out, or published before the subscription's start, has none.
CREATE OR REPLACE FUNCTION judge_consumption(name text, consumer text, compacted boolean, wanted bigint[])
    RETURNS TABLE ("position" bigint, verdict text, topic text, partition integer, record_offset bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
DECLARE
    rest      bigint[] := unconsumed_events(consumer, wanted);
    waiting   bigint[];
    unknown   bigint[];
    forgotten timestamptz;
BEGIN
    IF rest = '{}' THEN
        RETURN;
    END IF;

    -- A connector reports no offsets, so its events have no evidence once it has confirmed them.
    WITH event AS MATERIALIZED (
        SELECT u.position, u.external, u.pending OR d.position IS NOT NULL OR u.external AND EXISTS (
                   SELECT FROM outbox_cdc_connector c JOIN outbox_cdc_pending p ON p.connector = c.id
                    WHERE c.epoch IS NOT NULL AND p.position = u.position OFFSET 0) AS pending
          FROM unresolved_events(rest) AS u
          LEFT JOIN LATERAL (SELECT * FROM outbox_discrepancy d
                              WHERE d.position = u.position AND d.kind = 'NOT_PUBLISHED' LIMIT 1) AS d ON true
         WHERE d.acknowledged_at IS NULL
    )
    SELECT array_agg(position) FILTER (WHERE external AND NOT pending), array_agg(position) FILTER (WHERE pending),
           array_agg(position) FILTER (WHERE NOT external AND NOT pending)
      INTO unknown, waiting, rest FROM event;

    waiting := waiting || stored_events(consumer, rest || unknown);
    rest := positions_except(rest, waiting);
    unknown := positions_except(unknown, waiting);

    -- The cheap lookup settles the usual cases: a consumer that lags, and history from before its start.
    WITH progress AS MATERIALIZED (
        SELECT p.position, bool_and(p.passed) AS passed, bool_or(p.expected) AS expected
          FROM consumer_progress(name, consumer, rest, false) AS p GROUP BY p.position
    )
    SELECT waiting || ARRAY(SELECT position FROM progress WHERE NOT passed),
           positions_except(rest, ARRAY(SELECT position FROM progress WHERE NOT (passed AND expected)))
      INTO waiting, rest;

    RETURN QUERY SELECT unnest(waiting), 'IN_TRANSIT', NULL::text, NULL::integer, NULL::bigint
                  UNION ALL SELECT unnest(unknown), 'UNDECIDABLE', NULL, NULL, NULL;
    forgotten := (SELECT f.before FROM inbox_forgotten f WHERE f.consumer_id = consumer AND f.effect_generation = 0);

    RETURN QUERY
    SELECT DISTINCT ON (p.position) p.position,
           CASE WHEN NOT p.passed THEN 'IN_TRANSIT'
                WHEN compacted AND p.position NOT IN (SELECT last_events_of_keys(rest))
                     OR p.acknowledged_at <= forgotten
                  -- The `record` format need not carry the event id.
                  OR (SELECT e.wire_format = 'record' FROM outbox_event e WHERE e.position = p.position)
                THEN 'UNDECIDABLE'
                ELSE 'MISSING' END,
           p.topic COLLATE "default", p.partition, p.record_offset
      FROM consumer_progress(name, consumer, rest, true) AS p
     WHERE p.expected OR NOT p.passed
     ORDER BY p.position, p.passed, p.acknowledged_at DESC;
END $$;
