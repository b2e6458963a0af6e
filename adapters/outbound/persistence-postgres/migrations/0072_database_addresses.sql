-- Lets a database tell that it may be a copy, whatever its broker. R__05_inbox_copies_signs.sql has the rules. No
-- table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- `addresses` are those at which the database was served, as HOST:PORT/NAME. The other two columns are set while a
-- process is refused at an unknown address.
ALTER TABLE outbox_served_instance
    ADD IF NOT EXISTS addresses text[] NOT NULL DEFAULT '{}',
    ADD IF NOT EXISTS refused_instance text,
    ADD IF NOT EXISTS refused_address text;

-- The processes that have sent or consumed, each under a random token.
CREATE TABLE IF NOT EXISTS outbox_registration (
    token   bytea NOT NULL PRIMARY KEY,
    seen_at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- So far only `serve` has recorded the instance, whereas a Rust consumer has left it in its group. A group that was
-- joined with the present object ids shows that this database is in service.
WITH joined AS (
    SELECT g.instance, substring(g.instance FROM '/(.*)') = here.objects AS is_here, here.objects
      FROM inbox_group g,
           (SELECT concat(oid, '/', 'inbox_group'::regclass::oid) FROM pg_database
             WHERE datname = current_database()) AS here (objects)
     WHERE g.rank IS NOT NULL ORDER BY is_here DESC, g.instance DESC LIMIT 1
)
INSERT INTO outbox_served_instance AS s (instance) SELECT instance FROM joined
    ON CONFLICT (only_row) DO UPDATE SET instance = excluded.instance
 WHERE (SELECT is_here AND substring(s.instance FROM '/(.*)') <> objects FROM joined);
