-- The users whose removal would take memberships of the `countersign_*` roles with it, or the ability to grant them.
--
-- PostgreSQL removes a membership together with its grantor. It records a superuser's grants under the bootstrap
-- superuser, which cannot be dropped. A role without a login and the database's owner are taken to stay as well.
WITH RECURSIVE personal AS (
    SELECT oid, rolname FROM pg_roles
     WHERE rolcanlogin AND NOT rolsuper AND oid <> (SELECT datdba FROM pg_database WHERE datname = current_database())
), ours AS (
    SELECT oid FROM pg_roles WHERE rolname ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
), holder (oid) AS (
    -- Our roles, and the groups that pass them on.
    TABLE ours
     UNION
    SELECT member FROM pg_auth_members JOIN holder ON roleid = holder.oid WHERE inherit_option OR set_option
), membership AS (
    SELECT *, grantor NOT IN (SELECT oid FROM personal) AS is_lasting
      FROM pg_auth_members WHERE roleid IN (TABLE holder)
)
SELECT quote_ident(rolname) FROM personal
 WHERE EXISTS (
        -- It made a grant that no lasting one repeats.
        SELECT FROM membership own
         WHERE grantor = personal.oid AND member <> personal.oid AND NOT EXISTS (
            SELECT FROM membership other
             WHERE (other.roleid, other.member) = (own.roleid, own.member) AND other.is_lasting
               AND other.inherit_option >= own.inherit_option))
    OR EXISTS (
        -- It may grant a role that no lasting role may grant.
        SELECT FROM membership own
         WHERE member = personal.oid AND admin_option AND roleid IN (TABLE ours) AND NOT EXISTS (
            SELECT FROM membership other
             WHERE other.roleid = own.roleid AND other.admin_option AND other.is_lasting
               AND other.member NOT IN (SELECT oid FROM personal)))
 ORDER BY rolname
