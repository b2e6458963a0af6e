-- Decides, for the reconciliation job, whether events have reached a subscription (`consumer`), which is a named
-- consumer of the topic of a destination (`name`). Start at `judge_consumption`, at the end of this file. It is STABLE,
-- so it sees one snapshot: an event that moves from one table to another is never absent from both.
--
-- Events are identified by their position, or number in the outbox. The evidence is of two kinds:
-- - Traces. `inbox_consumption` has the events that the subscription has applied or skipped, `inbox_dead_letter` those
--   that it has dead-lettered, and `inbox_hold` the records that it has stored to apply later. Only the rows of
--   `effect_generation` 0 count, because the others come from replays.
-- - Offsets. The broker's acknowledgement of an event has its offset, which `consumer_progress` compares with how far
--   the subscription has read. An event that was sent again has several acknowledgements.
--
-- Two idioms steer the planner. `OFFSET 0` keeps a subquery from being flattened, so that it runs as one index lookup
-- for each outer row. `(x NOT IN (SELECT ...)) IS FALSE` means `x IN (...)`, but probes a hash table and is no join.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the tenant in an envelope (an event's JSON document), or an empty string. It cuts the envelope at
-- `contentType`, which precedes the payload, and reads `tenantId` from that part. It parses no JSON, so it accepts a
-- corrupt envelope, and it decompresses only the first 3,000 bytes, which include all the metadata.
CREATE OR REPLACE FUNCTION envelope_tenant(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(
        split_part(encode(substring(envelope FOR position(',"contentType":'::bytea IN substring(envelope FOR 3000))),
                          'escape') COLLATE "C", '","tenantId":"', 2), '"', 1);

-- Returns those of the events that exist and that the consumer has not applied, skipped or dead-lettered.
--
-- The inbox's key includes the tenant that the consumer found in the record, or `system` if it found none. A record
-- that is malformed, or is read as another producer's, has none even if the event does, so both are looked up. CASE
-- tries `system` first, which settles an event without a tenant before its envelope is read.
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

-- Returns those of the events for which the consumer has a stored record.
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

-- Returns whether a topic is the incarnation `t`. An incarnation is one lifetime of a destination's topic, from its
-- creation to its replacement. They are numbered from 1. An id that a broker does not report is null, and matches any.
CREATE OR REPLACE FUNCTION is_incarnation(t outbox_topic, topic text, cluster_id text, topic_id text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
    SELECT t.topic = is_incarnation.topic
       AND (t.cluster_id = is_incarnation.cluster_id) IS NOT FALSE
       AND (t.topic_id = is_incarnation.topic_id) IS NOT FALSE
$$;

-- Returns whether a consumer's lag was measured over five seconds after an acknowledgement, so that the measured end
-- offset includes the record. A time over a minute in the future is from before the clock was set back. Such a
-- measurement does not count, and such an acknowledgement needs a measurement from the last three seconds.
CREATE OR REPLACE FUNCTION is_measured_after(measured timestamptz, acknowledged timestamptz) RETURNS boolean
    LANGUAGE sql STABLE
    RETURN measured < statement_timestamp() + interval '1 minute'
       AND measured > CASE WHEN acknowledged > statement_timestamp() + interval '1 minute'
                           THEN statement_timestamp() - interval '3 seconds'
                           ELSE acknowledged + interval '5 seconds' END;

-- Returns those of the events that compaction cannot have deleted, because each is the last of its record key and is no
-- tombstone. Record keys have no index, so it scans the later events. To bound that scan, an event more than 50,000
-- positions before the newest is never returned.
CREATE OR REPLACE FUNCTION last_events_of_keys(wanted bigint[]) RETURNS SETOF bigint
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT last_of_key.position
      FROM (SELECT max(e.position) AS position FROM outbox_event e
             WHERE e.position >= (SELECT min(wanted_position) FROM unnest(wanted) AS wanted_position
                                   WHERE wanted_position >= (SELECT max(position) - 50000 FROM outbox_event))
             GROUP BY coalesce(e.key_hash::text, e.partition_key_text)) AS last_of_key
     WHERE (last_of_key.position NOT IN (SELECT unnest(wanted))) IS FALSE
       AND NOT (SELECT c.tombstone FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE e.position = last_of_key.position)
$$;

-- Tells how far a consumer has got with each acknowledgement of the events. Without `thorough`, it is cheaper,
-- but can miss acknowledgements of the events that were sent again or out of order.
-- - `passed`: the consumer has read past the record, or has left its incarnation behind.
-- - `expected`: the consumer should have handled the record.
-- Neither says whether it did. An event of which the inbox has no trace is missing only if both are true.
--
-- The consumer's checkpoint (`inbox_partition.next_offset`) is the first offset that it has not finished. A filter
-- (`inbox_filter`) is the contracts, or event types, that some of its processes (replicas) accept over a range of
-- offsets. It is open while that range has no end (`until_offsets` is null). Running replicas renew theirs every 15
-- seconds, and several overlap during a rolling deploy.
--
-- Times are ticks of a logical clock. A filter's `first_seen_tick` and `last_seen_tick` are its creation and latest
-- renewal. An incarnation's are its first and latest sighting, which is a relay's reading of the topic's id. A batch
-- that was sent or acknowledged outside of that span may be in the neighbouring incarnation, and gets a row for each.
--
--   sightings:   last of 1        first of 2          last of 2
--   ticks:     ------|----------------|-------------------|--------------------------->
--   a batch is: in 1 |   in 1 or 2    |       in 2        | in 2, or in an unseen successor
--
-- Example: incarnation 1 was last sighted at tick 100, and 2 from tick 200 to 300. The consumer has finished 1 and
-- reads 2, where its checkpoint is 50. Its filters have always accepted the event, so each row is `expected`.
-- - Sent at tick 250, with offset 40: one row, which is `passed` because 40 is below the checkpoint.
-- - Sent at tick 150, with offset 900: two rows. That for 1 is `passed`, because the consumer has left 1. In 2 the
--   offset may be meaningless, so that row is `passed` once the consumer has reached 901, or has reported no lag.
-- - Sent at tick 350: one row, which is not `passed` until a relay has sighted the topic again.
CREATE OR REPLACE FUNCTION consumer_progress(name text, consumer text, wanted bigint[], thorough boolean)
    RETURNS TABLE ("position" bigint, passed boolean, expected boolean, topic text, partition integer,
                   record_offset bigint, acknowledged_at timestamptz)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH reported AS MATERIALIZED (
        -- When the consumer last reported on each topic.
        SELECT p.topic, max(p.reported_at) AS at FROM inbox_partition p WHERE p.consumer_id = consumer GROUP BY p.topic
    ), incarnation AS MATERIALIZED (
        -- Each lifetime of the destination's topics. It began after `previous_seen_tick`, and ended before
        -- `replaced_tick`. The consumer is reading it, has left it behind for a later one, or has not reached it yet.
        -- `inbox_subscription` has a row for each of the consumer's topics, with `moved_to` set once it has left it.
        SELECT t.incarnation, t.topic, t.first_seen_tick, t.last_seen_tick,
               lag(t.last_seen_tick) OVER (ORDER BY t.incarnation) AS previous_seen_tick,
               lead(t.first_seen_tick) OVER (ORDER BY t.incarnation) AS replaced_tick,
               EXISTS (SELECT FROM inbox_subscription s
                        WHERE s.consumer_id = consumer AND s.moved_to IS NULL
                          AND is_incarnation(t, s.topic, s.cluster_id, s.topic_id))
               -- A consumer that has read only a later topic for a minute has left this one without finishing it.
               AND NOT EXISTS (SELECT FROM outbox_topic later JOIN reported newer USING (topic), reported older
                                WHERE later.destination = name AND later.incarnation > t.incarnation
                                  AND older.topic = t.topic
                                  AND newer.at > older.at + interval '1 minute') AS is_being_read,
               EXISTS (SELECT FROM outbox_topic later, inbox_subscription s
                        WHERE later.destination = name AND later.incarnation > t.incarnation
                          AND s.consumer_id = consumer AND s.moved_to IS NULL
                          AND is_incarnation(later, s.topic, s.cluster_id, s.topic_id)) AS is_left_behind
          FROM outbox_topic t WHERE t.destination = name
    ), own_filter AS MATERIALIZED (
        -- The filters that the consumer has recorded in each incarnation.
        SELECT t.incarnation, f.number, f.contracts, f.from_offsets, f.until_offsets,
               f.first_seen_tick, f.last_seen_tick
          FROM outbox_topic t, inbox_filter f
         WHERE t.destination = name AND f.consumer_id = consumer
           AND is_incarnation(t, f.topic, f.cluster_id, f.topic_id)
    ), filter AS MATERIALIZED (
        -- The filters that apply in each incarnation: those recorded there, and inherited ones.
        SELECT incarnation, contracts, from_offsets, until_offsets FROM own_filter
         UNION ALL
        -- An incarnation inherits the open filters of the latest earlier one that has any. They apply from offset 0
        -- until its own first filter begins, because its first records may be deleted before the consumer sees it.
        SELECT i.incarnation, f.contracts, '{}',
               (SELECT o.from_offsets FROM own_filter o WHERE o.incarnation = i.incarnation ORDER BY o.number LIMIT 1)
          FROM incarnation i JOIN own_filter f
            ON f.incarnation = (SELECT max(o.incarnation) FROM own_filter o WHERE o.incarnation < i.incarnation)
         WHERE f.until_offsets IS NULL
    )
    SELECT ack.position,
           CASE WHEN fact.awaits_sighting THEN false
                WHEN NOT lifetime.is_being_read THEN lifetime.is_left_behind
                WHEN fact.awaits_renewal THEN false
                WHEN fact.is_below_checkpoint THEN true
                WHEN fact.has_unreliable_offset THEN fact.had_no_lag_afterwards
                ELSE false END AS passed,
           expectation.is_accepted AND expectation.despite_next_topic AND expectation.despite_previous_topic
               AS expected,
           lifetime.topic, ack.partition, ack.record_offset, ack.acknowledged_at
      FROM acknowledgements(wanted, thorough) AS ack
     CROSS JOIN LATERAL (SELECT contract_id FROM outbox_event WHERE position = ack.position OFFSET 0) AS event
      -- Every incarnation that the batch may be in.
      LEFT JOIN incarnation lifetime
        ON (lifetime.incarnation = 1 OR ack.acknowledged_tick > lifetime.previous_seen_tick)
       AND (ack.sent_tick < lifetime.replaced_tick) IS NOT FALSE
     -- The event is accepted if either of these holds:
     -- - `by_all_filters`: every filter that covers its offset accepts it. This is null if no filter covers the offset.
     -- - `renewed_tick` is not null: an open filter that was created before the send covers and accepts it. The value
     --   is the latest renewal of such a filter.
     CROSS JOIN LATERAL (
            SELECT (SELECT bool_and(filter_accepts(f.contracts, event.contract_id)) FROM filter f
                     WHERE f.incarnation = lifetime.incarnation
                       AND filter_covers(f.from_offsets, f.until_offsets, ack.partition, ack.record_offset))
                           AS by_all_filters,
                   (SELECT max(f.last_seen_tick) FROM own_filter f
                     WHERE f.incarnation = lifetime.incarnation AND f.until_offsets IS NULL
                       AND f.first_seen_tick < ack.sent_tick AND filter_accepts(f.contracts, event.contract_id)
                       AND filter_covers(f.from_offsets, NULL, ack.partition, ack.record_offset)) AS renewed_tick
            OFFSET 0) AS accepted
      -- The consumer's checkpoint and last measured end offset in the record's partition.
      LEFT JOIN LATERAL (SELECT * FROM inbox_partition
                          WHERE (consumer_id, topic, partition) = (consumer, lifetime.topic, ack.partition)
                         OFFSET 0) AS progress ON true
     -- A missing row, offset or tick makes a comparison null, which proves nothing. Each fact is true or false.
     CROSS JOIN LATERAL (
            SELECT -- No relay has seen the topic since the acknowledgement, so it may have been replaced unnoticed.
                   (lifetime.incarnation IS NULL
                    OR lifetime.replaced_tick IS NULL AND ack.acknowledged_tick > lifetime.last_seen_tick)
                       IS TRUE AS awaits_sighting,
                   -- Only some replicas accept the event. Their next renewal shows whether they were still running.
                   (NOT accepted.by_all_filters AND accepted.renewed_tick < ack.acknowledged_tick)
                       IS TRUE AS awaits_renewal,
                   (progress.next_offset > ack.record_offset) IS TRUE AS is_below_checkpoint,
                   -- The offset is unknown, or may belong to the next or the previous incarnation.
                   (ack.record_offset IS NULL OR ack.acknowledged_tick > lifetime.last_seen_tick
                    OR lifetime.incarnation > 1 AND ack.sent_tick < lifetime.first_seen_tick)
                       IS TRUE AS has_unreliable_offset,
                   (progress.next_offset >= progress.end_offset
                    AND is_measured_after(progress.measured_at, ack.acknowledged_at))
                       IS TRUE AS had_no_lag_afterwards) AS fact
     -- The consumer is expected to handle a record that it accepts, unless the record may be in another incarnation.
     CROSS JOIN LATERAL (
            SELECT accepted.by_all_filters IS TRUE OR accepted.renewed_tick IS NOT NULL AS is_accepted,
                   -- If the batch may be in the next one, its offset says nothing here. One of the filters that were
                   -- still in use when it was sent, if there are any, must then accept the event.
                   lifetime.replaced_tick IS NULL OR ack.acknowledged_tick <= lifetime.last_seen_tick
                   OR (SELECT bool_or(filter_accepts(f.contracts, event.contract_id)) FROM own_filter f
                        WHERE f.incarnation = lifetime.incarnation
                          AND (f.until_offsets IS NULL OR f.last_seen_tick > ack.sent_tick)) IS NOT FALSE
                       AS despite_next_topic,
                   -- A batch that may be in the previous one is not expected of a consumer that began with this one.
                   ack.sent_tick >= lifetime.first_seen_tick OR lifetime.incarnation = 1
                   OR EXISTS (SELECT FROM own_filter f WHERE f.incarnation < lifetime.incarnation)
                       AS despite_previous_topic) AS expectation
$$;

-- Checks that a consumer has handled the events. `compacted` says whether the destination's topic is compacted. It
-- returns at most one verdict for each event:
--
-- - IN_TRANSIT: the event may still arrive. It is not published yet, is a stored record, or the consumer has not passed
--   it. An event that the consumer filters out has this verdict too, until it is passed.
-- - MISSING: the consumer has passed a record that it should have handled, and has no trace of it. `topic`, `partition`
--   and `record_offset` are those of the latest such acknowledgement.
-- - UNDECIDABLE: the consumer has no trace of the event, but that proves nothing, for one of four reasons:
--   - Another system published the event, so its offset is unknown.
--   - Compaction may have deleted the record before the consumer read it.
--   - The inbox's retention may have deleted the trace (`inbox_forgotten`).
--   - The event has the wire format `record`, which need not carry the event id.
--
-- An event gets no row if it was applied, skipped, dead-lettered, resolved or deleted, or if an operator has accepted
-- that it was not published. Nor does one that was passed but not expected: it was filtered out, or published before
-- the subscription's start.
CREATE OR REPLACE FUNCTION judge_consumption(name text, consumer text, compacted boolean, wanted bigint[])
    RETURNS TABLE ("position" bigint, verdict text, topic text, partition integer, record_offset bigint)
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
DECLARE
    -- The events that are still to be judged, and those that have each verdict so far.
    unjudged         bigint[] := unconsumed_events(consumer, wanted);
    in_transit       bigint[];
    undecidable      bigint[];
    -- Inbox rows from before this time may have been deleted.
    forgotten_before timestamptz;
BEGIN
    IF unjudged = '{}' THEN
        RETURN;
    END IF;

    -- Set aside the events that are not published yet: those that are pending, that the job has reported as
    -- NOT_PUBLISHED (unless an operator has acknowledged that), or that have not been found in a CDC connector's topic.
    -- The other events of an `external` publisher have no offsets, and are undecidable.
    WITH event AS MATERIALIZED (
        SELECT u.position, u.external,
               u.pending
               OR d.position IS NOT NULL
               OR u.external AND EXISTS (
                   SELECT FROM outbox_cdc_connector c JOIN outbox_cdc_pending p ON p.connector = c.id
                    WHERE c.epoch IS NOT NULL AND p.position = u.position OFFSET 0) AS pending
          FROM unresolved_events(unjudged) AS u
          LEFT JOIN LATERAL (SELECT * FROM outbox_discrepancy d
                              WHERE d.position = u.position AND d.kind = 'NOT_PUBLISHED' LIMIT 1) AS d ON true
         WHERE d.acknowledged_at IS NULL
    )
    SELECT array_agg(position) FILTER (WHERE external AND NOT pending),
           array_agg(position) FILTER (WHERE pending),
           array_agg(position) FILTER (WHERE NOT external AND NOT pending)
      INTO undecidable, in_transit, unjudged FROM event;

    -- A stored record has reached the consumer, which may still apply it.
    in_transit := in_transit || stored_events(consumer, unjudged || undecidable);
    unjudged := positions_except(unjudged, in_transit);
    undecidable := positions_except(undecidable, in_transit);

    -- The cheap lookup settles the usual cases: a consumer that lags, and events that are not expected. The events that
    -- look missing, or for which it finds no acknowledgement, stay in `unjudged`.
    WITH progress AS MATERIALIZED (
        SELECT p.position, bool_and(p.passed) AS passed, bool_or(p.expected) AS expected
          FROM consumer_progress(name, consumer, unjudged, thorough => false) AS p GROUP BY p.position
    )
    SELECT in_transit || ARRAY(SELECT position FROM progress WHERE NOT passed),
           positions_except(unjudged, ARRAY(SELECT position FROM progress WHERE NOT (passed AND expected)))
      INTO in_transit, unjudged;

    RETURN QUERY SELECT unnest(in_transit), 'IN_TRANSIT', NULL::text, NULL::integer, NULL::bigint
                  UNION ALL SELECT unnest(undecidable), 'UNDECIDABLE', NULL, NULL, NULL;

    forgotten_before := (SELECT f.before FROM inbox_forgotten f
                          WHERE f.consumer_id = consumer AND f.effect_generation = 0);

    -- Judge the rest by all their acknowledgements. One that is not passed sorts first, and keeps the event in transit.
    RETURN QUERY
    SELECT DISTINCT ON (p.position) p.position,
           CASE WHEN NOT p.passed THEN 'IN_TRANSIT'
                WHEN compacted AND p.position NOT IN (SELECT last_events_of_keys(unjudged))
                  OR p.acknowledged_at <= forgotten_before
                  OR (SELECT e.wire_format = 'record' FROM outbox_event e WHERE e.position = p.position)
                THEN 'UNDECIDABLE'
                ELSE 'MISSING' END,
           p.topic COLLATE "default", p.partition, p.record_offset
      FROM consumer_progress(name, consumer, unjudged, thorough => true) AS p
     WHERE p.expected OR NOT p.passed
     ORDER BY p.position, p.passed, p.acknowledged_at DESC;
END $$;
