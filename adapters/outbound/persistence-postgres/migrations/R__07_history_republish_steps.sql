-- Runs a republish, which sends delivered events again: each ordering key from a given event through its latest, so
-- that an old event never becomes its key's last record. `resend` queues the events. They are identified by their
-- position, or number in the outbox.
--
-- Start at `republish_batch`, which takes one step: it first collects the events, and then processes them key by key.
-- A repair of missing events and a CDC backfill, which resend single events, start one with `republish_successors`.
--
-- A key has a text (`partition_key_text`) and, within a republish, a key number: the position of the key's event from
-- which the republish begins. Keys are processed in the order of their numbers.
--
-- A republish is a bulk operator action, and `bulk` is its id in four tables:
-- - `outbox_bulk` has its `state`, such as PREVIEWED, RUNNING, PAUSED, CANCELLED or DONE, and counts the events that it
--   expects (`matched`) and has queued (`applied`). Despite its name, `done_to` is the highest key number that has been
--   started. Such a key may be unfinished.
-- - `outbox_republish` has the progress of collecting the events. Its `first_position` is where that scan begins.
-- - `outbox_republish_key` has the unfinished keys, which have events to send from `next_position` on. A row is deleted
--   when its key is finished.
-- - `outbox_republish_item` has the collected events. A row is deleted when its event is processed.
-- In the last two tables, the column `first_position` is the key number.
--
-- The relay sends each lane, the queue of one topic partition, in batches. `outbox_window` has a row from when a batch
-- was OPENED, and one from when it was SETTLED with the broker's answer. In between, its events are in flight.
--
-- `OFFSET 0` keeps a subquery from being flattened, so that it runs as one index lookup for each outer row.
SET LOCAL search_path = countersign, pg_temp;

-- Stores as items those of the events that an unfinished key of the republish has yet to send. The key is looked up
-- without `bulk_id`, in the order of the primary key, so that the planner cannot choose the index by `bulk_id`.
CREATE OR REPLACE FUNCTION add_republish_items(bulk text, positions bigint[]) RETURNS void LANGUAGE sql
    SET search_path FROM CURRENT SET enable_nestloop = on SET enable_seqscan = off
AS $$
    INSERT INTO outbox_republish_item (bulk_id, first_position, position)
    SELECT bulk, k.first_position, e.position
      FROM outbox_event e CROSS JOIN LATERAL (
            SELECT k.* FROM outbox_republish_key k
             WHERE k.partition_key_text = e.partition_key_text ORDER BY k.partition_key_text, k.bulk_id OFFSET 0) AS k
     WHERE e.position = ANY (positions) AND k.bulk_id = bulk AND e.position >= k.next_position
        ON CONFLICT DO NOTHING
$$;

