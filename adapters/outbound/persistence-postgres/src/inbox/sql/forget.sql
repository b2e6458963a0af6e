-- Deletes up to $3 inbox rows of consumer $1 that are older than $2 seconds, and records the
-- cutoff. Both commit together, so a transaction that takes an old event for new also sees the
-- cutoff. The added hour allows for the producers' clocks.
--
-- The subquery reads the clock once, so that the time bounds the index scan.
WITH gone AS (
    DELETE FROM countersign.inbox_consumption
     WHERE ctid = ANY (ARRAY(SELECT ctid FROM countersign.inbox_consumption
                              WHERE consumer_id = $1
                                 AND applied_at < (SELECT clock_timestamp() - $2 * interval '1 second')
                              ORDER BY applied_at LIMIT $3))
    RETURNING effect_generation, applied_at
), noted AS (
    INSERT INTO countersign.inbox_forgotten AS f
    SELECT $1, effect_generation, max(applied_at) + interval '1 hour' FROM gone GROUP BY effect_generation
        ON CONFLICT (consumer_id, effect_generation) DO UPDATE SET before = greatest(f.before, excluded.before)
)
SELECT count(*) AS forgotten FROM gone
