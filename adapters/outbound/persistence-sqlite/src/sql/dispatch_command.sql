-- Renews worker $2's leases in session $1 for $3 microseconds, and then returns the first unleased
-- command. `again` is true if an earlier lease has expired.
UPDATE command_pending SET owned_until = (SELECT now FROM outbox_clock) + $3
 WHERE session = $1 AND owner = $2 AND owned_until > (SELECT now FROM outbox_clock);
SELECT p.sequence, p.owner IS NOT NULL AS again, u.command_id, u.name, u.data
  FROM command_pending p JOIN command_update u USING (session, sequence)
 WHERE p.session = $1 AND (p.owner IS NULL OR p.owned_until <= (SELECT now FROM outbox_clock))
 ORDER BY p.sequence LIMIT 1
