-- Finds the outbox databases on this server that are exposed to each other's users. Roles are server-wide, and by
-- default PUBLIC may connect to a database, so a member of a `countersign_*` role can use every outbox that it can
-- connect to.
--
-- A user is `crossing` if it is such a member, and can connect to this outbox and another, to at least one of them only
-- through PUBLIC. The result has a row for each outbox that such a user enters through PUBLIC. `keeping` lists the
-- users that rely on PUBLIC there and evidently belong to it, and `losing` the others that rely on PUBLIC.
--
-- It reads only shared catalogs, which every user may read.
WITH role AS MATERIALIZED (
    SELECT oid FROM pg_roles WHERE starts_with(rolname, 'countersign_') AND NOT rolcanlogin
), outbox AS MATERIALIZED (
    -- The databases that have granted one of the roles a privilege.
    SELECT d.oid, d.datname, d.datname = current_database() AS is_here,
           has_database_privilege('public', d.oid, 'CONNECT') AS is_open,
           -- The owner can always grant itself access.
           d.datdba || ARRAY(SELECT grantee FROM aclexplode(d.datacl)
                              WHERE privilege_type = 'CONNECT' AND grantee <> 0) AS grantees
      FROM pg_database d
     WHERE d.datallowconn
       AND d.oid IN (SELECT dbid FROM pg_shdepend
                      WHERE refclassid = 'pg_authid'::regclass AND refobjid IN (TABLE role) AND deptype = 'a')
), login AS MATERIALIZED (
    -- The user that created the roles administers them, but cannot use them.
    SELECT oid, rolname,
           EXISTS (SELECT FROM role WHERE pg_has_role(u.oid, role.oid, 'USAGE, SET')) AS is_member
      FROM pg_roles u WHERE rolcanlogin AND NOT rolsuper
), access AS MATERIALIZED (
    -- Each user with each outbox that it can connect to. It evidently belongs there if it is connected now.
    SELECT l.rolname, l.is_member, o.datname, o.is_here, needs_public,
           l.rolname = session_user AND o.is_here
           OR l.rolname <> session_user AND (l.oid, o.oid) IN (SELECT usesysid, datid FROM pg_stat_activity)
               AS is_in_use
      FROM login l, outbox o,
           LATERAL (SELECT NOT EXISTS (SELECT FROM unnest(o.grantees) AS grantee
                                        WHERE pg_has_role(l.oid, grantee, 'USAGE'))) AS own (needs_public)
     WHERE o.is_open OR NOT needs_public
), crossing AS MATERIALIZED (
    SELECT rolname FROM access WHERE is_member
     GROUP BY rolname HAVING count(*) > 1 AND bool_or(is_here) AND bool_or(needs_public)
)
SELECT quote_ident(datname) AS name, is_here,
       array_agg(quote_ident(rolname) ORDER BY rolname) FILTER (WHERE rolname IN (TABLE crossing)) AS crossing,
       coalesce(array_agg(quote_ident(rolname) ORDER BY rolname) FILTER (WHERE is_in_use), '{}') AS keeping,
       coalesce(array_agg(quote_ident(rolname) ORDER BY rolname) FILTER (WHERE is_in_use IS NOT TRUE), '{}') AS losing
  FROM access WHERE needs_public
 GROUP BY datname, is_here HAVING bool_or(rolname IN (TABLE crossing))
 ORDER BY is_here DESC, datname
