-- Lets a Debezium connector publish the outbox in place of the relay, and proves that it has missed nothing.
--
-- Entry points, and their callers:
-- - `cdc_register`, `cdc_record_slot`, `cdc_reconfigure`, `cdc_backfill` and the two retirement functions:
--   `countersign cdc` and cutovers, which change the system that publishes.
-- - `cdc_activate`: a cutover's switch.
-- - `cdc_confirm`, `cdc_checkpoint` and `cdc_report_gap`: the relay's CDC monitor.
-- - `cdc_stamp` and `cdc_guard_catalog`: triggers. `cdc_proved_below`: retention.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - The gate (`outbox_gate`) is the one row that says whether appends are frozen, and which system publishes: the
--   authority. Each change of authority starts an epoch.
-- - The catalog is the published contracts (event types) and destinations (topics). `outbox_route` joins them.
-- - An event is `vouched` if its writer has validated the payload and passed `schema_sha256`.
-- - A connector is the production one, which publishes, or a shadow, which writes to topics of its own as a trial.
-- - An event is pending (`outbox_cdc_pending`) until it is confirmed: found in the connector's topic.
-- - A proof (`outbox_cdc_proof`) records a batch of confirmed events. It is complete (`proved_at`) once the connector
--   has passed the WAL position at which they were seen. Retention waits for that.
-- - A gap means that the connector may have skipped events.
-- - CS001 is the SQLSTATE of a rejected event or request, with the reasons in DETAIL.
--
-- States of a connector (`outbox_cdc_connector`), whose name is also that of its slot and publication:
-- - Registered: `start_lsn` is null. Prepared: `start_lsn` is its slot's consistent point.
-- - Activated: `epoch` is set, which happens only to a production connector. It publishes while that is the gate's
--   epoch, so `JOIN outbox_gate USING (epoch)` finds the active one.
-- - With a gap: `gap_cause` is set. The gap is unresolved while `gap_resolved_at` is null.
-- - Being removed: `retiring` is true. Removed: `retired_at` is set too.
SET LOCAL search_path = countersign, pg_temp;

-- Identifies the cluster and its timeline, which is the first eight characters of a WAL file's name. A promotion, a
-- point-in-time recovery and a restore all change the result.
CREATE OR REPLACE FUNCTION cdc_server() RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_system() $$;

-- Returns whether a managed connector publishes the events that are appended now.
CREATE OR REPLACE FUNCTION cdc_is_active() RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT EXISTS (SELECT FROM outbox_cdc_connector JOIN outbox_gate USING (epoch)) $$;

-- Writes an audit row in the name of the session's database user.
CREATE OR REPLACE FUNCTION cdc_audit(act text, subject text, details json) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$ INSERT INTO outbox_audit (operator, act, subject, details)
      VALUES ('local:' || session_user, act, subject, details) $$;

-- Rejects an event whose payload its writer has not validated.
CREATE OR REPLACE FUNCTION refuse_unvalidated() RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    RAISE EXCEPTION 'the event was rejected' USING ERRCODE = 'CS001', DETAIL =
        'schema_sha256: required under CDC, where no relay validates payloads; validate the payload and pass its '
        'schema''s hash, or set cdc.unvalidated-payloads = "allow" and run `countersign cdc update`';
END $$;

-- Marks a new event for the connector whose id is the trigger's argument: it fills the columns that the publication and
-- Debezium's router read, and makes the event pending. It is the trigger `cdc_production` or `cdc_shadow`. A shadow
-- takes every event, and its connector row is not read, because the writer's snapshot may be older than the row.
CREATE OR REPLACE FUNCTION cdc_stamp() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    active record;
BEGIN
    IF TG_NAME = 'cdc_production' THEN
        SELECT epoch, c.allow_unvalidated INTO active FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch)
         WHERE c.id = TG_ARGV[0]::integer;
        IF NOT FOUND THEN
            RETURN new;
        ELSIF NOT (new.vouched OR active.allow_unvalidated) THEN
            PERFORM refuse_unvalidated();
        END IF;
        new.dispatch_authority := 'CDC';
        new.publication_epoch := active.epoch;
    END IF;

    new.cdc_destination := (SELECT destination FROM outbox_route
                             WHERE contract_id = new.contract_id AND payload_version = new.payload_version);
    new.cdc_timestamp := new.created_at AT TIME ZONE 'UTC';
    INSERT INTO outbox_cdc_pending (position, connector) VALUES (new.position, TG_ARGV[0]::integer);
    RETURN new;
END $$;