-- Collects a bounded number of a republish's events, and returns whether it now has every one that was delivered or is
-- in flight. If so, all lanes are locked, and that stays true until the transaction ends.
--
-- No index finds events by key. It therefore scans the positions up to `last_position` (with the cursor `scanned_to`),
-- and then the batches that were opened since the preview (with the cursor `batches_to`).
CREATE OR REPLACE FUNCTION collect_republish(bulk text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job       outbox_republish;
    positions bigint[];
    cutoff    timestamptz;  -- The time of the last batch that this call reads; null if it reads them all.
BEGIN
    SELECT * INTO STRICT job FROM outbox_republish r WHERE r.bulk_id = bulk;
    -- After the clock was set back, the times of batches no longer show which are new, so scan by position again.
    IF job.batches_to > clock_timestamp() THEN
        UPDATE outbox_republish r
           SET scanned_to = r.first_position - 1,
               last_position = greatest(r.last_position, (SELECT max(position) FROM outbox_event)),
               batches_to = now()
         WHERE r.bulk_id = bulk RETURNING * INTO job;
    END IF;

    -- First scan the events that existed at the preview, 20,000 in each call.
    IF job.scanned_to < job.last_position THEN
        positions := ARRAY(SELECT e.position FROM outbox_event e
                            WHERE e.position > job.scanned_to AND e.position <= job.last_position
                            ORDER BY e.position LIMIT 20000);
        PERFORM add_republish_items(bulk, positions);
        -- `positions[20000]` is null in a short page, which ends the scan.
        UPDATE outbox_republish r SET scanned_to = coalesce(positions[20000], job.last_position) WHERE r.bulk_id = bulk;
        IF cardinality(positions) = 20000 THEN
            RETURN false;
        END IF;
    END IF;

    -- Then read the batches that were opened since, up to about 10,000 bytes of their lists of positions. The relay
    -- writes a batch under its lane's lock, so none can appear later with an earlier time.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    SELECT written_at INTO cutoff FROM (
        SELECT w.written_at,
               sum(octet_length(w.positions)) OVER (ORDER BY w.written_at ROWS UNBOUNDED PRECEDING) AS bytes
          FROM outbox_window w WHERE w.written_at > job.batches_to AND w.phase = 'OPENED') AS opened
     WHERE bytes > 10000 LIMIT 1;

    PERFORM add_republish_items(bulk, ARRAY(
        SELECT unnest(numbers(w.positions)) FROM outbox_window w
         WHERE w.written_at > job.batches_to AND w.written_at <= coalesce(cutoff, 'infinity') AND w.phase = 'OPENED'));
    UPDATE outbox_republish r SET batches_to = coalesce(cutoff, clock_timestamp()) WHERE r.bulk_id = bulk;
    RETURN cutoff IS NULL;
END $$;

-- Returns those of the events that are in flight: they are queued, and in a batch that the lane's current owner has
-- opened, that has no result, and whose worker still has its lease. Unlike `outbox_status`, it reads each batch once.
CREATE OR REPLACE FUNCTION in_flight(positions bigint[]) RETURNS SETOF bigint LANGUAGE sql SET search_path FROM CURRENT
AS $$
    WITH pending AS MATERIALIZED (
        -- `outbox_waiting` is the queue, and `position >> 16 & 7` is its table partition for a position.
        SELECT w.lane, w.position
          FROM outbox_event_lane e
         CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w
                              WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane
                                AND w.position = e.position OFFSET 0) AS w
         WHERE e.position = ANY (positions)
    ), opened AS MATERIALIZED (
        -- The batches whose range of positions includes one of those events. `numbers` decodes their `positions`.
        SELECT o.window_id, o.lane, o.written_at, o.positions
          FROM (SELECT lane, array_agg(position) AS positions FROM pending GROUP BY lane) AS p
         CROSS JOIN batches_around(p.lane, 'OPENED', p.positions) AS batch_id
         CROSS JOIN LATERAL (SELECT * FROM outbox_window o
                              WHERE (o.window_id, o.phase) = (batch_id, 'OPENED') OFFSET 0) AS o
    )
    SELECT unnest(numbers(o.positions)) FROM opened o
      JOIN outbox_lane l ON l.lane = o.lane AND o.written_at >= l.owned_since
      JOIN outbox_worker worker ON worker.token = l.owner AND worker.lease_until > clock_timestamp()
     WHERE NOT EXISTS (SELECT FROM outbox_window result
                        WHERE result.window_id = o.window_id AND result.phase <> 'OPENED' OFFSET 0)
    INTERSECT
    SELECT position FROM pending
$$;

