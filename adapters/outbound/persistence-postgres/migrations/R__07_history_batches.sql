-- Finds positions by time, and the batches that carried an event. The batch history is the proof of an event's
-- delivery.
--
-- Entry points, and their callers:
-- - `position_at`, `batches_between` and `batches_around`: reconciliation, republishing, erasure and an event's
--   history.
-- - `batch_page_end`, `batch_scan_end` and `delivered_positions`: a verification.
--
-- Terms:
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A lane is the queue of one topic partition. One relay worker owns it at a time.
-- - A batch (a "window") is the events of one send. `outbox_window` has a row from when it was OPENED, and one from
--   when it was SETTLED with the broker's answer.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- The first position appended at or after `moment`, by binary search: positions increase with time.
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
        IF (SELECT created_at < moment FROM outbox_event WHERE position >= middle ORDER BY position LIMIT 1) THEN
            low := middle + 1;
        ELSE
            high := middle;
        END IF;
    END LOOP;
    RETURN low;
END $$;

-- A lane's batch records whose range of positions overlaps `low` to `high`. It has no settings, so that it is inlined.
-- A batch that spans at most 128 positions is found by its last position. Wider ones have the range
-- index `outbox_window_wide`. `OFFSET 0` keeps the planner from merging the subqueries.
CREATE OR REPLACE FUNCTION batches_between(of_lane integer, low bigint, high bigint) RETURNS SETOF outbox_window
    LANGUAGE sql STABLE
AS $$
    SELECT * FROM (
        SELECT * FROM countersign.outbox_window w WHERE w.lane = of_lane AND w.last_position BETWEEN low AND high + 128
         UNION ALL
        SELECT * FROM (SELECT * FROM countersign.outbox_window w
                        WHERE w.last_position - w.first_position > 128
                          AND int8range(w.first_position, w.last_position, '[]') @> high
                       OFFSET 0) AS wide
         WHERE wide.lane = of_lane AND wide.last_position > high + 128
        OFFSET 0) AS batch
     WHERE batch.first_position <= high
$$;

-- The ids of a lane's batches with a record of this phase whose range includes one of the positions. Neighbouring
-- positions share a lookup, and `width_bucket` is a binary search. A batch includes a wanted position if more of them
-- lie at or below its end than below its start.
CREATE OR REPLACE FUNCTION batches_around(of_lane integer, of_phase text, wanted bigint[]) RETURNS SETOF bytea
    LANGUAGE sql STABLE
AS $$
    SELECT DISTINCT b.window_id
      FROM (SELECT min(one) AS low, max(one) AS high, array_agg(one ORDER BY one) AS sorted FROM unnest(wanted) AS one
             GROUP BY one / 512) AS near,
           countersign.batches_between(of_lane, near.low, near.high) AS b
     WHERE b.phase = of_phase
       AND width_bucket(b.last_position, near.sorted) > width_bucket(b.first_position - 1, near.sorted)
$$;

-- The time of the last batch record in a page that starts after `after` and ends by `until`; null if there is none. A
-- page has at most 5,000 records, which list at most about 20,000 events.
CREATE OR REPLACE FUNCTION batch_page_end(after timestamptz, until timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(written_at) FROM (
        SELECT written_at, sum(octet_length(positions))
                   OVER (ORDER BY written_at ROWS UNBOUNDED PRECEDING) - octet_length(positions) AS before
          FROM outbox_window WHERE written_at > after AND written_at <= until ORDER BY written_at LIMIT 5000) AS page
     WHERE before < 20000
$$;

-- Where a scan by time must end to include every batch from before `moment`. That is later if the clock was set back.
CREATE OR REPLACE FUNCTION batch_scan_end(moment timestamptz) RETURNS timestamptz
    LANGUAGE sql STRICT SET search_path FROM CURRENT
AS $$
    SELECT CASE WHEN newest > clock_timestamp() THEN greatest(newest, moment) ELSE moment END
      FROM (SELECT max(written_at) FROM outbox_window) AS w (newest)
$$;

-- The positions after `after` and up to `last` whose events are recorded as delivered.
CREATE OR REPLACE FUNCTION delivered_positions(after bigint, last bigint) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT position FROM outbox_status WHERE position > after AND position <= last AND state = 'DELIVERY_RECORDED' $$;
