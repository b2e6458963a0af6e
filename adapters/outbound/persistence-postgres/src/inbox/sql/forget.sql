-- Old rows go, and it is noted until when: whoever sees an event as new because of this sees the note too. The clocks of
-- those who write records differ from this one, by less than an hour.
-- The time is asked for once, so that it bounds what is read of the index.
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
