-- The transactions that the running migration step waits for. That step holds the advisory lock of `begin.sql`. Autovacuum, which
-- has no user, yields by itself. A prepared transaction has no pid, and is recognized by the object that it has locked.
WITH lock AS MATERIALIZED (
    TABLE pg_locks
), awaited AS MATERIALIZED (
    SELECT w.*, pg_blocking_pids(w.pid) AS blockers FROM lock w
     WHERE NOT w.granted AND w.pid = (
            SELECT pid FROM lock WHERE locktype = 'advisory' AND granted AND (classid, objid, objsubid) = (x'636e7472'::integer, x'7369676e'::integer, 1)
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
)
SELECT DISTINCT l.virtualtransaction AS transaction,
       CASE WHEN l.pid IS NULL THEN format('prepared transaction %s', l.virtualtransaction)
            ELSE format('pid %s (user %s, application %L, transaction %s)', l.pid, a.usename, a.application_name, l.virtualtransaction)
       END AS description
  FROM awaited w JOIN lock l ON coalesce(l.pid, 0) = ANY (w.blockers) LEFT JOIN pg_stat_activity a ON a.pid = l.pid
 WHERE a.usename IS NOT NULL OR l.pid IS NULL AND ((l.database, l.relation) = (w.database, w.relation) OR l.transactionid = w.transactionid)
