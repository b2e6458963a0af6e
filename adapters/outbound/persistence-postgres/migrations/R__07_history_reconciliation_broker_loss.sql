-- Notices from offsets alone that a broker may have lost records of a destination's topic. The reconciliation job then
-- verifies the topic, which means reading it and comparing it with the outbox (see the `reports` file beside this one).
--
-- - `follow_offsets` notices a loss at the end of a partition, as after an unclean leader election. The job calls it.
-- - `observe_log` notices one at the start, before retention was due. The relay calls it before each step of the job.
--
-- Both compare the broker's offsets with `outbox_acknowledged_batch`, which has a row for each send to a lane (one
-- partition). The row has the events' offsets, -1 if unknown, and their positions, which are their numbers in the
-- outbox. An array of a topic's start or end offsets has partition N at index N + 1.
--
-- Offsets are comparable only within an incarnation (`outbox_topic`), which is one lifetime of a topic. Ticks, the
-- values of a logical clock, tell which incarnation a batch belongs to.
--
-- Both keep their state in the destination's `account`: its row of `outbox_account` with an empty `consumer_id`.
-- `OFFSET 0` keeps a subquery from being flattened, so that it runs as one index lookup for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Follows each lane's acknowledged offsets up to `account.checked_below`, the position that the job has reached. The
-- broker has lost the end of a log if an acknowledgement reuses an offset, or if a partition's end in `end_offsets`
-- (which may be empty) is not above an offset that was acknowledged earlier. `lost_since` is then the time from which
-- events may be lost, and otherwise null. A deduplicated retry can look the same, so this is only a reason to verify.
--
-- `lane_ends` keeps the progress of each lane: the `position` up to which its batches were followed, and the `tick` and
-- `highest` offset of the latest one. For example, if `highest` is 41, a new batch at offset 40 or an end offset of 41
-- shows that the record at offset 41 is gone.
CREATE OR REPLACE FUNCTION follow_offsets(INOUT account outbox_account, end_offsets bigint[],
                                          OUT lost_since timestamptz)
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- When the current incarnation was first seen. Batches with an earlier tick are not compared.
    incarnation_tick bigint := (SELECT t.first_seen_tick FROM outbox_topic t WHERE t.destination = account.destination
                                 ORDER BY t.incarnation DESC LIMIT 1);
    -- The concatenation decompresses the value once, instead of for each lane.
    saved_ends       jsonb := account.lane_ends || '{}';
    -- The lanes that this call visits, and their new members of `lane_ends`.
    visited_lanes    text[];
    new_ends         jsonb[];

    saved            record;  -- A lane's progress before this call.
    updated          record;  -- Its progress after its new batches. `highest_ever` is the highest offset of any.
    lost_from        bigint;  -- The lowest offset that may be lost.
