-- The adoption's name and the current name of a renamed table, given either as $1. A table that has taken the old name is the
-- adopted one instead. It reads only the catalog, because planning needs neither the schema nor a role.
WITH adopted AS MATERIALIZED (
    SELECT tgrelid, convert_from(substr(tgargs, 1, position(E'\\000'::bytea IN tgargs) - 1), 'UTF8') AS name
      FROM pg_trigger WHERE tgname = 'countersign_adopt' AND tgparentid = 0 AND tgnargs > 0
)
SELECT a.name, (pg_identify_object('pg_class'::regclass, a.tgrelid, 0)).identity
  FROM adopted a, parse_ident(a.name) AS old
 WHERE NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                    WHERE (n.nspname, c.relname) = (old[1]::name, old[2]::name) AND c.relkind IN ('r', 'p'))
   AND coalesce(a.tgrelid = (SELECT oid FROM pg_class WHERE oid = to_regclass($1) AND relkind IN ('r', 'p')),
                parse_ident($1, false) = old OR parse_ident($1, false) = old[2:] AND old[1] = ANY (current_schemas(false)))
