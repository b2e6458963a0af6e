-- Finds the offsets of a log that correspond to a time, even if the clock has stepped back.
--
-- Entry points, and their callers:
-- - `log_offset_at` and `log_offset_until`: a subscription that starts at a time, and a replay.
-- - `record_log_step`: `log_batch`.
--
-- An entry keeps the time that the clock showed, so a wrong time affects no later entry. Each step back begins a run
-- (`outbox_log_step`), and within a run the times increase with the offsets. It is unknown which side of a step had the
-- right time. A range therefore leaves out only the entries that are outside it by either clock.
SET LOCAL search_path = countersign, pg_temp;

-- Records that a run begins at this offset, and forgets the runs that retention has deleted.
CREATE OR REPLACE FUNCTION record_log_step(name text, first_offset bigint) RETURNS void
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM outbox_log_step
     WHERE destination = name AND record_offset <= (SELECT min(record_offset) FROM outbox_log WHERE destination = name);
    INSERT INTO outbox_log_step (destination, record_offset) VALUES (name, first_offset) ON CONFLICT DO NOTHING;
$$;

-- Return the times of the first and the last entry from the offset `low` up to, but not including, `high`.
CREATE OR REPLACE FUNCTION first_log_time(name text, low bigint, high bigint) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT logged_at FROM outbox_log WHERE destination = name AND record_offset >= low AND record_offset < high
     ORDER BY record_offset LIMIT 1
$$;
CREATE OR REPLACE FUNCTION last_log_time(name text, low bigint, high bigint) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT logged_at FROM outbox_log WHERE destination = name AND record_offset >= low AND record_offset < high
     ORDER BY record_offset DESC LIMIT 1
$$;

-- Returns the offset from which a run's entries are at or after `moment`, by binary search.
CREATE OR REPLACE FUNCTION split_log_run(name text, low bigint, high bigint, moment timestamptz) RETURNS bigint
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    middle bigint;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        IF first_log_time(name, middle, high) < moment THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- Returns the offset at which `moment` splits each run. `is_after_earlier` says that the entry before the split is not
-- behind any earlier entry, and `is_before_later` that the entry after it is not ahead of any later one.
CREATE OR REPLACE FUNCTION split_log_runs(name text, moment timestamptz)
    RETURNS TABLE (split bigint, is_after_earlier boolean, is_before_later boolean)
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH run AS MATERIALIZED (
        SELECT low, lead(low, 1, log_end(name)) OVER (ORDER BY low) AS high
          FROM (SELECT record_offset FROM outbox_log_step WHERE destination = name UNION SELECT 0) AS step (low)
    )
    SELECT split,
           last_log_time(name, low, split) >= coalesce(max(last_log_time(name, low, high)) OVER earlier, '-infinity'),
           first_log_time(name, split, high) <= coalesce(min(first_log_time(name, low, high)) OVER later, 'infinity')
      FROM run, split_log_run(name, low, high, moment) AS split
    WINDOW earlier AS (ORDER BY low ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING),
           later AS (ORDER BY low ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING)
$$;

-- Returns the offset of the first retained event that may have been logged at or after `moment`, or else the log's end.
CREATE OR REPLACE FUNCTION log_offset_at(name text, moment timestamptz) RETURNS bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    SELECT coalesce((SELECT record_offset FROM outbox_log
                      WHERE destination = name AND position IS NOT NULL
                        AND record_offset >= (SELECT coalesce(max(split), 0) FROM split_log_runs(name, moment)
                                               WHERE is_after_earlier)
                      ORDER BY record_offset LIMIT 1), log_end(name))
$$;

-- Returns the offset after the last event that may have been logged before `moment`.
CREATE OR REPLACE FUNCTION log_offset_until(name text, moment timestamptz) RETURNS bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$ SELECT coalesce(min(split), log_end(name)) FROM split_log_runs(name, moment) WHERE is_before_later $$;
