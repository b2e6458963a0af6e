-- Finds what endangers the schema's relations whatever their definitions are. Run settings.sql first.
--
-- A row has the relation that it is about, the object, the problem and the statement that removes it.
WITH relation AS MATERIALIZED (
    SELECT oid, relname, relkind, relowner, relpersistence, relreplident, relam,
           CASE relkind WHEN 'v' THEN 'VIEW' WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END AS kind
      FROM pg_class
     WHERE relnamespace = to_regnamespace('countersign') AND relkind IN ('r', 'p', 'v', 'S')
), function AS MATERIALIZED (
    SELECT oid, proowner, prosecdef FROM pg_proc WHERE pronamespace = to_regnamespace('countersign')
), owner AS MATERIALIZED (
    -- The user that SECURITY DEFINER functions run as, and the owner of the events, which is normally the same.
    SELECT (SELECT mode() WITHIN GROUP (ORDER BY proowner) FROM function)::regrole AS definer,
           (SELECT relowner FROM relation WHERE relname = 'outbox_event') AS of_events
), hazard (relation, object, problem, statement) AS MATERIALIZED (
    SELECT oid, NULL, 'is unlogged, so a crash or a failover resets it',
           format('ALTER %s %s SET LOGGED', kind, oid::regclass)
      FROM relation WHERE relpersistence = 'u' AND relkind <> 'p'

    UNION ALL
    SELECT r.oid, NULL, 'uses columnar storage, which cannot update or delete rows',
           format('ALTER TABLE %s SET ACCESS METHOD heap', r.oid::regclass)
      FROM relation r WHERE relam = (SELECT oid FROM pg_am WHERE amname = 'columnar')

    UNION ALL
    -- The functions must have the privileges of a relation's owner. A view runs as its owner, who must in turn have
    -- those of the functions' or the events' owner.
    SELECT oid, NULL, format('belongs to %s, but the schema''s functions belong to %s', relowner::regrole, definer),
           format('ALTER %s %s OWNER TO %s', kind, oid::regclass, definer)
      FROM relation, owner
     WHERE NOT pg_has_role(definer, relowner, 'USAGE')
               -- An identity column's sequence follows its table.
               AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, oid, 'i'))
        OR relkind = 'v' AND NOT pg_has_role(relowner, definer, 'USAGE')
                         AND NOT pg_has_role(relowner, of_events, 'USAGE')

    UNION ALL
    SELECT oid, NULL, format('cannot be read or written by its owner, %s', definer),
           format('GRANT ALL ON %s TO %s', oid::regclass, definer)
      FROM relation, owner
     WHERE kind = 'TABLE' AND relowner = definer
       AND NOT (has_table_privilege(definer, oid, 'SELECT') AND has_table_privilege(definer, oid, 'INSERT'))

    UNION ALL
    -- The index of a replica identity may have been dropped. `outbox_audit_turn` is only ever locked.
    -- In `relreplident`, 'f' is FULL, 'd' is the primary key and 'i' is an index.
    SELECT r.oid, NULL, 'is published without a replica identity, so its updates and deletes fail',
           format('ALTER TABLE %s REPLICA IDENTITY %s', r.oid::regclass,
                  CASE WHEN has_key THEN 'DEFAULT' ELSE 'FULL' END)
      FROM relation r,
           LATERAL (SELECT bool_or(indisprimary) AS has_key, bool_or(indisreplident) AS has_index
                      FROM pg_index WHERE indrelid = r.oid) AS indexes
     WHERE CASE WHEN relkind <> 'r' OR relname = 'outbox_audit_turn' OR relreplident = 'f'
                  OR relreplident = 'd' AND has_key OR relreplident = 'i' AND has_index THEN false
                ELSE EXISTS (SELECT FROM pg_publication JOIN pg_publication_tables USING (pubname)
                              WHERE (pubupdate OR pubdelete) AND schemaname = 'countersign'
                                AND tablename IN (relname, (SELECT relname FROM relation
                                                             WHERE oid = pg_partition_root(r.oid)))) END

    UNION ALL
    -- A row filter may use only the replica identity's columns, and a column list must include them all. With the
    -- identity FULL, every filter fits and no list does. The audit log is only inserted into.
    SELECT r.oid, format('publication %I', pubname),
           'has a row filter or a column list that does not fit the replica identity, so updates and deletes fail',
           format('ALTER PUBLICATION %I DROP TABLE %s', pubname, r.oid::regclass)
      FROM relation r JOIN pg_publication_rel ON prrelid = r.oid JOIN pg_publication p ON p.oid = prpubid,
           LATERAL (SELECT ARRAY(SELECT unnest(indkey[:indnkeyatts - 1]) FROM pg_index
                                  WHERE indrelid = r.oid
                                    AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident))
                               AS identity,
                           -- The column numbers in the row filter's expression tree.
                           ARRAY(SELECT found[1]::smallint
                                   FROM regexp_matches(prqual::text, ':varattno ([0-9]+)', 'g') AS found) AS filtered)
               AS columns
     WHERE (pubupdate OR pubdelete) AND relname NOT IN ('outbox_audit', 'outbox_audit_turn')
       AND CASE WHEN relreplident = 'f' THEN prattrs IS NOT NULL
                ELSE NOT filtered <@ identity OR NOT identity <@ prattrs::smallint[] END

    UNION ALL
    SELECT r.oid, NULL, format('also returns the rows of %s, which inherits from it', inhrelid::regclass),
           format('ALTER TABLE %s NO INHERIT %s', inhrelid::regclass, r.oid::regclass)
      FROM relation r JOIN pg_inherits ON inhparent = r.oid WHERE relkind = 'r'

    UNION ALL
    -- `ev_type` 1 is a view's own SELECT rule. Here and below, 'O' and 'A' are enabled in ordinary sessions.
    SELECT r.oid, format('rule %I', rulename), 'rewrites Countersign''s statements',
           format('DROP RULE %I ON %s', rulename, r.oid::regclass)
      FROM relation r JOIN pg_rewrite ON ev_class = r.oid WHERE ev_type <> '1' AND ev_enabled IN ('O', 'A')

    UNION ALL
    -- In `tgtype`, 1 is FOR EACH ROW, 2 is BEFORE and 64 is INSTEAD OF. A partition's copies are left out.
    SELECT r.oid, format('trigger %I', tgname), 'is not Countersign''s, and can change or discard rows',
           format('DROP TRIGGER %I ON %s', tgname, r.oid::regclass)
      FROM relation r JOIN pg_trigger ON tgrelid = r.oid
     WHERE tgtype & 1 <> 0 AND tgtype & (2 | 64) <> 0 AND tgenabled IN ('O', 'A') AND tgparentid = 0
       AND tgfoid NOT IN (SELECT oid FROM function)

    UNION ALL
    SELECT r.oid, format('trigger %I', tgname), format('is disabled, so constraint %I is not enforced', conname),
           format('ALTER TABLE %s ENABLE TRIGGER %I', r.oid::regclass, tgname)
      FROM relation r JOIN pg_trigger ON tgrelid = r.oid JOIN pg_constraint c ON c.oid = tgconstraint
     WHERE tgisinternal AND tgenabled IN ('D', 'R') AND conrelid IN (SELECT oid FROM relation)
)
SELECT quote_ident(relname) AS relation,
       concat(coalesce(object || ' on', lower(kind)), ' ', oid::regclass) AS object, problem, statement
  FROM hazard JOIN relation ON oid = hazard.relation
 UNION ALL
-- A function has no relation, so one with the wrong owner is listed under the main table.
SELECT 'outbox_event', 'function ' || oid::regprocedure,
       format('runs as %s, who does not own the tables', proowner::regrole),
       format('ALTER FUNCTION %s OWNER TO %s', oid::regprocedure, definer)
  FROM function, owner
 WHERE prosecdef AND NOT pg_has_role(proowner, definer, 'USAGE') AND NOT pg_has_role(proowner, of_events, 'USAGE')
 ORDER BY 1, 2, 3