BEGIN
    -- Visit the lanes that are new, whose log has shrunk, or that have new batches.
    FOR saved IN
        SELECT l.lane, l.partition, coalesce(e.position, account.checked_below - 1) AS position, e.tick, e.highest
          FROM outbox_lane l,
               jsonb_to_record(saved_ends -> l.lane::text) AS e (position bigint, tick bigint, highest bigint)
         WHERE l.destination = account.destination
           AND (e.position IS NULL OR end_offsets[l.partition + 1] <= e.highest OR EXISTS (
                SELECT FROM outbox_acknowledged_batch b
                 WHERE b.lane = l.lane AND b.last_position > e.position
                   AND b.last_position < account.checked_below OFFSET 0))
    LOOP
        -- 1. Follow the new batches, and find the first offset that one of them has reused.
        WITH batch AS MATERIALIZED (
            -- The lane's new batches, with the range of their known offsets.
            SELECT b.last_position, b.acknowledged_tick AS tick, o.lowest, o.highest
              FROM outbox_acknowledged_batch b,
                   LATERAL (SELECT min(record_offset) AS lowest, max(record_offset) AS highest
                              FROM unnest(b.offsets) AS record_offset WHERE record_offset >= 0) AS o
             WHERE b.lane = saved.lane AND b.last_position > saved.position AND b.last_position < account.checked_below
        ), ordered AS (
            -- Those of this incarnation, and the last known one, each with the highest offset of its predecessor.
            SELECT b.*, lag(b.highest) OVER (ORDER BY b.tick) AS previous_highest
              FROM (SELECT tick, lowest, highest FROM batch
                     UNION ALL
                    SELECT saved.tick, saved.highest, saved.highest) AS b
             WHERE b.highest IS NOT NULL AND b.tick > incarnation_tick
        )
        SELECT coalesce((SELECT max(last_position) FROM batch), saved.position) AS position, max(tick) AS tick,
               (array_agg(highest ORDER BY tick DESC))[1] AS highest, max(highest) AS highest_ever,
               min(lowest) FILTER (WHERE lowest <= previous_highest) AS first_reused
          INTO updated FROM ordered;

        lost_from := updated.first_reused;

        -- 2. Check the partition's end. Only a batch from an earlier call is certain to be older than the end offsets.
        IF saved.tick > incarnation_tick AND end_offsets[saved.partition + 1] <= saved.highest THEN
            lost_from := least(lost_from, end_offsets[saved.partition + 1]);
            -- Forget the lost offsets, so that the next call does not report the same loss again.
            updated.highest := NULL;
        END IF;

        -- 3. Date the loss. It began after the last batch that lies wholly below `lost_from`. Finding that one reads
        -- the lost ones, so it is not tried after a loss of over 100,000 offsets. Without such a batch, the loss dates
        -- from `expired_before`, the cutoff of the outbox's own retention.
        IF lost_from IS NOT NULL THEN
            lost_since := least(lost_since, coalesce(
                (SELECT e.created_at FROM outbox_event e
                  WHERE updated.highest_ever - lost_from <= 100000
                    AND e.position = (SELECT b.last_position FROM outbox_acknowledged_batch b
                                       WHERE b.lane = saved.lane AND b.last_position <= updated.position
                                         AND (b.acknowledged_tick < incarnation_tick OR lost_from > ALL (b.offsets))
                                       ORDER BY b.last_position DESC LIMIT 1)),
                (SELECT r.expired_before FROM outbox_reconciliation r)));
        END IF;

        visited_lanes := array_append(visited_lanes, saved.lane::text);
        new_ends := array_append(
            new_ends,
            jsonb_build_object('position', updated.position, 'tick', updated.tick, 'highest', updated.highest));
    END LOOP;

    account.lane_ends := saved_ends || coalesce(
        (SELECT jsonb_object_agg(lane, new_end) FROM unnest(visited_lanes, new_ends) AS visited (lane, new_end)), '{}');
END $$;

-- Notices that the broker has lost the start of a log, from what a relay read of the destination's topic `age` ago. If
-- a partition starts after an event that is younger than the topic's `retention`, it sets `lost_start`, which makes
-- `watch_topic` verify the topic. A shorter retention that the topic once had, or a size limit, may have deleted such
-- an event rightly. `explained_until` returns the send time up to which that is so, and those events are left out.
--
-- - `shared`: other outboxes publish to this topic under the same destination name. It plays no part here, and is only
--   stored, so that the job does not report their records as events that this outbox lacks.
-- - `topic_name`, `cluster` and `id`: the topic that the relay read.
-- - `starts`: each partition's start offset, or 0 where compaction may explain it.
--
-- Returns whether the end offsets that the relay read with them are current enough to pass to `reconcile`.
CREATE OR REPLACE FUNCTION observe_log(
    name text, shared boolean, topic_name text, cluster text, id text, starts bigint[], retention interval, age interval
) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    expiry      timestamptz := coalesce(clock_timestamp() - retention, '-infinity');
    young       timestamptz;  -- Records that were sent after this time must still exist.
    account     outbox_account;
    latest      outbox_topic; -- The current incarnation.
    moved_lanes integer[];    -- Lanes whose start offset has moved.
    first_young bigint;
