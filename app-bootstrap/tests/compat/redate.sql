-- Makes a restored fixture as old as when it was recorded, so that retention and requeue horizons never expire it.
-- Audit rows are sealed, and a client's cursor has the hash of each update's time.
SET session_replication_role = replica;
DO $$
DECLARE
    age interval := coalesce(now() - (SELECT max(created_at) FROM countersign.outbox_event),
                             now() - (SELECT max(acted_at) FROM countersign.outbox_audit), '0');
    c record;
BEGIN
    SET LOCAL timezone = 'UTC';
    FOR c IN SELECT attrelid::regclass AS relation, attname FROM pg_attribute JOIN pg_class t ON t.oid = attrelid
              WHERE relnamespace = 'countersign'::regnamespace AND relkind = 'r' AND relname NOT IN ('outbox_audit', 'command_update')
                AND atttypid = 'timestamptz'::regtype LOOP
        EXECUTE format('UPDATE %s SET %2$I = %2$I + $1', c.relation, c.attname) USING age;
    END LOOP;
END $$;