-- Lists why a production connector cannot publish this catalog. `connector` is null before one is registered.
CREATE OR REPLACE FUNCTION cdc_catalog_blockers(connector integer, allow_ordered boolean) RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN QUERY
    SELECT DISTINCT format('contract %s: CDC publishes only the envelope format with the hashed key, '
                           'and no tombstones or declared headers; keep this outbox on polling', r.contract_id)
      FROM outbox_route r WHERE r.wire_format IS NOT NULL AND r.retired_reason IS NULL
    UNION ALL
    SELECT format('ordered contracts (%s): CDC publishes in commit order, '
                  'which can differ from the aggregate sequence; '
                  'if all writers lock the aggregate before they append, set cdc.ordered-contracts = "allow"',
                  string_agg(DISTINCT c.contract_id, ', '))
      FROM outbox_contract c WHERE c.ordered AND NOT allow_ordered HAVING count(*) > 0
    UNION ALL
    SELECT format('destination %s: the connector has no route to topic %s, '
                  'and its routes are fixed when it is created; '
                  'change destinations under polling, after `countersign cdc remove`', d.destination, d.topic)
      FROM outbox_destination d
     WHERE cdc_catalog_blockers.connector IS NOT NULL AND NOT is_retired(d.destination) AND NOT EXISTS (
            SELECT FROM outbox_cdc_topic t
             WHERE t.connector = cdc_catalog_blockers.connector AND t.destination = d.destination
               AND t.topic = d.topic);
END $$;

-- Rejects a catalog change that the active connector could not publish.
CREATE OR REPLACE FUNCTION cdc_guard_catalog() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    blockers text;
BEGIN
    SELECT string_agg(blocker, E'\n') INTO blockers
      FROM outbox_cdc_connector c JOIN outbox_gate USING (epoch),
           cdc_catalog_blockers(c.id, c.allow_ordered) AS blocker;
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot change the catalog under CDC' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;
    RETURN NULL;
END $$;

-- Lists why this database cannot switch to CDC with these policies.
CREATE OR REPLACE FUNCTION cdc_blockers(allow_ordered boolean, allow_unvalidated boolean) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT cdc_catalog_blockers((SELECT id FROM outbox_cdc_connector WHERE role = 'production' AND retired_at IS NULL),
                                allow_ordered)
    UNION ALL
    -- The latest 10,000 events are a sample of what applications append.
    SELECT format('recent events of %s were appended without schema_sha256, which CDC rejects because no relay '
                  'validates them; use a client library, or set cdc.unvalidated-payloads = "allow"',
                  string_agg(DISTINCT contract_id, ', '))
      FROM (SELECT contract_id, vouched FROM outbox_event ORDER BY position DESC LIMIT 10000) AS recent
     WHERE NOT (vouched OR allow_unvalidated) HAVING count(*) > 0
    UNION ALL
    -- A scheduled event with a null `attempt_at` is suspended, and is never due.
    SELECT format('scheduled events of %s have no schema_sha256, so CDC would reject them when they are due; '
                  'schedule them again with a client library, or set cdc.unvalidated-payloads = "allow"',
                  string_agg(DISTINCT contract_id, ', '))
      FROM outbox_scheduled WHERE NOT allow_unvalidated AND schema_sha256 IS NULL AND attempt_at IS NOT NULL
    HAVING count(*) > 0
    UNION ALL
    -- A production connector has an unresolved gap, or still exists after its epoch or the start of its removal.
    SELECT CASE WHEN c.epoch IS NOT NULL AND c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL
                THEN format('connector %s has a suspected data gap; under polling, run `countersign cdc backfill`',
                            c.name)
                ELSE format('connector %s cannot be used again; run `countersign cdc remove`', c.name) END
      FROM outbox_cdc_connector c CROSS JOIN outbox_gate g
     WHERE c.role = 'production'
       AND (c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL
            OR c.retired_at IS NULL AND (c.epoch <> g.epoch OR c.retiring))
$$;

