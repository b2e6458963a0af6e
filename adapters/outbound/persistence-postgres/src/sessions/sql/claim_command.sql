-- Leases the $4 longest-waiting commands that are first in their sessions and have a handler. An owner that is still
-- set has let its lease expire, so its attempt failed and may have had an effect.
WITH next AS MATERIALIZED (
    SELECT p.session, p.sequence, s.actor, s.profile, s.state, u.name, u.data
      FROM countersign.command_pending p
     CROSS JOIN LATERAL (SELECT actor, profile, state FROM countersign.command_session
                          WHERE session = p.session LIMIT 1) s
     CROSS JOIN LATERAL (SELECT name, data FROM countersign.command_update
                          WHERE session = p.session AND sequence = p.sequence LIMIT 1) u
     WHERE p.due_at <= now() AND (p.owner IS NULL OR p.owned_until <= clock_timestamp())
       AND p.sequence = (SELECT min(sequence) FROM countersign.command_pending WHERE session = p.session)
       AND concat_ws(' ', s.actor, u.name, s.profile) = ANY ($1)
     ORDER BY p.due_at LIMIT $4 FOR UPDATE OF p SKIP LOCKED
)
UPDATE countersign.command_pending p
   SET owner = $2, owned_until = clock_timestamp() + $3 * interval '1 second', attempts = attempts + 1,
       failures = failures + (owner IS NOT NULL)::integer, in_doubt = in_doubt OR owner IS NOT NULL
  FROM next WHERE p.session = next.session AND p.sequence = next.sequence
RETURNING p.session, p.command_id, p.submitter, p.attempts, p.failures, p.in_doubt, p.cancel_requested,
          next.actor, next.profile, next.state, next.name, next.data
