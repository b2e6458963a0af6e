-- Finds the tables whose row-level security can hide or reject rows for one of the outbox's users: the schema's owner,
-- this session's user, or a member of the `countersign_*` roles who can log in. It reads only the catalog.
--
-- A row has the table, those users, and whether they include the owner and this session's user.
WITH secured AS MATERIALIZED (
    SELECT oid, relname, relowner, relforcerowsecurity FROM pg_class
     WHERE relnamespace = to_regnamespace('countersign') AND relrowsecurity
), owner AS MATERIALIZED (
    -- Functions and views use the tables as their owners.
    SELECT proowner AS oid FROM pg_proc WHERE pronamespace = to_regnamespace('countersign') AND prosecdef
     UNION
    SELECT relowner FROM pg_class WHERE relnamespace = to_regnamespace('countersign') AND relkind = 'v'
     UNION
    SELECT relowner FROM secured
), role AS MATERIALIZED (
    SELECT oid FROM pg_roles WHERE rolname ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
), relevant AS MATERIALIZED (
    -- The roles that decide what a user sees. Role 0 is PUBLIC.
    TABLE role UNION SELECT relowner FROM secured
     UNION
    SELECT nullif(unnest(polroles), 0) FROM secured JOIN pg_policy ON polrelid = secured.oid
), user_group AS MATERIALIZED (
    -- Users with the same roles are judged together, because a server can have thousands.
    SELECT array_agg(rolname) AS users, u.oid IN (TABLE owner) AS is_owner,
           ARRAY(SELECT oid FROM relevant WHERE pg_has_role(u.oid, relevant.oid, 'USAGE')) AS roles
      FROM pg_roles u
     WHERE NOT rolsuper AND NOT rolbypassrls
       AND (u.oid IN (TABLE owner) OR rolname = current_user
            OR rolcanlogin AND has_database_privilege(u.oid, current_database(), 'CONNECT'))
     GROUP BY 2, 3
), clause (privilege, command, is_check) AS (
    -- Each privilege with its letter in `pg_policy.polcmd`, and whether WITH CHECK applies instead of USING.
    VALUES ('SELECT', 'r', false), ('INSERT', 'a', true), ('UPDATE', 'w', false), ('UPDATE', 'w', true),
           ('DELETE', 'd', false)
), policy AS MATERIALIZED (
    -- Only a constant is known to accept every row. A policy without an expression has no effect.
    SELECT polrelid, polroles, polpermissive, command, is_check, expression IN ('true', '(1 = 1)') AS accepts_all
      FROM secured JOIN pg_policy ON polrelid = secured.oid JOIN clause ON polcmd::text IN (command, '*'),
           pg_get_expr(coalesce(CASE WHEN is_check THEN polwithcheck END, polqual), polrelid) AS expression
     WHERE expression IS NOT NULL
), restricted AS MATERIALIZED (
    -- The users to whom a table's policies apply, who have the privilege, and whose rows may not all be accepted.
    SELECT DISTINCT t.relname, k.users, k.is_owner
      FROM secured t, user_group k, clause c
     WHERE (t.relforcerowsecurity OR t.relowner <> ALL (k.roles))
       AND (k.is_owner OR EXISTS (
            SELECT FROM role
             WHERE role.oid = ANY (k.roles)
               AND CASE c.privilege WHEN 'DELETE' THEN has_table_privilege(role.oid, t.oid, c.privilege)
                                    ELSE has_any_column_privilege(role.oid, t.oid, c.privilege) END))
       -- One permissive policy and all restrictive ones must accept a row.
       AND (SELECT bool_or(polpermissive AND accepts_all) AND bool_and(polpermissive OR accepts_all)
              FROM policy p
             WHERE (p.polrelid, p.command, p.is_check) = (t.oid, c.command, c.is_check)
               AND polroles && (k.roles || 0::oid)) IS NOT TRUE
)
SELECT relname::text AS "table", array_agg(quote_ident(name) ORDER BY name) AS users,
       bool_or(is_owner) AS affects_owner, bool_or(name = current_user) AS affects_session
  FROM restricted, unnest(users) AS name
 GROUP BY relname
 ORDER BY relname
