-- Returns the transactions that the running migration step waits for. Autovacuum, which has no user, is left out,
-- because it yields by itself.
WITH lock AS MATERIALIZED (
    TABLE pg_locks
), awaited AS MATERIALIZED (
    -- The lock that the migration requests. Its session holds the advisory lock of begin.sql, whose 64-bit key,
    -- "cntrsign" in ASCII, `pg_locks` shows in two halves.
    SELECT request.*, pg_blocking_pids(request.pid) AS blockers FROM lock request
     WHERE NOT request.granted AND request.pid = (
            SELECT pid FROM lock WHERE locktype = 'advisory' AND granted
               AND (classid, objid, objsubid) = (x'636e7472'::integer, x'7369676e'::integer, 1)
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
)
SELECT DISTINCT l.virtualtransaction AS transaction,
       CASE WHEN l.pid IS NULL THEN format('prepared transaction %s', l.virtualtransaction)
            ELSE format('pid %s (user %s, application %L, transaction %s)', l.pid, a.usename, a.application_name,
                        l.virtualtransaction)
       END AS description
  FROM awaited request
  JOIN lock l ON coalesce(l.pid, 0) = ANY (request.blockers)
  LEFT JOIN pg_stat_activity a ON a.pid = l.pid
 -- A prepared transaction has no pid, and is 0 among the blockers. It is recognized by the object that it has locked.
 WHERE a.usename IS NOT NULL
    OR l.pid IS NULL AND ((l.database, l.relation) = (request.database, request.relation)
                          OR l.transactionid = request.transactionid)
