-- Leases the first unleased command of session $1 to worker $2 for $3 seconds. `again` is true if
-- an earlier lease has expired.
WITH next AS MATERIALIZED (
    SELECT sequence, owner IS NOT NULL AS again FROM countersign.command_pending
     WHERE session = $1 AND (owner IS NULL OR owned_until <= clock_timestamp())
     ORDER BY sequence LIMIT 1 FOR UPDATE SKIP LOCKED
), taken AS (
    UPDATE countersign.command_pending p
       SET owner = $2, owned_until = clock_timestamp() + $3 * interval '1 second'
      FROM next WHERE p.session = $1 AND p.sequence = next.sequence
)
SELECT next.again, next.sequence, u.command_id, u.name, u.data
  FROM next JOIN countersign.command_update u ON u.session = $1 AND u.sequence = next.sequence