-- Lists how a connector's publication and triggers differ from what was created. Each row of VALUES is a
-- condition and its message.
CREATE OR REPLACE FUNCTION cdc_drift(connector integer) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT problem FROM outbox_cdc_connector c
      LEFT JOIN pg_publication p ON p.pubname = c.name
     CROSS JOIN LATERAL (VALUES
        (p.oid IS NULL, format('publication %s does not exist', c.name)),
        (NOT p.pubinsert OR p.pubupdate OR p.pubdelete OR p.pubtruncate OR NOT p.pubviaroot,
            format('publication %s must have publish = ''insert'' and publish_via_partition_root = true', c.name)),
        -- The row filters are those of `cdc_publication`, as the server prints them.
        (p.oid IS NOT NULL
         AND (p.puballtables
              OR EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)
              OR (SELECT bool_and(r.prrelid = 'outbox_event'::regclass AND r.prattrs IS NULL AND coalesce(
                             pg_get_expr(r.prqual, r.prrelid)
                                 = CASE c.role WHEN 'shadow' THEN '(cdc_destination IS NOT NULL)'
                                               ELSE '((dispatch_authority)::text = ''CDC''::text)' END,
                             false))
                    FROM pg_publication_rel r WHERE r.prpubid = p.oid) IS NOT TRUE),
            format('publication %s must contain only countersign.outbox_event, with all columns and its row filter',
                   c.name)),
        -- A production connector has its trigger once it is activated, and a shadow once it is prepared.
        ((c.epoch IS NOT NULL OR c.role = 'shadow' AND c.start_lsn IS NOT NULL) AND NOT EXISTS (
            SELECT FROM pg_trigger
             WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_' || c.role AND tgenabled IN ('O', 'A')),
            format('trigger cdc_%s on countersign.outbox_event is missing or disabled', c.role))
     ) AS checked (wrong, problem)
     WHERE c.id = connector AND NOT c.retiring AND wrong
$$;

-- Registers a connector and creates its publication, unless the role has a connector already. `topics` is an array of
-- objects with topic, destination and offsets.
CREATE OR REPLACE FUNCTION cdc_register(
    name text, role text, config jsonb, allow_ordered boolean, allow_unvalidated boolean, topics jsonb
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    registered integer;
BEGIN
    INSERT INTO outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated)
    VALUES (name, role, config, allow_ordered, allow_unvalidated) ON CONFLICT DO NOTHING RETURNING id INTO registered;
    IF registered IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO outbox_cdc_topic (connector, topic, destination, start_offsets, offsets)
    SELECT registered, t.topic, t.destination, t.offsets, t.offsets
      FROM jsonb_to_recordset(topics) AS t (topic text, destination text, offsets jsonb);
    EXECUTE cdc_publication(name, role);
    PERFORM cdc_audit('cdc_create', name, json_build_object('role', role, 'allowOrdered', allow_ordered,
                                                            'allowUnvalidated', allow_unvalidated));
END $$;

-- Returns the statement that creates a connector's publication.
CREATE OR REPLACE FUNCTION cdc_publication(name text, role text) RETURNS text LANGUAGE sql IMMUTABLE
    RETURN format('CREATE PUBLICATION %I FOR TABLE ONLY countersign.outbox_event WHERE (%s) '
                  'WITH (publish = ''insert'', publish_via_partition_root = true)', name,
                  CASE role WHEN 'shadow' THEN 'cdc_destination IS NOT NULL' ELSE 'dispatch_authority = ''CDC''' END);

