-- The tables that share a user's transaction, and do not yet make Citus commit it in two phases.
SELECT c.relname::text AS name, shared.operations
  FROM (VALUES ('outbox_event', 'INSERT'), ('outbox_scheduled', 'INSERT OR UPDATE OR DELETE'), ('outbox_adopted_row', 'INSERT'),
               ('inbox_receipt', 'INSERT'), ('inbox_consumption', 'INSERT'), ('command_update', 'INSERT')) AS shared (name, operations)
  JOIN pg_class c ON c.relnamespace = to_regnamespace('countersign') AND c.relname = shared.name
 WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid, tgname) = (c.oid, 'citus_guard') AND tgenabled = 'A')
    OR NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass('countersign.citus_guard'))