BEGIN
    -- This lock serializes all changes to the destination's accounts.
    IF NOT pg_try_advisory_xact_lock('outbox_account'::regclass::oid::integer, hashtext(name)) OR is_retired(name) THEN
        RETURN false;
    END IF;

    -- Record `shared`, in a new account if necessary.
    INSERT INTO outbox_account (destination, consumer_id, checked_below)
    SELECT name, '', 0 FROM outbox_destination d WHERE shared AND d.destination = name ON CONFLICT DO NOTHING;
    UPDATE outbox_account a SET shared_topic = shared
     WHERE (a.destination, a.consumer_id) = (name, '') AND a.shared_topic <> shared;

    -- Stop unless the offsets are those of the incarnation that the account follows.
    SELECT * INTO account FROM outbox_account a WHERE (a.destination, a.consumer_id) = (name, '');
    SELECT * INTO latest FROM outbox_topic t WHERE t.destination = name ORDER BY t.incarnation DESC LIMIT 1;
    IF (starts <> '{}' AND account.incarnation = latest.incarnation
        AND is_incarnation(latest, topic_name, cluster, id)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    -- Group the lanes by `young`. Leave out those that start at 0, or where a loss was last noticed (`log_starts`).
    FOR young, moved_lanes IN
        -- The minute allows for the difference between the database's clock and the brokers'.
        SELECT greatest(expiry, explained_until(latest, l.partition, starts[l.partition + 1])) + interval '1 minute',
               array_agg(l.lane)
          FROM outbox_lane l
         WHERE l.destination = name
           AND starts[l.partition + 1] NOT IN (0, coalesce(account.log_starts[l.partition + 1], 0))
         GROUP BY 1
    LOOP
        -- The first event that is young, still exists, is subject to reconciliation and belongs to this incarnation.
        first_young := greatest(position_at(young), (SELECT min(position) FROM outbox_event),
                                (SELECT start_position FROM outbox_reconciliation),
                                CASE WHEN latest.incarnation > 1 THEN latest.after_position + 1 END);

        -- A lost prefix includes the oldest young batch, so only the oldest few are tested: two of each lane by
        -- position, because the first may have been sent just before `young`, and a sample of 100 by time.
        WITH first_by_position AS (
            SELECT batch.batch_id FROM unnest(moved_lanes) AS moved_lane CROSS JOIN LATERAL (
                SELECT batch_id FROM outbox_acknowledged_batch
                 WHERE lane = moved_lane AND last_position >= first_young ORDER BY last_position LIMIT 2) AS batch
        ), first_by_time AS (
            -- These cover the events that were sent late or again.
            SELECT batch_id, lane FROM outbox_acknowledged_batch
             WHERE acknowledged_at > greatest(young, latest.first_seen_at) ORDER BY acknowledged_at LIMIT 100
        ), candidate AS (
            SELECT batch_id FROM first_by_position
             UNION
            SELECT batch_id FROM first_by_time WHERE lane = ANY (moved_lanes)
        ), lost_batch AS (
            -- The young batches of this incarnation that begin below their partition's start.
            SELECT FROM candidate
             CROSS JOIN LATERAL (SELECT lane, sent_tick, sent_at, offsets[1] AS first_offset
                                   FROM outbox_acknowledged_batch WHERE batch_id = candidate.batch_id OFFSET 0) AS batch
              JOIN outbox_lane USING (lane)
             WHERE (latest.incarnation = 1 OR batch.sent_tick > latest.first_seen_tick) AND batch.sent_at > young
               AND batch.first_offset BETWEEN 0 AND starts[outbox_lane.partition + 1] - 1
        )
        UPDATE outbox_account SET lost_start = true, log_starts = starts
         WHERE (destination, consumer_id) = (name, '') AND EXISTS (TABLE lost_batch);
    END LOOP;

    -- `reconcile` sets `followed_at` when it has called `follow_offsets`. If another process did that after the offsets
    -- were read, they may predate the followed batches, and would look like a loss. A time in the future is from before
    -- the clock was set back.
    RETURN account.followed_at NOT BETWEEN now() - age AND clock_timestamp();
END $$;
