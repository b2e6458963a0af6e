-- Finds what would make appends fail: no published contract, or read-only transactions.
--
-- The user who appended last stands for the applications. ALTER DATABASE and ALTER ROLE affect only
-- new sessions, so their settings are read from the catalog, most specific first, and only the
-- server's is read from this session.
SELECT writer, EXISTS (SELECT FROM countersign.outbox_contract) AS is_published,
       coalesce(
           (SELECT split_part(entry, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS entry
             WHERE starts_with(entry, 'default_transaction_read_only=')
               AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
               AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = writer))
             ORDER BY setrole = 0, setdatabase = 0 LIMIT 1),
           -- `pg_settings` is slow, so it is read only if the setting is on.
           CASE WHEN current_setting('default_transaction_read_only')::boolean THEN
               (SELECT setting FROM pg_settings
                 WHERE name = 'default_transaction_read_only' AND source IN ('configuration file', 'command line')) END,
           'off')::boolean AS is_read_only
  FROM coalesce((SELECT created_by FROM countersign.outbox_event ORDER BY position DESC LIMIT 1), session_user::text)
           AS writer