-- Processes the next `most` items of a republish, key by key, up to the key number `last_key`.
-- - `handed`: the positions that it passed to `resend`.
-- - `queued`: how many of them `resend` queued.
-- - `processed`: the number of items that it removed.
-- - `reached`: the last key number of the page; null if no item was left.
--
-- New events of a partly resent key must wait until the rest has been resent. This function therefore records the key's
-- last resent event as its `barrier` before it calls `resend`. For a key with a barrier, `resend` parks the events,
-- which keeps them outside the queue, and then queues only those before the barrier. New events wait behind the parked
-- one. Once the key's row is deleted, `release_scope` moves its parked events to the queue.
CREATE OR REPLACE FUNCTION republish_keys(
    bulk text, most bigint, last_key bigint, OUT handed bigint[], OUT queued bigint, OUT processed bigint,
    OUT reached bigint
) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    -- Parallel arrays: each item's key number, and the position of the item's event.
    key_numbers          bigint[];
    items                bigint[];
    in_flight_items      bigint[];
    key_texts_to_release text[];
BEGIN
    SELECT array_agg(first_position), array_agg(position), max(first_position) INTO key_numbers, items, reached
      FROM (SELECT * FROM outbox_republish_item i WHERE i.bulk_id = bulk AND i.first_position <= last_key
             ORDER BY i.bulk_id, i.first_position, i.position LIMIT most) AS page;

    -- An event in flight would reach the topic before its predecessors, so its key stops there until it has a result.
    -- That does not apply to a contract (event type) that is not `ordered`.
    in_flight_items := ARRAY(
        SELECT e.position FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
         WHERE e.position = ANY (ARRAY(SELECT in_flight(items))) AND c.ordered);
    SELECT array_agg(key_number), array_agg(position), count(*) INTO key_numbers, items, processed
      FROM (SELECT *, bool_or(position = ANY (in_flight_items)) OVER (PARTITION BY key_number ORDER BY position)
                          AS is_stopped
              FROM unnest(key_numbers, items) AS item (key_number, position)) AS item
     WHERE NOT is_stopped;

    -- Remove the processed items. Each is found by its whole primary key.
    DELETE FROM outbox_republish_item WHERE ctid = ANY (ARRAY(
        SELECT (SELECT ctid FROM outbox_republish_item i
                 WHERE (i.bulk_id, i.first_position, i.position) = (bulk, item.key_number, item.position))
          FROM unnest(key_numbers, items) AS item (key_number, position)));

    -- An event that is queued will be sent anyway.
    handed := ARRAY(SELECT e.position FROM outbox_event_lane e
                     WHERE e.position = ANY (items) AND NOT EXISTS (
                            SELECT FROM outbox_waiting w
                             WHERE w.part = e.position >> 16 & 7 AND w.lane = e.lane
                               AND w.position = e.position OFFSET 0));

    -- Remove the keys that have no items left, up to the one reached, or up to `last_key` if there were no items. The
    -- limit bounds the step when many keys never had any.
    WITH finished_key AS (
        DELETE FROM outbox_republish_key WHERE ctid = ANY (ARRAY(
            SELECT k.ctid FROM outbox_republish_key k
             WHERE k.bulk_id = bulk AND k.first_position <= coalesce(reached, last_key) AND NOT EXISTS (
                    SELECT FROM outbox_republish_item i
                     WHERE i.bulk_id = bulk AND i.first_position = k.first_position OFFSET 0)
             ORDER BY k.bulk_id, k.first_position LIMIT most + 10000))
        RETURNING partition_key_text, barrier
    )
    SELECT array_agg(partition_key_text) FILTER (WHERE barrier IS NOT NULL) INTO key_texts_to_release FROM finished_key;

    -- Advance the unfinished keys. The last event that will be resent becomes the key's barrier.
    UPDATE outbox_republish_key k
       SET next_position = key_items.positions[cardinality(key_items.positions)] + 1,
           barrier = coalesce(
               (SELECT max(s.position) FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE s.position = ANY (ARRAY(SELECT unnest(key_items.positions) INTERSECT SELECT unnest(handed)))
                   AND c.ordered AND is_resendable(s.state)),
               k.barrier)
      FROM (SELECT key_number, array_agg(position ORDER BY position) AS positions
              FROM unnest(key_numbers, items) AS item (key_number, position) GROUP BY key_number) AS key_items
     WHERE k.bulk_id = bulk AND k.first_position = key_items.key_number;

    -- Resend the events, and release those that waited behind the barriers of the finished keys.
    queued := resend(handed);
    PERFORM release_scope(key_text) FROM unnest(key_texts_to_release) AS key_text;
