-- Implements the statements of a relay's cycle: it fetches pending events, records a batch, sends it, and records the
-- result. As functions they keep their plans, although the relay calls them without preparing a statement, in one
-- message with BEGIN or COMMIT. They run with the caller's privileges.
--
-- Entry points, and their callers:
-- - `any_pending`: an idle relay's poll.
-- - `fetch_short_queue`, or `read_lanes` and the view `outbox_relay_event`: the relay's fetch.
-- - `lock_lanes` and `write_batches`: the relay, before and after a send.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `revision_here` is a lane's revision, which it changes in a failover too.
-- - A LATE row of `outbox_window` is an answer of the broker that changes no state.
-- - A digest is the first eight bytes of an event's hash, as a bigint. After a failover or restore, a position may
--   belong to another event, which the digest reveals.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether any event is pending. It forces an index scan, because a partition that is vacuumed but never
-- truncated keeps its empty pages. A wait for a lock ends before the relay's statement timeout, so that it has its own
-- SQLSTATE.
CREATE OR REPLACE FUNCTION any_pending() RETURNS boolean
    LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '8s'
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM countersign.outbox_waiting);
END $$;

-- Returns the first pending events of each lane that has any and may send now (`outbox_open_lane`). The arguments are
-- parallel arrays: a lane, its limit, and the position (`seen`, or 0) and digest of its last fetched event. A lane is
-- omitted if that event was lost in a failover or restore. STABLE gives all its statements one snapshot.
-- `bytes` has the envelopes' sizes, and `since_micros` the times at which events were queued again, or nulls.
-- `last_position` and `last_digest` identify the last event, for the next call.
CREATE OR REPLACE FUNCTION read_lanes(lanes integer[], limits integer[], seen bigint[], digests bigint[])
    RETURNS TABLE (lane integer, revision bigint, positions bigint[], bytes integer[], since_micros bigint[],
                   last_position bigint, last_digest bigint)
    LANGUAGE plpgsql STABLE
AS $$
DECLARE
    -- A queue is short below eight rows per lane, or 1,000 rows if that is more.
    short_queue_rows integer := greatest(8 * cardinality(lanes), 1000);
    pending          countersign.outbox_waiting[];
BEGIN
    -- Reading a short queue whole costs less than a lookup for each lane. The condition selects the index, which skips
    -- empty pages.
    pending := ARRAY(SELECT w FROM countersign.outbox_waiting w WHERE w.lane >= 0 LIMIT short_queue_rows);
    IF cardinality(pending) = short_queue_rows THEN
        -- The queue is long, so read the first rows of each requested lane instead.
        pending := ARRAY(
            SELECT head.w FROM unnest(lanes, limits) AS request (lane, most) CROSS JOIN LATERAL (
                SELECT w FROM countersign.outbox_waiting w WHERE w.lane = request.lane
                 ORDER BY w.position LIMIT request.most) AS head);
    END IF;

    -- `i` is the lane's index in the arguments. It is null for a lane that was not requested, which the join drops.
    RETURN QUERY
    SELECT l.lane, countersign.revision_here(l.revision),
           head.positions[:limits[i]], head.bytes[:limits[i]], head.since[:limits[i]],
           last.position AS last_position,
           ('x' || encode(last.envelope_sha256, 'hex'))::bit(64)::bigint AS last_digest
      FROM (SELECT array_position(lanes, w.lane) AS i, array_agg(w.position ORDER BY w.position) AS positions,
                   array_agg(w.bytes ORDER BY w.position) AS bytes,
                   array_agg((date_part('epoch', w.since) * 1000000)::bigint ORDER BY w.position) AS since
              FROM unnest(pending) AS w GROUP BY w.lane) AS head
     -- OFFSET 0 forces a primary key lookup, even in a plan that was cached while the table was small.
     CROSS JOIN LATERAL (SELECT l.lane, l.revision FROM countersign.outbox_open_lane l
                          WHERE l.lane = lanes[i] OFFSET 0) AS l
     CROSS JOIN LATERAL (
        -- The last event that is returned. `<=` falls back to the previous event, so that a row deleted by hand does
        -- not stall the lane.
        SELECT e.position, e.envelope_sha256 FROM countersign.outbox_event e
         WHERE e.position <= head.positions[least(cardinality(head.positions), limits[i])]
         ORDER BY e.position DESC LIMIT 1) AS last
     -- The worker has fetched nothing yet, or its last fetched event is still there.
     WHERE seen[i] = 0
        OR EXISTS (SELECT FROM countersign.outbox_event e
                    WHERE e.position = seen[i] AND substring(e.envelope_sha256 FOR 8) = int8send(digests[i]) OFFSET 0);
