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
), account AS MATERIALIZED (
    SELECT u.oid, rolname, u.oid IN (TABLE owner) AS is_owner,
           ARRAY(SELECT role.oid FROM role WHERE pg_has_role(u.oid, role.oid, 'USAGE')) AS roles
      FROM pg_roles u
     WHERE NOT rolsuper AND NOT rolbypassrls
       AND (u.oid IN (TABLE owner) OR rolname = current_user
            OR rolcanlogin AND has_database_privilege(u.oid, current_database(), 'CONNECT'))
), clause (privilege, command, is_check) AS (
    VALUES ('SELECT', 'r', false), ('INSERT', 'a', true), ('UPDATE', 'w', false), ('UPDATE', 'w', true),
           ('DELETE', 'd', false)
), policy AS MATERIALIZED (
    -- Only a constant is known to accept every row. A policy without an expression has no effect.
    SELECT polrelid, polroles, polpermissive, command, is_check, expression IN ('true', '(1 = 1)') AS accepts_all
      FROM secured JOIN pg_policy ON polrelid = secured.oid JOIN clause ON polcmd::text IN (command, '*'),
           pg_get_expr(coalesce(CASE WHEN is_check THEN polwithcheck END, polqual), polrelid) AS expression
     WHERE expression IS NOT NULL
), restricted AS (
    SELECT DISTINCT t.relname, u.rolname, u.is_owner
      FROM secured t, account u, clause c
     WHERE (t.relforcerowsecurity OR NOT pg_has_role(u.oid, t.relowner, 'USAGE'))
       AND (u.is_owner OR EXISTS (
            SELECT FROM unnest(u.roles) AS role
             WHERE CASE c.privilege WHEN 'DELETE' THEN has_table_privilege(role, t.oid, c.privilege)
                                    ELSE has_any_column_privilege(role, t.oid, c.privilege) END))
       -- One permissive policy and all restrictive ones must accept a row. Role 0 is PUBLIC.
       AND (SELECT bool_or(polpermissive AND accepts_all) AND bool_and(polpermissive OR accepts_all)
              FROM policy p
             WHERE (p.polrelid, p.command, p.is_check) = (t.oid, c.command, c.is_check)
               AND EXISTS (SELECT FROM unnest(polroles) AS role
                            WHERE role = 0 OR pg_has_role(u.oid, nullif(role, 0), 'USAGE'))) IS NOT TRUE
)
SELECT relname::text, array_agg(quote_ident(rolname) ORDER BY rolname),
       bool_or(is_owner), bool_or(rolname = current_user)
  FROM restricted
 GROUP BY relname
 ORDER BY relname
