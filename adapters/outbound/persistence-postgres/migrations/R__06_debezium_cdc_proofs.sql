-- Proves that a Debezium connector has published every event, and hands the events that it may have skipped to the
-- relay.
--
-- Entry points, and their callers:
-- - `cdc_confirm`, `cdc_checkpoint` and `cdc_report_gap`: the relay's CDC monitor. Start at `cdc_confirm`.
-- - `cdc_proved_below`: retention.
-- - `cdc_backfill`: `countersign cdc backfill`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A connector (`outbox_cdc_connector`) is the production one, or a shadow, which writes to topics of its own as a
--   trial. `epoch` is set once it has published the outbox, and `retiring` once its removal has begun.
-- - An event is pending (`outbox_cdc_pending`) until it is confirmed: found in the connector's topic.
-- - A proof (`outbox_cdc_proof`) records a batch of confirmed events. It is complete (`proved_at`) once the connector
--   has passed the WAL position at which they were seen. Retention waits for that.
-- - A gap (`gap_cause`) means that the connector may have skipped events. It is unresolved until `gap_resolved_at`.
SET LOCAL search_path = countersign, pg_temp;

-- Confirms the pending events whose id, key and envelope hash match these records of a topic, and saves the offsets
-- from which the comparison continues.
CREATE OR REPLACE FUNCTION cdc_confirm(
    connector integer, topic text, ids text[], keys bytea[], hashes bytea[], offsets jsonb
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    watched_topic       outbox_cdc_topic;
    equal_positions     bigint[];
    different_positions bigint[];
    confirmed           bigint;
BEGIN
    SELECT * INTO STRICT watched_topic FROM outbox_cdc_topic t
     WHERE t.connector = connector AND t.topic = topic FOR NO KEY UPDATE;

    -- Compare each record with the event of its id. A shadow's topic has no destination, and accepts any.
    SELECT array_agg(position) FILTER (WHERE is_equal), array_agg(position) FILTER (WHERE is_equal IS NOT TRUE)
      INTO equal_positions, different_positions
      FROM (SELECT e.position,
                   r.key = convert_to(e.partition_key_text, 'UTF8')
                   AND r.hash = e.envelope_sha256
                   AND coalesce(e.cdc_destination = watched_topic.destination, true) AS is_equal
              FROM unnest(ids, keys, hashes) AS r (id, key, hash)
              JOIN outbox_event e ON e.event_id = r.id COLLATE "C") AS compared;

    -- The equal events stop being pending, and get one proof, which is not complete yet.
    WITH removed AS (
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = ANY (equal_positions)
        RETURNING u.position
    )
    INSERT INTO outbox_cdc_proof AS p (connector, topic, offsets, events, first_position, last_position,
                                       manifest_sha256, seen_lsn)
    SELECT connector, topic, offsets, count(*), min(position), max(position),
           sha256(string_agg(e.envelope_sha256, '' ORDER BY position)), pg_current_wal_insert_lsn()
      FROM removed JOIN outbox_event e USING (position) HAVING count(*) > 0
    RETURNING p.events INTO confirmed;

    -- The different ones stay pending.
    UPDATE outbox_cdc_pending u SET mismatched = true
     WHERE u.connector = connector AND u.position = ANY (different_positions);

    UPDATE outbox_cdc_topic t SET offsets = offsets, matched = t.matched + coalesce(confirmed, 0)
     WHERE t.connector = connector AND t.topic = topic;
END $$;

-- Records the progress of a connector whose continuity was just verified. `connect_lsn` is Kafka Connect's offset and
-- `slot_lsn` the slot's position; the WAL up to the lower one is covered. It does nothing after a gap.
CREATE OR REPLACE FUNCTION cdc_checkpoint(connector integer, connect_lsn pg_lsn, slot_lsn pg_lsn) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    covered pg_lsn := least(connect_lsn, slot_lsn);
    oldest  bigint;
BEGIN
    PERFORM FROM outbox_cdc_connector c
     WHERE c.id = connector AND c.gap_cause IS NULL AND NOT c.retiring FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    UPDATE outbox_cdc_connector c SET covered_lsn = covered, covered_at = clock_timestamp()
     WHERE c.id = connector AND covered > coalesce(c.covered_lsn, '0/0');

    -- Complete the proofs that are covered now.
    UPDATE outbox_cdc_proof p SET connect_lsn = connect_lsn, slot_lsn = slot_lsn, proved_at = clock_timestamp()
     WHERE p.connector = connector AND p.proved_at IS NULL AND p.seen_lsn <= covered;

    -- Pick a new probe if the last one was confirmed. A probe is a pending event that had committed by `probe_lsn`, so
    -- it must be in its topic once that position is covered.
    SELECT min(u.position) INTO oldest FROM outbox_cdc_pending u WHERE u.connector = connector;
    UPDATE outbox_cdc_connector c SET probe_position = oldest, probe_lsn = pg_current_wal_insert_lsn()
     WHERE c.id = connector AND oldest IS NOT NULL
       AND NOT EXISTS (SELECT FROM outbox_cdc_pending u
                        WHERE u.connector = connector AND u.position = c.probe_position);
END $$;

-- Returns the position below which retention may delete events of managed connectors: each was found in its topic, and
-- the proof of that is complete. It is 0 while a gap is unresolved, and the largest bigint if nothing is outstanding.
CREATE OR REPLACE FUNCTION cdc_proved_below() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(min(least(
               CASE WHEN c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL THEN 0 END,
               (SELECT min(u.position) FROM outbox_cdc_pending u WHERE u.connector = c.id),
               (SELECT min(p.first_position) FROM outbox_cdc_proof p
                 WHERE p.connector = c.id AND p.proved_at IS NULL))),
           9223372036854775807)
      FROM outbox_cdc_connector c WHERE c.epoch IS NOT NULL
$$;

-- Records the first sign that a connector may have skipped events. For a connector that has published, only
-- `cdc_backfill` resolves the gap.
CREATE OR REPLACE FUNCTION cdc_report_gap(connector integer, cause text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    affected outbox_cdc_connector;
BEGIN
    UPDATE outbox_cdc_connector SET gap_cause = cause, gap_detected_at = clock_timestamp()
     WHERE id = connector AND gap_cause IS NULL AND NOT retiring RETURNING * INTO affected;
    IF FOUND THEN
        PERFORM cdc_audit('cdc_gap', affected.name,
                          json_build_object('cause', cause, 'coveredLsn', affected.covered_lsn));
    END IF;
END $$;

-- Hands up to `most` unconfirmed events of a stopped connector to the relay, oldest first. `taken` is their number, and
-- `resent` is how many of them were still stored. When none is left, the gap is resolved, and a republish sends the
-- later events of their keys again, to restore the order. `approved` allows events past their requeue horizon, the time
-- for which consumers remember an event. The caller writes the audit row.
CREATE OR REPLACE FUNCTION cdc_backfill(
    connector integer, most integer, approved boolean, OUT taken bigint, OUT resent bigint
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    positions    bigint[];
    is_last_call boolean;
BEGIN
    PERFORM FROM outbox_cdc_connector c WHERE c.id = connector AND c.epoch IS NOT NULL FOR NO KEY UPDATE;
    IF NOT FOUND OR EXISTS (SELECT FROM outbox_cdc_connector c JOIN pg_replication_slots s ON s.slot_name = c.name
                             WHERE c.id = connector AND s.active) THEN
        RAISE EXCEPTION 'cannot backfill'
            USING ERRCODE = 'CS001', DETAIL = 'the connector is still streaming; stop it first';
    END IF;

    -- Take the oldest pending events off the connector's list.
    WITH gone AS (
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = ANY (ARRAY(
            SELECT o.position FROM outbox_cdc_pending o WHERE o.connector = connector ORDER BY o.position LIMIT most))
        RETURNING u.position
    )
    SELECT count(*), coalesce(array_agg(position), '{}') INTO taken, positions FROM gone;

    IF NOT approved AND EXISTS (
        SELECT FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
         WHERE e.position = ANY (positions) AND e.created_at + c.requeue_horizon <= clock_timestamp()
    ) THEN
        RAISE EXCEPTION 'cannot backfill' USING ERRCODE = 'CS001', DETAIL =
            'some events are older than their requeue horizon, so inboxes may not recognize a duplicate; '
            'pass --approval';
    END IF;

    -- Queue them for the relay, and add their keys' later events to a republish, which the last call starts.
    is_last_call := taken < most;
    resent := resend(positions);
    PERFORM republish_successors('cdc-backfill-' || connector, positions, last => is_last_call);

    IF is_last_call THEN
        UPDATE outbox_cdc_connector c SET gap_resolved_at = clock_timestamp()
         WHERE c.id = connector AND c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL;
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp()
         WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
END $$;
