-- Part of an erasure's last phase, SOURCES: removes its events from the tables of layout 1, which is the schema of
-- Countersign's prototype. An import of those tables (`layout1_import`) copies their events and leaves them behind.
--
-- Entry point: `erase_imported_envelopes`, which `finish_erasure` calls.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A `job` is a row of `outbox_erasure`, which erases the events of an aggregate (such as one order) or a tenant.
--   Those of its columns `aggregate_id`, `aggregate_type` and `tenant_scope` that are null match every event.
SET LOCAL search_path = countersign, pg_temp;

-- Overwrites a job's envelopes in the imported tables. `notes` names the tables that it could not change.
CREATE OR REPLACE FUNCTION erase_imported_envelopes(job outbox_erasure, OUT erased_rows bigint, OUT notes text[])
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    imported_table regclass;
    event_ids      text[];
BEGIN
    erased_rows := 0;
    notes := '{}';

    -- `source` is the schema that was imported. Its tables may have been dropped since.
    FOR imported_table IN
        SELECT to_regclass(format('%I.outbox_event', source)) FROM layout1_import WHERE phase = 'DONE'
    LOOP
        CONTINUE WHEN imported_table IS NULL;
        BEGIN
            -- Find the job's events that still have their envelopes and no legal hold.
            EXECUTE format($query$
                SELECT array_agg(o.event_id) FROM %s o
                 WHERE coalesce(o.aggregate_id = $1, true) AND coalesce(o.aggregate_type = $2, true)
                   AND coalesce(o.tenant_scope = $3, true) AND o.envelope_bytes <> 'erased'
                   AND NOT EXISTS (SELECT FROM outbox_event e JOIN outbox_legal_hold USING (position)
                                    WHERE e.event_id = o.event_id COLLATE "C")
            $query$, imported_table) INTO event_ids USING job.aggregate_id, job.aggregate_type, job.tenant_scope;

            CONTINUE WHEN event_ids IS NULL;
            -- Other tables of layout 1 refer to these rows, so they stay without their envelopes. The table's trigger
            -- rejects updates, and is disabled for this one.
            EXECUTE format('ALTER TABLE %s DISABLE TRIGGER outbox_event_insert_only', imported_table);
            EXECUTE format('UPDATE %s SET envelope_bytes = ''erased'' WHERE event_id = ANY ($1)',
                           imported_table) USING event_ids;
            EXECUTE format('ALTER TABLE %s ENABLE TRIGGER outbox_event_insert_only', imported_table);
            erased_rows := erased_rows + cardinality(event_ids);
        EXCEPTION WHEN syntax_error_or_access_rule_violation OR integrity_constraint_violation OR query_canceled THEN
            notes := notes || format('The imported table %s could not be changed (SQLSTATE %s). '
                                     'Drop it once no program writes to it.',
                                     imported_table, SQLSTATE);
        END;
    END LOOP;
END $$;
