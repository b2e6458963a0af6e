-- How publication $2 and a connector's filters cover table $1, as `Coverage`. $3 to $6 are the expressions of the
-- included and excluded schemas and tables, or null. Debezium matches them against the names that the publication
-- sends, which are the partitions' unless it publishes via the root.
WITH part AS (
    SELECT to_regclass($1) AS relid UNION SELECT relid FROM pg_partition_tree(to_regclass($1))
), publication AS (
    SELECT pubname, puballtables FROM pg_publication WHERE pubname = $2 AND pubinsert
), sent AS (
    SELECT c.oid, n.nspname::text AS schema, n.nspname || '.' || c.relname AS name
      FROM publication JOIN pg_publication_tables p USING (pubname)
      JOIN pg_namespace n ON n.nspname = p.schemaname JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, p.tablename)
     WHERE n.nspname <> 'countersign'
    UNION ALL
    -- Stands for the tables that `migrate` creates, which would fail the event router.
    SELECT 0, 'countersign', 'countersign.outbox_event' FROM publication WHERE puballtables
), matched AS (
    SELECT name, oid IN (TABLE part) AS is_target,
           coalesce(schema ~* $3, schema !~* $4, true) AND coalesce(name ~* $5, name !~* $6, true) AS is_read
      FROM sent
)
SELECT json_build_object(
    'unpublished', ARRAY(
        SELECT format('%s.%I', c.relnamespace::regnamespace, c.relname) FROM part JOIN pg_class c ON c.oid = part.relid
         WHERE c.relkind <> 'p' AND NOT EXISTS (
               SELECT FROM sent WHERE sent.oid = c.oid OR sent.oid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid))))
         ORDER BY 1),
    'included', ARRAY(SELECT name FROM matched WHERE is_target AND is_read ORDER BY 1),
    'excluded', ARRAY(SELECT name FROM matched WHERE is_target AND NOT is_read ORDER BY 1),
    'others', ARRAY(SELECT name FROM matched WHERE NOT is_target AND is_read ORDER BY 1),
    'unread', ARRAY(
        SELECT n.nspname || '.' || c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.relkind IN ('r', 'p') AND n.nspname || '.' || c.relname ~* $5 AND n.nspname !~ '^(pg_.*|information_schema|countersign)$'
           AND c.oid NOT IN (TABLE part) AND c.oid NOT IN (SELECT oid FROM sent) ORDER BY 1)
)::text