END $$;

-- Takes one step of a republish, of at most `most` events. The caller has locked its `outbox_bulk` row, saves the
-- progress and writes the audit row.
-- - `queued`: the events that this step queued.
-- - `dropped`: at the end, the previewed events that were not sent.
-- - `work`: the items that it processed, or 1 for a step that only collects or cleans up. It is 0 if it has to wait.
-- - `first_position` and `last_position`: for the audit row, the range of the events that it passed to `resend`, or
--   null. They are unrelated to the tables' columns of those names.
-- - `started_to`: the highest key number that has been started, which the caller saves as `done_to`.
-- - `finished`: whether no key is left.
CREATE OR REPLACE FUNCTION republish_batch(
    bulk text, most bigint, OUT queued bigint, OUT dropped bigint, OUT work bigint, OUT first_position bigint,
    OUT last_position bigint, OUT started_to bigint, OUT finished boolean
) LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_bitmapscan = off
    SET jit = off
AS $$
#variable_conflict use_variable
DECLARE
    no_limit CONSTANT bigint := 9223372036854775807;
    action   outbox_bulk;
    step     record;
    -- The outbox starts a new epoch when its publisher changes, as between the relay and CDC.
    is_same_epoch boolean := EXISTS (SELECT FROM outbox_republish r JOIN outbox_gate USING (epoch)
                                      WHERE r.bulk_id = bulk);
BEGIN
    SELECT * INTO STRICT action FROM outbox_bulk b WHERE b.bulk_id = bulk;
    queued := 0;
    dropped := 0;
    work := 1;
    started_to := action.done_to;

    -- Clean up an ended republish: delete its items and then its keys, 20,000 rows in each step. While it has started
    -- keys, it first finishes those in the other branch, because a partly resent key would end with an old event. It
    -- cannot do so once the epoch has changed. Normally only a CANCELLED republish has rows left here, because the
    -- caller sets DONE when no key is left. One that was marked DONE in another way is treated the same.
    IF action.state IN ('CANCELLED', 'DONE') AND NOT (is_same_epoch AND EXISTS (
        SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk AND k.first_position <= action.done_to
    )) THEN
        DELETE FROM outbox_republish_item
         WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_item i WHERE i.bulk_id = bulk LIMIT 20000));
        IF NOT FOUND THEN
            DELETE FROM outbox_republish_key
             WHERE ctid = ANY (ARRAY(SELECT ctid FROM outbox_republish_key k WHERE k.bulk_id = bulk LIMIT 20000));
        END IF;
    ELSIF collect_republish(bulk) THEN
        -- Only a running republish starts new keys.
        step := republish_keys(bulk, most, CASE WHEN action.state = 'RUNNING' THEN no_limit ELSE action.done_to END);
        queued := step.queued;
        work := step.processed;
        started_to := greatest(step.reached, action.done_to);
        SELECT min(position), max(position) INTO first_position, last_position FROM unnest(step.handed) AS position;
    END IF;

    finished := NOT EXISTS (SELECT FROM outbox_republish_key k WHERE k.bulk_id = bulk);
    IF finished AND action.state <> 'CANCELLED' THEN
        dropped := greatest(action.matched - action.applied - queued, 0);
    END IF;

    -- Events that were delivered after the preview can make it send more than expected.
    UPDATE outbox_bulk b SET matched = b.applied + queued WHERE b.bulk_id = bulk AND b.matched < b.applied + queued;
    -- Delay the next step by half as long as this transaction took, which leaves the lanes to the relay.
    UPDATE outbox_republish r
       SET finished = finished, next_batch_at = clock_timestamp() + (clock_timestamp() - now()) / 2
     WHERE r.bulk_id = bulk;
END $$;

