-- Finds an adopted table (an application's outbox table whose inserts become events) that has been renamed since. $1 is
-- its old or its current name, and the result has both, in that order. There is no row if another table has taken the
-- old name, because that is then the adopted one.
--
-- It reads only the catalog, so that planning needs neither Countersign's schema nor one of its roles.
WITH adopted AS MATERIALIZED (
    -- The trigger's first argument, which ends with a zero byte, is the name under which the table was adopted.
    SELECT tgrelid, convert_from(substr(tgargs, 1, position(E'\\000'::bytea IN tgargs) - 1), 'UTF8') AS name
      FROM pg_trigger WHERE tgname = 'countersign_adopt' AND tgparentid = 0 AND tgnargs > 0
)
SELECT a.name, (pg_identify_object('pg_class'::regclass, a.tgrelid, 0)).identity
  FROM adopted a, parse_ident(a.name) AS old_name
 WHERE NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                    WHERE (n.nspname, c.relname) = (old_name[1]::name, old_name[2]::name) AND c.relkind IN ('r', 'p'))
   -- If $1 names a table, it must be this one. Otherwise $1 must be the old name, with or without its schema.
   AND coalesce(a.tgrelid = (SELECT oid FROM pg_class WHERE oid = to_regclass($1) AND relkind IN ('r', 'p')),
                parse_ident($1, false) = old_name
                OR parse_ident($1, false) = old_name[2:] AND old_name[1] = ANY (current_schemas(false)))