END $$;

-- Every event, as the relay loads it. A function would not be inlined once someone pins its `search_path`, and each
-- fetch would then read the whole outbox. The view uses its reader's privileges, so granting it discloses no payload.
-- - `prevalidated`: the writer has validated the payload, so the relay need not.
-- - `ordering_key`: shared by the events of one entity, which are sent in order.
-- - `blocked`: the event must be parked, because its key is paused or has an earlier parked event. A parked event waits
--   in `outbox_parked`, outside the queue: it has failed, or an earlier event of its key has.
-- - `wire_format`: FORMAT[@HEADERS][#SCHEMA], with the hashes of the declared headers and of the registry schema; null
--   for a plain envelope.
-- - `has_own_key`: the Kafka record's key is not the ordering key.
-- - `event_type` is the name that consumers see, and a `tombstone` is sent with a null value.
CREATE OR REPLACE VIEW outbox_relay_event WITH (security_invoker) AS
    SELECT e.position, e.event_id, e.partition_key_text AS ordering_key, e.envelope_bytes, e.envelope_sha256,
           e.traceparent, e.tracestate, e.vouched AS prevalidated,
           (date_part('epoch', e.created_at) * 1000000)::bigint AS created_micros,
           -- A paused key has a parked row at position 0, which blocks unordered events too. The first EXISTS runs
           -- once, and is usually false. BETWEEN with ORDER BY forces the primary key: a plan that was cached while the
           -- table was empty could otherwise scan the rows of every key.
           (SELECT EXISTS (SELECT FROM countersign.outbox_parked))
           AND EXISTS (
               SELECT FROM (SELECT p.position FROM countersign.outbox_parked p
                             WHERE p.partition_key_text BETWEEN e.partition_key_text AND e.partition_key_text
                               AND p.blocks
                             ORDER BY p.partition_key_text, p.position LIMIT 1) AS first
                WHERE first.position < e.position
                  AND (first.position = 0 OR coalesce(
                       (SELECT c.ordered FROM countersign.outbox_contract c
                         WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), true))
           ) AS blocked,
           -- This EXISTS runs once too, and saves the lookups if no registry schema is stored.
           CASE WHEN e.wire_format IS NOT NULL THEN concat(
                e.wire_format,
                (SELECT '#' || p.digest FROM countersign.outbox_schema_pin p
                  WHERE (SELECT EXISTS (TABLE countersign.outbox_schema_pin))
                    AND (p.contract_id, p.payload_version, p.format)
                        = (e.contract_id, e.payload_version, split_part(e.wire_format, '@', 1))))
           END AS wire_format,
           e.key_hash IS NOT NULL AS has_own_key,
           CASE WHEN e.wire_format IS NOT NULL THEN
                (SELECT c.event_type FROM countersign.outbox_contract c
                  WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version)
           END AS event_type,
           e.wire_format IS NOT NULL AND coalesce(
                (SELECT c.tombstone FROM countersign.outbox_contract c
                  WHERE c.contract_id = e.contract_id AND c.payload_version = e.payload_version), false) AS tombstone
      FROM countersign.outbox_event e;

-- Finds and loads pending events in one call. It returns a row for each event that `read_lanes` finds, except those in
-- flight, which are given as pairs of a lane and a position. If they exceed `max_events` or `max_bytes`, no event is
-- loaded: `is_loaded` is false and the view's columns are null. `now_micros` is the database's clock.
CREATE OR REPLACE FUNCTION fetch_short_queue(lanes integer[], limits integer[], seen bigint[], digests bigint[],
                                             in_flight_lanes integer[], in_flight bigint[],
                                             max_events integer, max_bytes integer)
    RETURNS TABLE (lane integer, revision bigint, last_position bigint, last_digest bigint, since_micros bigint,
                   is_loaded boolean, now_micros bigint,
                   "position" bigint, event_id text, ordering_key text, envelope_bytes bytea, envelope_sha256 bytea,
                   traceparent text, tracestate text, prevalidated boolean, created_micros bigint, blocked boolean,
                   wire_format text, has_own_key boolean, event_type text, tombstone boolean)
    LANGUAGE plpgsql STABLE
AS $$
BEGIN
    RETURN QUERY
    WITH queued AS MATERIALIZED (
        SELECT head.lane, head.revision, head.last_position, head.last_digest, q.*
          FROM countersign.read_lanes(lanes, limits, seen, digests) AS head,
               unnest(head.positions, head.bytes, head.since_micros) AS q (position, bytes, since_micros)
         WHERE (head.lane, q.position) NOT IN (SELECT * FROM unnest(in_flight_lanes, in_flight))
         -- One row more than the limit shows that it is exceeded.
         LIMIT max_events + 1
    )
    SELECT q.lane, q.revision, q.last_position, q.last_digest, q.since_micros, e.position IS NOT NULL,
           (SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint), e.*
      FROM queued q LEFT JOIN LATERAL (
            SELECT * FROM countersign.outbox_relay_event e
             WHERE e.position = q.position AND (SELECT count(*) <= max_events AND sum(bytes) <= max_bytes FROM queued)
            OFFSET 0) AS e ON true;
END $$;

-- Locks the lanes in ascending order, which prevents deadlocks, and only then checks the lease. `held` is true if
-- this worker owns the lane and its lease has not expired. The last three arguments are parallel arrays that
-- identify the last event of each fetch. `forgot` is true if one of the lane's is gone or has changed, as after a
-- failover or restore.
CREATE OR REPLACE FUNCTION lock_lanes(
    worker_token bytea, lanes integer[], seen_lanes integer[], seen bigint[], digests bigint[]
) RETURNS TABLE (lane integer, revision bigint, held boolean, forgot boolean) LANGUAGE plpgsql
AS $$
BEGIN
    RETURN QUERY
    SELECT locked.lane, countersign.revision_here(locked.revision),
           coalesce(locked.owner = worker_token AND clock_timestamp() < (
               SELECT w.lease_until FROM countersign.outbox_worker w WHERE w.token = worker_token), false) AS held,
           locked.lane = ANY (ARRAY(
               SELECT fetched.lane FROM unnest(seen_lanes, seen, digests) AS fetched (lane, position, digest)
                WHERE NOT EXISTS (SELECT FROM countersign.outbox_event e
                                   WHERE e.position = fetched.position
                                     AND substring(e.envelope_sha256 FOR 8) = int8send(fetched.digest)
                                  OFFSET 0))) AS forgot
      FROM (SELECT l.lane, l.revision, l.owner FROM countersign.outbox_lane l
             WHERE l.lane = ANY (lanes) ORDER BY l.lane FOR NO KEY UPDATE) AS locked;
END $$;

-- Inserts batch rows, ignoring duplicates, and dequeues the acknowledged events of settled batches. `batches` is a JSON
-- array of rows, and `settled` has the acknowledged positions.
-- A batch without an OPENED row was opened before a failover or restore. Its positions may belong to other events by
-- now, so it is stored as LATE and dequeues nothing. If PostgreSQL is the broker, settling a batch is what publishes
-- it: `log_batch` assigns the offsets, and a LATE batch lists no event.
CREATE OR REPLACE FUNCTION write_batches(worker_token bytea, batches json, settled bigint[]) RETURNS void
    LANGUAGE plpgsql
AS $$
DECLARE
    -- The table partitions of the settled positions. `outbox_waiting` is a ring of eight, each of which takes 2^16
    -- consecutive positions in turn.
    parts integer[] := ARRAY(SELECT DISTINCT unnest(settled) >> 16 & 7);
BEGIN
    WITH given AS MATERIALIZED (
        -- `first` and `last` are the batch's range of positions. `positions` and `offsets` are packed lists.
        SELECT * FROM json_to_recordset(batches) AS batch (
            window_id bytea, phase text, lane integer, first bigint, last bigint, positions bytea, offsets bytea,
            producer text, certainty text, class text, reason text, events bigint)
    ), judged AS MATERIALIZED (
        -- A batch `settles` if its OPENED row is stored or is in this call. OFFSET 0 prevents a hashed subplan: one
        -- that was cached while there were few batches would read all of them on every call.
        SELECT *, phase = 'SETTLED' AND (
                      EXISTS (SELECT FROM countersign.outbox_window o
                               WHERE o.window_id = given.window_id AND o.phase = 'OPENED' OFFSET 0)
                      OR EXISTS (SELECT FROM given o WHERE o.window_id = given.window_id AND o.phase = 'OPENED')
                  ) AS settles,
               -- PostgreSQL is the broker, so the events go to a table, the log.
               (producer = 'postgresql' AND events > 0) IS TRUE AS is_for_log
          FROM given
    ), worker AS MATERIALIZED (
        -- The running total of events that this worker has sent, for the throughput chart.
        SELECT number,
               coalesce((SELECT w.sent FROM countersign.outbox_window w WHERE w.worker = number AND w.sent IS NOT NULL
                          ORDER BY w.written_at DESC, w.sent DESC LIMIT 1), 0) AS sent
          FROM countersign.outbox_worker WHERE token = worker_token
    ), written AS (
        INSERT INTO countersign.outbox_window (window_id, phase, lane, first_position, last_position, positions,
                                               offsets, producer, certainty, failure_class, reason, worker, sent)
        SELECT window_id,
               CASE WHEN phase = 'SETTLED' AND NOT settles THEN 'LATE' ELSE phase END AS phase,
               lane, first, last,
               CASE WHEN is_for_log AND NOT settles THEN '' ELSE positions END AS positions,
               CASE WHEN NOT is_for_log THEN offsets
                    WHEN settles THEN countersign.log_batch(window_id, lane, positions)
                    ELSE '' END AS offsets,
               producer, certainty, class, reason, worker.number,
               CASE WHEN settles AND events > 0
                    THEN worker.sent + sum(events) FILTER (WHERE settles) OVER (ROWS UNBOUNDED PRECEDING) END AS sent
          FROM judged LEFT JOIN worker ON true
        ON CONFLICT DO NOTHING
        RETURNING phase, lane, first_position, last_position
    )
    -- Dequeue the acknowledged events of the batches that have just been settled.
    -- ANY forces an index lookup. With a plain equality, a plan that was cached after a vacuum of the empty queue would
    -- scan the whole index for each batch.
    DELETE FROM countersign.outbox_waiting w USING written
     WHERE written.phase = 'SETTLED' AND w.lane = ANY (ARRAY[written.lane])
       -- A generic plan prunes partitions only for an array whose elements are spelled out.
       AND w.part = ANY (ARRAY[parts[1], parts[2], parts[3], parts[4], parts[5], parts[6], parts[7], parts[8]])
       AND w.position BETWEEN written.first_position AND written.last_position
       -- The double negation forces a hashed subplan. The planner would turn a plain IN into a join.
       AND NOT w.position NOT IN (SELECT unnest(settled));
END $$;

-- Table sizes change within seconds, so the planner's statistics are unreliable. These settings force index lookups and
-- nested loops. Attaching them to the functions saves the relay a SET statement for each in every cycle.
DO $$
DECLARE
    entry_point regproc;
BEGIN
    FOREACH entry_point IN ARRAY '{fetch_short_queue, lock_lanes, write_batches}'::regproc[] LOOP
        EXECUTE format('ALTER FUNCTION %s SET enable_seqscan = off SET enable_hashjoin = off '
                       'SET enable_mergejoin = off SET enable_bitmapscan = off SET enable_memoize = off '
                       'SET enable_material = off SET plan_cache_mode = force_generic_plan SET jit = off '
                       'SET max_parallel_workers_per_gather = 0', entry_point);
    END LOOP;
END $$;