-- Republishes the later events of the keys of events that were just resent, so that those do not stay their keys' last
-- records. A caller can add events in several calls, in ascending order of positions, and sets `last` in the final one.
-- That call starts the republish, or discards it if no later event has been sent.
CREATE OR REPLACE FUNCTION republish_successors(bulk text, positions bigint[], last boolean) RETURNS void
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job        outbox_republish;
    successors bigint[];
BEGIN
    -- Create the republish at the first call. Each key continues after its latest resent event, whose position is its
    -- key number.
    IF positions <> '{}' THEN
        INSERT INTO outbox_bulk (bulk_id, disposition, filter, matched, scopes, waiting, canary, rate, operator)
        -- The counts start at 0. A `canary` and `rate` of 0 mean no pause for review and no rate limit.
        VALUES (bulk, 'REMEDIATE_AND_REQUEUE', '{"republish":{}}', 0, 0, 0, 0, 0, 'local:' || session_user)
            ON CONFLICT DO NOTHING;

        INSERT INTO outbox_republish (bulk_id, epoch, first_position, last_position, scanned_to, batches_to)
        SELECT bulk, g.epoch, low, low, low, now()
          FROM outbox_gate g, (SELECT min(resent) FROM unnest(positions) AS resent) AS first (low)
            ON CONFLICT DO NOTHING;

        INSERT INTO outbox_republish_key (partition_key_text, bulk_id, first_position, next_position)
        SELECT e.partition_key_text, bulk, max(e.position), max(e.position) + 1 FROM outbox_event e
         WHERE e.position = ANY (positions) GROUP BY e.partition_key_text
            ON CONFLICT (partition_key_text, bulk_id) DO UPDATE
           SET first_position = excluded.first_position, next_position = excluded.next_position;
    END IF;

    -- Only the final call goes on, and only if there is a republish that has not been started.
    SELECT r.* INTO job FROM outbox_republish r JOIN outbox_bulk b USING (bulk_id)
     WHERE bulk_id = bulk AND b.state = 'PREVIEWED';
    IF NOT (FOUND AND last) THEN
        RETURN;
    END IF;

    -- Discard the republish if no later event of its keys is delivered or in flight. This check scans the later events,
    -- so it is made only if their number is in proportion to the caller's work, and at most 100,000. Otherwise the
    -- republish itself finds out. The allowance is 2,000 events, plus ten for each key and one for each given event.
    IF NOT EXISTS (SELECT FROM outbox_event e WHERE e.position > job.first_position
                   OFFSET least(100000, 2000 + 10 * (SELECT count(*) FROM outbox_republish_key k
                                                      WHERE k.bulk_id = bulk) + cardinality(positions))) THEN
        successors := ARRAY(
            SELECT e.position FROM outbox_event e
             WHERE e.position > job.first_position
               AND e.position >= (SELECT k.next_position FROM outbox_republish_key k
                                   WHERE k.partition_key_text = e.partition_key_text AND k.bulk_id = bulk));
        IF NOT EXISTS (SELECT unnest(successors) EXCEPT SELECT undelivered_positions()
                        UNION ALL
                       SELECT in_flight(successors)) THEN
            DELETE FROM outbox_republish_key k WHERE k.bulk_id = bulk;
            DELETE FROM outbox_republish r WHERE r.bulk_id = bulk;
            DELETE FROM outbox_bulk b WHERE b.bulk_id = bulk;
            RETURN;
        END IF;
    END IF;

    -- Start it. `collect_republish` finds the events.
    UPDATE outbox_republish r SET last_position = (SELECT max(position) FROM outbox_event), batches_to = now()
     WHERE r.bulk_id = bulk;
    UPDATE outbox_bulk b
       SET state = 'RUNNING', paced_to = now(),
           scopes = (SELECT count(*) FROM outbox_republish_key k WHERE k.bulk_id = bulk)
     WHERE b.bulk_id = bulk;
END $$;