-- Records a new slot's consistent point. A shadow starts to take events here, so that all of them follow that point.
CREATE OR REPLACE FUNCTION cdc_record_slot(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    kind text;
BEGIN
    UPDATE outbox_cdc_connector c SET start_lsn = s.confirmed_flush_lsn, server = cdc_server(),
           covered_at = clock_timestamp()
      FROM pg_replication_slots s
     WHERE c.id = connector AND c.start_lsn IS NULL AND NOT c.retiring AND s.slot_name = c.name
       AND s.confirmed_flush_lsn IS NOT NULL
    RETURNING c.role INTO kind;
    IF kind = 'shadow' THEN
        -- Wait for the transactions that have appended, and block new appends until this one ends.
        PERFORM hold_appends();
        EXECUTE format('CREATE OR REPLACE TRIGGER cdc_shadow BEFORE INSERT ON outbox_event FOR EACH ROW '
                       'EXECUTE FUNCTION cdc_stamp(%s)', connector);
    END IF;
END $$;

-- Replaces a connector's expected properties and policies. It fails if the connector is active, and could not publish
-- the catalog under the new policies.
CREATE OR REPLACE FUNCTION cdc_reconfigure(connector integer, new_config jsonb, ordered boolean, unvalidated boolean)
    RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    changed  outbox_cdc_connector;
    blockers text;
BEGIN
    UPDATE outbox_cdc_connector SET config = new_config, allow_ordered = ordered, allow_unvalidated = unvalidated
     WHERE id = connector RETURNING * INTO STRICT changed;
    SELECT string_agg(blocker, E'\n') INTO blockers FROM cdc_catalog_blockers(connector, ordered) AS blocker
     WHERE changed.epoch = (SELECT epoch FROM outbox_gate);
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot update the connector' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;
    PERFORM cdc_audit('cdc_update', changed.name,
                      json_build_object('allowOrdered', ordered, 'allowUnvalidated', unvalidated));
END $$;

-- Makes the prepared production connector the publisher of the current epoch. Call it in the transaction that switched
-- the authority to CDC, while appends are blocked.
CREATE OR REPLACE FUNCTION cdc_activate() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    gate     outbox_gate;
    prepared outbox_cdc_connector;
    blockers text;
BEGIN
    SELECT * INTO STRICT gate FROM outbox_gate;
    SELECT * INTO prepared FROM outbox_cdc_connector WHERE role = 'production' AND retired_at IS NULL FOR NO KEY UPDATE;
    IF prepared.epoch = gate.epoch THEN
        RETURN;
    END IF;

    SELECT string_agg(blocker, E'\n') INTO blockers FROM (
        SELECT 'the publication authority is not CDC' WHERE gate.authority <> 'CDC'
        UNION ALL
        SELECT 'no production connector with a usable replication slot is prepared' WHERE NOT EXISTS (
            SELECT FROM pg_replication_slots
             WHERE slot_name = prepared.name AND wal_status <> 'lost' AND prepared.server = cdc_server())
        UNION ALL
        SELECT cdc_drift(prepared.id)
        UNION ALL
        SELECT cdc_blockers(prepared.allow_ordered, prepared.allow_unvalidated) WHERE prepared.id IS NOT NULL
    ) AS found (blocker);
    IF blockers IS NOT NULL THEN
        RAISE EXCEPTION 'cannot activate CDC' USING ERRCODE = 'CS001', DETAIL = blockers;
    END IF;

    UPDATE outbox_cdc_connector SET epoch = gate.epoch WHERE id = prepared.id;
    EXECUTE format('CREATE OR REPLACE TRIGGER cdc_production BEFORE INSERT ON outbox_event FOR EACH ROW '
                   'WHEN (new.lane IS NULL) EXECUTE FUNCTION cdc_stamp(%s)', prepared.id);

    -- Forbid UPDATE and TRUNCATE, because the publication would report neither.
    CREATE OR REPLACE TRIGGER cdc_production_guard BEFORE UPDATE OR TRUNCATE ON outbox_event
        FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

    -- Triggers fire in the order of their names, so these see the routes after the trigger `route` has updated them.
    CREATE OR REPLACE TRIGGER verify_cdc AFTER INSERT OR UPDATE ON outbox_destination
        FOR EACH STATEMENT EXECUTE FUNCTION cdc_guard_catalog();
    CREATE OR REPLACE TRIGGER verify_cdc AFTER INSERT ON outbox_contract
        FOR EACH STATEMENT EXECUTE FUNCTION cdc_guard_catalog();
    PERFORM cdc_audit('cdc_activate', prepared.name,
                      json_build_object('epoch', gate.epoch, 'startLsn', prepared.start_lsn));
END $$;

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

-- Confirms the pending events whose id, key and envelope hash match these records of a topic, and saves the offsets
-- from which the comparison continues.
CREATE OR REPLACE FUNCTION cdc_confirm(
    connector integer, topic text, ids text[], keys bytea[], hashes bytea[], offsets jsonb
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    route     outbox_cdc_topic;
    equal     bigint[];
    different bigint[];
    confirmed bigint;
BEGIN
    SELECT * INTO STRICT route FROM outbox_cdc_topic t
     WHERE t.connector = connector AND t.topic = topic FOR NO KEY UPDATE;
    -- Compare each record with the event of its id. A shadow's topic has no destination, and accepts any.
    SELECT array_agg(position) FILTER (WHERE same), array_agg(position) FILTER (WHERE same IS NOT TRUE)
      INTO equal, different
      FROM (SELECT e.position, r.key = convert_to(e.partition_key_text, 'UTF8') AND r.hash = e.envelope_sha256
                               AND coalesce(e.cdc_destination = route.destination, true) AS same
              FROM unnest(ids, keys, hashes) AS r (id, key, hash)
              JOIN outbox_event e ON e.event_id = r.id COLLATE "C") AS compared;

    -- The equal events stop being pending, and get one proof, which is not complete yet.
    WITH gone AS (
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector AND u.position = ANY (equal) RETURNING u.position
    )
    INSERT INTO outbox_cdc_proof AS p (connector, topic, offsets, events, first_position, last_position,
                                       manifest_sha256, seen_lsn)
    SELECT connector, topic, offsets, count(*), min(position), max(position),
           sha256(string_agg(e.envelope_sha256, '' ORDER BY position)), pg_current_wal_insert_lsn()
      FROM gone JOIN outbox_event e USING (position) HAVING count(*) > 0
    RETURNING p.events INTO confirmed;

    -- The different ones stay pending.
    UPDATE outbox_cdc_pending u SET mismatched = true WHERE u.connector = connector AND u.position = ANY (different);
    UPDATE outbox_cdc_topic t SET offsets = offsets, matched = t.matched + coalesce(confirmed, 0)
     WHERE t.connector = connector AND t.topic = topic;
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
    positions bigint[];
BEGIN
    PERFORM FROM outbox_cdc_connector c WHERE c.id = connector AND c.epoch IS NOT NULL FOR NO KEY UPDATE;
    IF NOT FOUND OR EXISTS (SELECT FROM outbox_cdc_connector c JOIN pg_replication_slots s ON s.slot_name = c.name
                             WHERE c.id = connector AND s.active) THEN
        RAISE EXCEPTION 'cannot backfill'
            USING ERRCODE = 'CS001', DETAIL = 'the connector is still streaming; stop it first';
    END IF;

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

    resent := resend(positions);
    PERFORM republish_successors('cdc-backfill-' || connector, positions, taken < most);
    -- This was the last call.
    IF taken < most THEN
        UPDATE outbox_cdc_connector c SET gap_resolved_at = clock_timestamp()
         WHERE c.id = connector AND c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL;
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp()
         WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
END $$;

-- Ends monitoring of a connector and removes its triggers, before its slot is dropped.
CREATE OR REPLACE FUNCTION cdc_begin_retirement(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    leaving outbox_cdc_connector;
    allowed text := current_setting('lock_timeout');
    name    text;
BEGIN
    SELECT * INTO STRICT leaving FROM outbox_cdc_connector c WHERE c.id = connector FOR NO KEY UPDATE;
    IF leaving.epoch = (SELECT epoch FROM outbox_gate) THEN
        RAISE EXCEPTION 'cannot remove the connector' USING ERRCODE = 'CS001',
            DETAIL = 'it is the publication authority; cut over to polling first';
    END IF;

    FOR name IN SELECT tgname FROM pg_trigger
                 WHERE tgrelid = 'outbox_event'::regclass AND starts_with(tgname, 'cdc_' || leaving.role) LOOP
        -- Wait for the transactions that have appended, and block new appends until this one ends.
        PERFORM hold_appends();
        -- DROP also waits for readers, with appends queued behind it, so after 200 ms the trigger is only disabled. The
        -- next connector's trigger replaces it.
        BEGIN
            PERFORM set_config('lock_timeout', '200ms', true);
            EXECUTE format('DROP TRIGGER %I ON outbox_event', name);
            PERFORM set_config('lock_timeout', allowed, true);
        EXCEPTION WHEN lock_not_available THEN
            EXECUTE format('ALTER TABLE outbox_event DISABLE TRIGGER %I', name);
        END;
    END LOOP;

    -- Events that are still unconfirmed may never have been published.
    IF leaving.epoch IS NOT NULL AND EXISTS (SELECT FROM outbox_cdc_pending u WHERE u.connector = connector) THEN
        PERFORM cdc_report_gap(connector, 'RETIRED_EARLY');
    END IF;
    UPDATE outbox_cdc_connector c SET retiring = true WHERE c.id = connector;
END $$;

-- Marks a connector as removed and drops its publication, after its slot is gone. A connector that never published
-- leaves no pending events, proofs or gap. The unresolved gap of one that did outlives it.
CREATE OR REPLACE FUNCTION cdc_finish_retirement(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    retired outbox_cdc_connector;
BEGIN
    UPDATE outbox_cdc_connector c
       SET retired_at = clock_timestamp(),
           gap_resolved_at = CASE WHEN c.epoch IS NULL AND c.gap_cause IS NOT NULL THEN clock_timestamp()
                                  ELSE c.gap_resolved_at END
     WHERE c.id = connector AND c.retiring AND c.retired_at IS NULL RETURNING * INTO retired;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    EXECUTE format('DROP PUBLICATION IF EXISTS %I', retired.name);
    IF retired.epoch IS NULL THEN
        DELETE FROM outbox_cdc_pending u WHERE u.connector = connector;
        DELETE FROM outbox_cdc_proof p WHERE p.connector = connector;
    ELSIF retired.gap_cause IS NULL THEN
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp()
         WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
    PERFORM cdc_audit('cdc_remove', retired.name,
                      json_build_object('epoch', retired.epoch, 'coveredLsn', retired.covered_lsn));
END $$;
