-- Moves stored events into lanes and between them. Nothing here updates `outbox_event`: a change of lane is recorded in
-- `outbox_placement`.
--
-- Entry points, and their callers:
-- - `resend`: a requeue, a republish and a repair.
-- - `rebind`: a change of a destination's binding.
-- - `revision_here`: the relay's fetch. `republish_floor`: retention.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A destination's binding is its topic, number of partitions and wire format. A new binding has new lanes, and the
--   destination is draining (`outbox_draining`) while the old ones have pending events.
-- - `outbox_waiting` holds the lanes' pending events. It is a ring of eight table partitions, each of which takes 2^16
--   consecutive positions in turn, so a position's partition (`part`) is `position >> 16 & 7`.
-- - A republish sends delivered events again, key by key.
--
-- A rule number, such as L6, refers to docs/internals/protocol.md.
SET LOCAL search_path = countersign, pg_temp;

-- Invalidates earlier fetches from a lane when its owner changes (rule L6).
CREATE OR REPLACE FUNCTION change_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.revision := OLD.revision + 1;
    RETURN NEW;
END $$;

-- Returns the lane revision that is given to workers (rule L8). It includes the server's start time and the table's
-- OID, because the stored counter can repeat after a failover or restore. The OID is shifted, so that a few steps of
-- the counter cannot make up for a change in it.
CREATE OR REPLACE FUNCTION revision_here(revision bigint) RETURNS bigint LANGUAGE sql STABLE
    RETURN revision + (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint
         + ('outbox_lane'::regclass::oid::bigint << 24);

-- Returns whether an event in this state was, or may have been, published: the LEGACY states belong to events that
-- another system published, without evidence of delivery. Skipped and compensated events are never sent.
CREATE OR REPLACE FUNCTION is_resendable(state text) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN state IN ('DELIVERY_RECORDED', 'LEGACY_RECORDED_UNVERIFIED', 'LEGACY_ACCEPTED_UNVERIFIED');

-- Queues delivered or unverified events again, with a new delivery deadline, and returns their number (rule T7). Other
-- events are left alone. Each starts its next delivery generation, which counts the times that an operator has had it
-- sent again. The caller writes the audit row.
--
-- The events of an ordering key (`partition_key_text`) are sent in order. If something may block a key, its events are
-- therefore parked first: put in `outbox_parked`, outside the queue, where those of ordered contracts block later ones.
-- `release_scope` then queues as many of them as may go.
CREATE OR REPLACE FUNCTION resend(positions bigint[]) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    resent_time timestamptz;
    queued      bigint;
    parked_keys text[]; -- one element for each parked event
BEGIN
    -- A change of the publishing system takes the same locks, so the relay (POLLING_V2) stays the publisher until this
    -- transaction ends. CS001 is our SQLSTATE for a rejected request.
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    IF (SELECT authority FROM outbox_gate) <> 'POLLING_V2' THEN
        RAISE EXCEPTION 'events can be resent only while the publication authority is POLLING_V2'
            USING ERRCODE = 'CS001';
    END IF;

    resent_time := clock_timestamp();
    WITH event AS MATERIALIZED (
        -- The events to resend, each with its lane under the current binding.
        SELECT s.position, s.partition_key_text, s.contract_id, s.delivery_generation, s.row_version,
               s.head::jsonb AS header, c.ordered, d.destination,
               d.first_lane + partition_of_event(s.partition_key_text, e.key_hash, d.partitions) AS lane,
               octet_length(e.envelope_bytes) AS bytes,
               -- If nothing can block the key, its events skip the parking, which costs several statements per key. It
               -- can be blocked by a draining destination, a parked event, or a republish's barrier, which is a resent
               -- event that live ones must stay behind. `OFFSET 0` forces an index lookup for each event.
               d.destination = ANY (ARRAY(SELECT destination FROM outbox_draining))
               OR EXISTS (SELECT FROM outbox_parked p WHERE p.partition_key_text = s.partition_key_text OFFSET 0)
               OR EXISTS (SELECT FROM outbox_republish_key k
                           WHERE k.partition_key_text = s.partition_key_text AND k.barrier IS NOT NULL OFFSET 0)
                   AS must_park
          FROM outbox_status s JOIN outbox_contract c USING (contract_id, payload_version)
          JOIN outbox_destination d USING (destination)
          JOIN outbox_event e ON e.position = s.position
         WHERE s.position = ANY (positions) AND is_resendable(s.state)
    ), placed AS (
        -- Written even if the lane is unchanged: its foreign key decides a race with retention.
        INSERT INTO outbox_placement (position, lane) SELECT position, lane FROM event
            ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at
    ), requeued AS (
        -- Start the next delivery generation.
        INSERT INTO outbox_delivery (position, delivery_generation, row_version, state,
                                     contract_id, destination, tenant_scope, aggregate_id, written_at, resent_at)
        SELECT position, delivery_generation + 1, row_version + 1, 'READY', contract_id, destination,
               coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', resent_time, resent_time
          FROM event
            ON CONFLICT (position) DO UPDATE
           SET delivery_generation = excluded.delivery_generation, row_version = excluded.row_version,
               state = excluded.state, written_at = excluded.written_at, resent_at = excluded.resent_at
    ), parked AS (
        -- Each event is either parked, for `release_scope` to queue in order below, or queued directly.
        INSERT INTO outbox_parked (partition_key_text, position, blocks)
        SELECT partition_key_text, position, ordered FROM event WHERE must_park
    ), waiting AS (
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT position >> 16 & 7, lane, bytes, position, resent_time FROM event WHERE NOT must_park
    ), invalidated AS (
        -- Later events that a worker has fetched must not be sent first (rule L6). They may be in a
        -- lane of an old binding.
        UPDATE outbox_lane l SET revision = revision + 1
         WHERE l.lane = ANY (ARRAY(SELECT DISTINCT lane FROM event))
            OR l.destination = ANY (ARRAY(SELECT DISTINCT destination FROM event WHERE must_park))
    )
    SELECT count(*), array_agg(partition_key_text) FILTER (WHERE must_park) INTO queued, parked_keys FROM event;

    -- Examine each key's resent events, and as many others as `release_scope` does by default.
    PERFORM release_scope(key, most => count(*) + 200) FROM unnest(parked_keys) AS key GROUP BY key;
    RETURN queued;
END $$;

-- Returns the position from which retention must keep events, because a republish may still send them, or the largest
-- bigint if there is none. A preview that nobody starts counts for one day.
CREATE OR REPLACE FUNCTION republish_floor() RETURNS bigint LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT coalesce(min(r.first_position), 9223372036854775807)
      FROM outbox_republish r JOIN outbox_bulk b USING (bulk_id)
     WHERE NOT r.finished
       AND (b.state IN ('RUNNING', 'PAUSED')
            OR b.state = 'PREVIEWED' AND b.selected_at > now() - interval '1 day'
            -- In any state, a republish finishes the keys that it has started.
            OR EXISTS (SELECT FROM outbox_republish_key k
                        WHERE k.bulk_id = b.bulk_id AND k.first_position <= b.done_to))
$$;

-- Moves up to `most` pending events from a destination's old lanes to its current ones, and returns their number. The
-- newest move first, which keeps order because new lanes start only when the old ones are empty.
CREATE OR REPLACE FUNCTION rebind(name text, most bigint) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH moving AS MATERIALIZED (
        -- The newest events of all old lanes, each with its old lane and its new one.
        SELECT w.lane AS old_lane, w.position, w.bytes, w.since,
               d.first_lane + partition_of_event(e.partition_key_text, e.key_hash, d.partitions) AS new_lane
          FROM outbox_destination d
         CROSS JOIN LATERAL (
                SELECT newest.* FROM outbox_lane l
                 CROSS JOIN LATERAL (SELECT * FROM outbox_waiting w WHERE w.lane = l.lane
                                      ORDER BY w.position DESC LIMIT most) AS newest
                 WHERE l.destination = d.destination AND l.binding_revision < d.binding_revision
                 ORDER BY newest.position DESC LIMIT most) AS w
          JOIN outbox_event e ON e.position = w.position
         WHERE d.destination = name
    ), dequeued AS (
        -- Deletes the same rows as `moving` has, by range. With the statistics of an empty queue, a join would scan the
        -- queue once for each of them.
        DELETE FROM outbox_waiting w
         WHERE w.lane = ANY (ARRAY(SELECT DISTINCT old_lane FROM moving))
           AND w.position >= (SELECT min(position) FROM moving)
           AND EXISTS (SELECT FROM outbox_event e WHERE e.position = w.position OFFSET 0)
    ), placed AS (
        INSERT INTO outbox_placement (position, lane) SELECT position, new_lane FROM moving
            ON CONFLICT (position) DO UPDATE SET lane = excluded.lane, placed_at = excluded.placed_at
    ), enqueued AS (
        INSERT INTO outbox_waiting (part, lane, bytes, position, since)
        SELECT position >> 16 & 7, new_lane, bytes, position, since FROM moving
        RETURNING 1
    )
    SELECT count(*) FROM enqueued
$$;
