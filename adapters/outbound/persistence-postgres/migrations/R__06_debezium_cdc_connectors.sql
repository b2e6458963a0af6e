-- Registers, activates and removes the Debezium connectors that publish the outbox in place of the relay, and marks new
-- events for them.
--
-- Entry points, and their callers:
-- - `cdc_register`, `cdc_record_slot`, `cdc_reconfigure` and the two retirement functions: `countersign cdc` and
--   cutovers, which change the system that publishes.
-- - `cdc_activate`: a cutover's switch.
-- - `cdc_stamp`: a trigger on `outbox_event`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The catalog is the published contracts (event types) and destinations (topics). `outbox_route` joins them.
-- - An event is `vouched` if its writer has validated the payload and passed `schema_sha256`.
-- - A connector is the production one, which publishes, or a shadow, which writes to topics of its own as a trial.
-- - An event is pending (`outbox_cdc_pending`) until it is found in the connector's topic, which a proof
--   (`outbox_cdc_proof`) records; see R__06_debezium_cdc_proofs.sql.
-- - A gap means that the connector may have skipped events.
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
            -- The connector's epoch has ended, so it does not take this event.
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

-- Returns the statement that creates a connector's publication.
CREATE OR REPLACE FUNCTION cdc_publication(name text, role text) RETURNS text LANGUAGE sql IMMUTABLE
    RETURN format('CREATE PUBLICATION %I FOR TABLE ONLY countersign.outbox_event WHERE (%s) '
                  'WITH (publish = ''insert'', publish_via_partition_root = true)', name,
                  CASE role WHEN 'shadow' THEN 'cdc_destination IS NOT NULL' ELSE 'dispatch_authority = ''CDC''' END);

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

-- Records a new slot's consistent point. A shadow starts to take events here, so that all of them follow that point.
CREATE OR REPLACE FUNCTION cdc_record_slot(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    prepared_role text;
BEGIN
    UPDATE outbox_cdc_connector c
       SET start_lsn = s.confirmed_flush_lsn, server = cdc_server(), covered_at = clock_timestamp()
      FROM pg_replication_slots s
     WHERE c.id = connector AND c.start_lsn IS NULL AND NOT c.retiring AND s.slot_name = c.name
       AND s.confirmed_flush_lsn IS NOT NULL
    RETURNING c.role INTO prepared_role;

    IF prepared_role = 'shadow' THEN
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
    -- An event has a lane, which is one of the relay's queues, only while the relay publishes.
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

-- Ends monitoring of a connector and removes its triggers, before its slot is dropped.
CREATE OR REPLACE FUNCTION cdc_begin_retirement(connector integer) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_variable
DECLARE
    leaving         outbox_cdc_connector;
    callers_timeout text := current_setting('lock_timeout');
    trigger_name    text;
BEGIN
    SELECT * INTO STRICT leaving FROM outbox_cdc_connector c WHERE c.id = connector FOR NO KEY UPDATE;
    IF leaving.epoch = (SELECT epoch FROM outbox_gate) THEN
        RAISE EXCEPTION 'cannot remove the connector' USING ERRCODE = 'CS001',
            DETAIL = 'it is the publication authority; cut over to polling first';
    END IF;

    FOR trigger_name IN
        SELECT tgname FROM pg_trigger
         WHERE tgrelid = 'outbox_event'::regclass AND starts_with(tgname, 'cdc_' || leaving.role)
    LOOP
        -- Wait for the transactions that have appended, and block new appends until this one ends.
        PERFORM hold_appends();
        -- DROP also waits for readers, with appends queued behind it, so after 200 ms the trigger is only disabled. The
        -- next connector's trigger replaces it.
        BEGIN
            PERFORM set_config('lock_timeout', '200ms', true);
            EXECUTE format('DROP TRIGGER %I ON outbox_event', trigger_name);
            PERFORM set_config('lock_timeout', callers_timeout, true);
        EXCEPTION WHEN lock_not_available THEN
            EXECUTE format('ALTER TABLE outbox_event DISABLE TRIGGER %I', trigger_name);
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
        -- Without a gap, all its events were found in their topics. Complete the proofs, for which retention waits.
        UPDATE outbox_cdc_proof p SET proved_at = clock_timestamp()
         WHERE p.connector = connector AND p.proved_at IS NULL;
    END IF;
    PERFORM cdc_audit('cdc_remove', retired.name,
                      json_build_object('epoch', retired.epoch, 'coveredLsn', retired.covered_lsn));
END $$;
