-- Renews a relay worker's lease on the outbox's only lane (queue), or takes the lane if it is free. Returns the lane if
-- the worker may fetch from it.
--
-- $1, $2: the worker's token and name
-- $3: the length of the lease, in microseconds
-- $4: whether the worker is shutting down, in which case it neither takes the lane nor fetches
--
-- A lease lasts at most ten minutes (600,000,000 microseconds), so one that ends later predates a clock that was set
-- back, and counts as expired.
UPDATE outbox_lane
   SET owned_since = CASE WHEN owner IS $1 THEN owned_since ELSE clock.now END,
       -- A change of owner invalidates earlier fetches.
       revision = revision + (owner IS NOT $1),
       owner = $1, worker = $2, lease_until = clock.now + $3
  FROM outbox_clock AS clock
 WHERE owner IS $1 OR (NOT $4 AND lease_until NOT BETWEEN clock.now + 1 AND clock.now + 600000000);
SELECT lane FROM outbox_open_lane WHERE owner IS $1 AND NOT $4 AND lease_until > (SELECT now FROM outbox_clock);
