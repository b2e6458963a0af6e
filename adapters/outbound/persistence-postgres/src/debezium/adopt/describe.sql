-- Describes the table or view $1 as the JSON of `application_core::debezium::adopt::Table`: its columns, the
-- publications that send its inserts, and the database's replication slots. Returns no row if it does not exist.
WITH target AS (
    SELECT c.oid, c.relkind, n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE c.oid = to_regclass($1) AND c.relkind IN ('r', 'p', 'v')
), published AS (
    -- Every published table. `is_target` says that it is the table $1 or one of its partitions.
    SELECT p.pubname, p.rowfilter,
           c.oid = t.oid OR c.oid IN (SELECT relid FROM pg_partition_tree(t.oid)) AS is_target
      FROM target t, pg_publication_tables p
      JOIN pg_namespace n ON n.nspname = p.schemaname
      JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, p.tablename)
)
SELECT json_build_object(
    'name', format('%I.%I', t.nspname, t.relname),
    'debeziumName', t.nspname || '.' || t.relname,
    'columns', ARRAY(
        SELECT json_build_object(
            'name', a.attname, 'typeName', column_type.typname, 'precision', nullif(a.atttypmod, -1),
            'nullable', NOT a.attnotnull, 'default', pg_get_expr(d.adbin, d.adrelid),
            'labels', (SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum
                        WHERE enumtypid = column_type.oid))
          FROM pg_attribute a JOIN pg_type column_type ON column_type.oid = a.atttypid
          LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
         WHERE a.attrelid = t.oid AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum),
    'publications', ARRAY(
        SELECT json_build_object('name', pubname, 'filtered', bool_or(is_target AND rowfilter IS NOT NULL),
                                 'otherTables', puballtables OR NOT bool_and(is_target))
          FROM published JOIN pg_publication USING (pubname) WHERE pubinsert
         GROUP BY pubname, puballtables HAVING bool_or(is_target)),
    'slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE database = current_database() ORDER BY 1)
)::text
FROM target t
