-- Lists the reasons why a Debezium connector cannot publish the outbox in place of the relay.
--
-- Entry points, and their callers:
-- - `cdc_blockers`: `countersign cdc`, and a cutover, which changes the system that publishes.
-- - `cdc_drift`: the same, and the relay's CDC monitor.
-- - `cdc_guard_catalog`: a trigger on the contracts and destinations.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The catalog is the published contracts (event types) and destinations (topics). `outbox_route` joins them.
-- - An event is `vouched` if its writer has validated the payload and passed `schema_sha256`.
-- - A connector is the production one, which publishes, or a shadow, which writes to topics of its own as a trial.
-- - A gap means that the connector may have skipped events.
--
-- States of a connector (`outbox_cdc_connector`), whose name is also that of its slot and publication:
-- - Registered: `start_lsn` is null. Prepared: `start_lsn` is its slot's consistent point.
-- - Activated: `epoch` is set, which happens only to a production connector. It publishes while that is the gate's
--   epoch, so `JOIN outbox_gate USING (epoch)` finds the active one.
-- - With a gap: `gap_cause` is set. The gap is unresolved while `gap_resolved_at` is null.
-- - Being removed: `retiring` is true. Removed: `retired_at` is set too.
SET LOCAL search_path = countersign, pg_temp;

-- Lists why a production connector cannot publish this catalog. `connector` is null before one is registered.
CREATE OR REPLACE FUNCTION cdc_catalog_blockers(connector integer, allow_ordered boolean) RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN QUERY
    -- A route's `wire_format` is null for the default format, key and headers.
    SELECT DISTINCT format('contract %s: CDC publishes only the envelope format with the hashed key, '
                           'and no tombstones or declared headers; keep this outbox on polling', r.contract_id)
      FROM outbox_route r WHERE r.wire_format IS NOT NULL AND r.retired_reason IS NULL
    UNION ALL
    SELECT format('ordered contracts (%s): CDC publishes in commit order, '
                  'which can differ from the aggregate sequence; '
                  'if consumers need only commit order, set cdc.ordered-contracts = "allow"',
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
       AND ((c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL)
            OR (c.retired_at IS NULL AND (c.epoch <> g.epoch OR c.retiring)))
$$;

-- Lists how a connector's publication and triggers differ from what was created.
CREATE OR REPLACE FUNCTION cdc_drift(connector integer) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT problem FROM outbox_cdc_connector c
      LEFT JOIN pg_publication p ON p.pubname = c.name
     CROSS JOIN LATERAL (
            -- The row filters are those of `cdc_publication`, as the server prints them.
            SELECT CASE c.role WHEN 'shadow' THEN '(cdc_destination IS NOT NULL)'
                               ELSE '((dispatch_authority)::text = ''CDC''::text)' END AS row_filter,
                   -- A production connector has its trigger once it is activated, and a shadow once it is prepared.
                   c.epoch IS NOT NULL OR (c.role = 'shadow' AND c.start_lsn IS NOT NULL) AS needs_trigger) AS expected
     CROSS JOIN LATERAL (
            SELECT p.oid IS NOT NULL AS has_publication,
                   p.pubinsert AND NOT (p.pubupdate OR p.pubdelete OR p.pubtruncate) AND p.pubviaroot AS has_options,
                   -- It lists no schema and no other table, has no column list (`prattrs`), and has the row filter.
                   NOT p.puballtables
                   AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)
                   AND (SELECT bool_and(prrelid = 'outbox_event'::regclass AND prattrs IS NULL
                                        AND pg_get_expr(prqual, prrelid) IS NOT DISTINCT FROM expected.row_filter)
                          FROM pg_publication_rel WHERE prpubid = p.oid) IS TRUE AS has_only_outbox,
                   EXISTS (SELECT FROM pg_trigger
                            WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_' || c.role
                              AND tgenabled IN ('O', 'A')) AS has_trigger) AS actual
     CROSS JOIN LATERAL (VALUES
        (NOT has_publication, format('publication %s does not exist', c.name)),
        (has_publication AND NOT has_options,
            format('publication %s must have publish = ''insert'' and publish_via_partition_root = true', c.name)),
        (has_publication AND NOT has_only_outbox,
            format('publication %s must contain only countersign.outbox_event, with all columns and its row filter',
                   c.name)),
        (expected.needs_trigger AND NOT has_trigger,
            format('trigger cdc_%s on countersign.outbox_event is missing or disabled', c.role))
     ) AS checked (is_wrong, problem)
     WHERE c.id = connector AND NOT c.retiring AND is_wrong
$$;
