-- Finds positions by time, and the batches that carried an event. The batch history is the proof of an event's
-- delivery.
--
-- Entry points, and their callers:
-- - `position_at`, `batches_between` and `batches_around`: reconciliation, republishing, erasure and an event's
--   history.
-- - `batch_page_end`, `batch_scan_end` and `delivered_positions`: a verification.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A batch (a "window") is the events of one send in one lane. `outbox_window` has a batch record for each `phase`:
--   one from when it was OPENED, and one from when it was SETTLED with the broker's answer. A record has a range,
--   `first_position` to `last_position`, and lists its events in `positions`, at one or more bytes each. The range can
--   also include events of other batches.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
SET LOCAL search_path = countersign, pg_temp;

-- Returns a position that separates the events appended before `moment` from the later ones, which are at or above
-- it. It is a binary search, which needs no index by time. Positions are only roughly in the order of time, so the
-- result is approximate: an event that was appended close to `moment` can be on the wrong side. Callers handle that:
-- - A republish widens its range by 10 seconds and a verification by a minute, and both then test `created_at`.
-- - Retention uses it only to bound its scan, and tests each event's own time before deleting it.
-- - `observe_log` only samples batches from there, and tests each one's own time.
-- - `open_discrepancies` can pass over an event that is about to reach its requeue horizon, and to need an approval.
CREATE OR REPLACE FUNCTION position_at(moment timestamptz) RETURNS bigint
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    low    bigint := 0;
    high   bigint := (SELECT last_value + 1 FROM outbox_position);
    middle bigint;
BEGIN
    WHILE low < high LOOP
        middle := (low + high) / 2;
        -- `middle` may be in a gap, so test the next event. If there is none, the search continues below.
        IF (SELECT created_at < moment FROM outbox_event WHERE position >= middle ORDER BY position LIMIT 1) THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- Returns a lane's batch records whose range overlaps the positions `low` to `high`. It has no SET clause, so that the
-- planner can inline it.
CREATE OR REPLACE FUNCTION batches_between(of_lane integer, low bigint, high bigint) RETURNS SETOF outbox_window
    LANGUAGE sql STABLE
AS $$
    SELECT * FROM (
        -- The batches that end in the range or soon after. That includes every match that spans at most 128 positions.
        SELECT * FROM countersign.outbox_window w WHERE w.lane = of_lane AND w.last_position BETWEEN low AND high + 128
         UNION ALL
        -- A match that ends later is wider, and contains `high`. Only such batches are in the range index
        -- `outbox_window_wide`, whose predicate has the same 128. The lane is tested outside, so that
        -- this index is used.
        SELECT * FROM (SELECT * FROM countersign.outbox_window w
                        WHERE w.last_position - w.first_position > 128
                          AND int8range(w.first_position, w.last_position, '[]') @> high
                       OFFSET 0) AS wide
         WHERE wide.lane = of_lane AND wide.last_position > high + 128
        OFFSET 0) AS batch
     WHERE batch.first_position <= high
$$;

-- Returns the ids of a lane's batches that have a record of this phase whose range includes one of the positions. The
-- caller must still check the batch's list of events.
CREATE OR REPLACE FUNCTION batches_around(of_lane integer, of_phase text, wanted bigint[]) RETURNS SETOF bytea
    LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT b.window_id
      -- Positions in the same block of 512 share one lookup.
      FROM (SELECT min(place) AS low, max(place) AS high, array_agg(place ORDER BY place) AS sorted
              FROM unnest(wanted) AS place GROUP BY place / 512) AS near,
           countersign.batches_between(of_lane, near.low, near.high) AS b
     WHERE b.phase = of_phase
       -- `width_bucket` counts the wanted positions at or below a value, by binary search. The range includes one if
       -- more lie at or below its end than below its start.
       AND width_bucket(b.last_position, near.sorted) > width_bucket(b.first_position - 1, near.sorted)
$$;

-- Returns the time of the last batch record in a page that starts after `after` and ends by `until`; null if there is
-- none. A page ends after 5,000 records, or with the record that brings their `positions` lists to 20,000 bytes. Events
-- are not counted: each takes at least one byte, so the byte limit bounds their number too. The caller reads every
-- record up to the returned time, so records that share the last `written_at` can take a page over both limits.
CREATE OR REPLACE FUNCTION batch_page_end(after timestamptz, until timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(written_at) FROM (
        SELECT written_at,
               sum(octet_length(positions)) OVER (ORDER BY written_at ROWS UNBOUNDED PRECEDING)
               - octet_length(positions) AS bytes_before
          FROM outbox_window WHERE written_at > after AND written_at <= until ORDER BY written_at LIMIT 5000) AS page
     WHERE bytes_before < 20000
$$;

-- Returns where a scan by time must end to include every batch from before `moment`. That is `moment`, unless the clock
-- was set back and has left batch records in the future. The newest record is compared with the clock, not with
-- `moment`: records after `moment` are normal, but one ahead of the clock shows the step back. Batches from before
-- `moment` can then have later times, so the scan must reach the newest record.
CREATE OR REPLACE FUNCTION batch_scan_end(moment timestamptz) RETURNS timestamptz
    LANGUAGE sql STRICT SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN newest > clock_timestamp() THEN greatest(newest, moment) ELSE moment END
      FROM (SELECT max(written_at) FROM outbox_window) AS w (newest)
$$;

-- Returns the positions after `after` and up to `last` whose events are recorded as delivered.
CREATE OR REPLACE FUNCTION delivered_positions(after bigint, last bigint) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT position FROM outbox_status WHERE position > after AND position <= last AND state = 'DELIVERY_RECORDED' $$;
