-- The facts that decide whether this database and user can run an outbox: the server's version,
-- clock and durability, and the user's roles.
SELECT current_setting('server_version_num')::integer AS version,
       (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS clock,
       pg_is_in_recovery() AS standby,
       current_setting('fsync') = 'on' AND current_setting('full_page_writes') = 'on'
           AND current_setting('synchronous_commit') <> 'off' AS durable,
       -- The owner of the tables has every role's privileges without being a member, even if the role does not exist.
       ARRAY(SELECT rolname::text FROM pg_roles r
              WHERE starts_with(rolname, 'countersign_') AND pg_has_role(r.oid, 'USAGE')
             UNION
             SELECT 'countersign_' || role
               FROM unnest(ARRAY['business', 'relay', 'consumer', 'operator', 'reader', 'session', 'executor']) AS role,
                    pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
              WHERE (nspname, relname) = ('countersign', 'outbox_event') AND pg_has_role(relowner, 'USAGE')
       ) AS roles
