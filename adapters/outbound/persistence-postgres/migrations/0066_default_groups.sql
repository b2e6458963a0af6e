-- Lets a subscription keep its consumer group when the database's name changes. R__05_inbox_groups.sql has
-- the rules. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- The database that last joined the group: its `database_objects()`, and its name in the URL of a
-- member whose group is the default one.
ALTER TABLE inbox_group ADD IF NOT EXISTS joined_objects text, ADD IF NOT EXISTS joined_name text;

-- In a restored dump, `instance` still has the object ids of the original.
UPDATE inbox_group SET joined_objects = substring(instance FROM '/(.*)')
 WHERE rank IS NOT NULL AND joined_objects IS NULL;

-- Set when the subscription moves to another group, whose commits may be left from an earlier use.
ALTER TABLE inbox_partition ADD IF NOT EXISTS group_changed boolean NOT NULL DEFAULT false;
