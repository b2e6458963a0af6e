-- Returns a digest of the schema's functions with their settings, and of the privileges of PUBLIC and the
-- `countersign_*` roles. It is independent of OIDs and ownership, so a complete dump and restore keeps it. It leaves
-- out the trigger functions that are generated for applications' adopted outbox tables.
WITH installed AS (
    SELECT * FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND NOT starts_with(proname, 'queue_insert_')
), object (name, acl) AS (
    SELECT nspname::text, nspacl FROM pg_namespace WHERE nspname = 'countersign'
    UNION ALL
    SELECT relname, relacl FROM pg_class WHERE relnamespace = 'countersign'::regnamespace
    UNION ALL
    SELECT relname || '.' || attname, attacl FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
     WHERE relnamespace = 'countersign'::regnamespace
    UNION ALL
    SELECT proname || '()', coalesce(proacl, acldefault('f', proowner)) FROM installed
), fact (line) AS (
    -- Grantee 0 is PUBLIC. The names avoid `regrole`, whose text depends on `quote_all_identifiers`.
    SELECT concat_ws(' ', name, CASE grantee WHEN 0 THEN '-' ELSE pg_get_userbyid(grantee) END, privilege_type)
      FROM object, aclexplode(acl)
     WHERE grantee = 0
        OR pg_get_userbyid(grantee) ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
    UNION
    -- The roles are optional. If one is created later, its privileges are still to be granted.
    SELECT rolname::text FROM pg_roles
     WHERE rolname ~ '^countersign_(business|relay|consumer|operator|reader|session|executor)$'
    UNION
    -- A dump may quote and space a setting's list differently.
    SELECT concat(proname, prosrc, prosecdef, provolatile, translate(array_to_string(proconfig, ';'), '" ', ''))
      FROM installed
)
SELECT encode(sha256(convert_to(string_agg(line, E'\n' ORDER BY line COLLATE "C"), 'UTF8')), 'hex') FROM fact
