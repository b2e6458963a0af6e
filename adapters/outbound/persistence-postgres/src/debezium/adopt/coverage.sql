-- Tells how a publication and a Debezium connector's filters cover a table, as the JSON of the Rust type `Coverage`.
--
-- $1, $2: the table and the publication
-- $3, $4: the regular expressions of the included and the excluded schemas, or null
-- $5, $6: the same for tables
--
-- Debezium matches them against the names that the publication sends, which are the partitions' unless it publishes via
-- the root.
WITH target_part AS (
    -- The table and all its partitions.
    SELECT to_regclass($1) AS relid UNION SELECT relid FROM pg_partition_tree(to_regclass($1))
), publication AS (
    SELECT pubname, puballtables FROM pg_publication WHERE pubname = $2 AND pubinsert
), published AS (
    SELECT c.oid, n.nspname::text AS schema, n.nspname || '.' || c.relname AS name
      FROM publication JOIN pg_publication_tables p USING (pubname)
      JOIN pg_namespace n ON n.nspname = p.schemaname
      JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, p.tablename)
     WHERE n.nspname <> 'countersign'
    UNION ALL
    -- A publication FOR ALL TABLES will also have Countersign's own tables, on which Debezium's outbox event router
    -- fails. This row stands for them, even before they are created.
    SELECT 0, 'countersign', 'countersign.outbox_event' FROM publication WHERE puballtables
), matched AS (
    SELECT name, oid IN (TABLE target_part) AS is_target,
           -- An include list takes precedence over an exclude list. With neither, everything is read.
           coalesce(schema ~* $3, schema !~* $4, true) AND coalesce(name ~* $5, name !~* $6, true) AS is_read
      FROM published
)
SELECT json_build_object(
    -- The table, or those of its leaf partitions, whose inserts are not published.
    'unpublished', ARRAY(
        SELECT format('%s.%I', c.relnamespace::regnamespace, c.relname) FROM target_part
          JOIN pg_class c ON c.oid = target_part.relid
         WHERE c.relkind <> 'p' AND NOT EXISTS (
               SELECT FROM published
                WHERE published.oid = c.oid
                   OR published.oid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid))))
         ORDER BY 1),
    'included', ARRAY(SELECT name FROM matched WHERE is_target AND is_read ORDER BY 1),
    'excluded', ARRAY(SELECT name FROM matched WHERE is_target AND NOT is_read ORDER BY 1),
    'others', ARRAY(SELECT name FROM matched WHERE NOT is_target AND is_read ORDER BY 1),
    -- Other tables that match the include list, but are not in the publication.
    'unread', ARRAY(
        SELECT n.nspname || '.' || c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
         WHERE c.relkind IN ('r', 'p') AND n.nspname || '.' || c.relname ~* $5
           AND n.nspname !~ '^(pg_.*|information_schema|countersign)$'
           AND c.oid NOT IN (TABLE target_part) AND c.oid NOT IN (SELECT oid FROM published) ORDER BY 1)
)::text
