-- Indexes events by aggregate id (the entity that an event is about), contract (its type) and time. The index is built
-- in the background, so that appends do not pay for it.
--
-- Start at `index_history`, which the relay's indexing job calls. Erasures and republishes call `aggregate_positions`.
-- Reconciliation shares `open_writers` and `writers_ended`.
--
-- A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
--
-- A row of `outbox_history_index` covers a range of `range_size` positions from `first_position`. It has the range's
-- contracts as bits, its `earliest` and `latest` time, and a sorted array with one 32-bit entry for each event:
--
--   upper 22 bits (mask ~1023)   the hash of the event's term: its aggregate id as spelled in its JSON envelope
--   lower 10 bits (mask 1023)    the event's place in the range, counted from 1
--
-- Hashes collide, so the index only yields candidates.
SET LOCAL search_path = countersign, pg_temp;

-- The number of positions that a row of the index covers. Two full rows fit in a page.
CREATE OR REPLACE FUNCTION range_size() RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT 960 $$;

-- Returns the first position of the range that contains the position `event`.
CREATE OR REPLACE FUNCTION range_start(event bigint) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT event / countersign.range_size() * countersign.range_size() $$;

-- Returns the last position of the range that begins at `start`.
CREATE OR REPLACE FUNCTION range_end(start bigint) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT start + (countersign.range_size() - 1) $$;

-- Returns the position of an entry's event, in the range that begins at `start`.
CREATE OR REPLACE FUNCTION entry_position(start bigint, entry integer) RETURNS bigint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT start + (entry & 1023) - 1 $$;

-- Returns the `term_hash` of an entry's event.
CREATE OR REPLACE FUNCTION entry_hash(entry integer) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$ SELECT entry & ~1023 $$;

-- Returns an envelope's term. In `...,"id":"4711","sequence":7...` that is `4711"`, with the closing quote. It cuts the
-- envelope before `,"sequence":`, and takes what follows `,"id":"`. It parses no JSON, so it accepts a corrupt
-- envelope, and it decompresses only the first 1,500 bytes of a large one.
CREATE OR REPLACE FUNCTION envelope_term(envelope bytea) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN split_part(encode(substring(envelope FOR position('","sequence":'::bytea IN substring(envelope FOR 1500))),
                             'escape') COLLATE "C", ',"id":"', 2);

-- Returns the term that `envelope_term` finds for this aggregate id: escaped as in JSON, and with the closing quote.
CREATE OR REPLACE FUNCTION aggregate_term(id text) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
    RETURN encode(convert_to(replace(replace(id, E'\\', E'\\\\'), '"', E'\\"') || '"', 'UTF8'), 'escape');

-- Returns the upper 22 bits of a term's index entries, with 0 in the lower 10. It is safe to store: PostgreSQL keeps
-- `hashtext` stable, because hash indexes depend on it.
CREATE OR REPLACE FUNCTION term_hash(term text) RETURNS integer LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN hashtext(term COLLATE "C") >> 1 << 10;

-- Returns the one of 64 bits that stands for a contract in a row of the index. Contracts can share a bit.
CREATE OR REPLACE FUNCTION contract_bit(contract text) RETURNS bigint LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN 1::bigint << (hashtext(contract COLLATE "C") & 63);

-- Returns the slice of the sorted `entries` that have this hash, which lie above `hash` and up to `hash + 1023`.
-- `width_bucket` counts the entries at or below a value, by binary search.
CREATE OR REPLACE FUNCTION entries_with(entries integer[], hash integer) RETURNS integer[]
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN entries[width_bucket(hash, entries) + 1 : width_bucket(hash + 1023, entries)];

-- Returns the virtual ids of the other open transactions that have drawn a position, and so may still commit an event
-- below the latest one. `nextval` holds this lock on the sequence until the transaction ends.
CREATE OR REPLACE FUNCTION open_writers() RETURNS text[] LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT coalesce(array_agg(DISTINCT virtualtransaction), '{}') FROM pg_locks
     WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
       AND relation = 'outbox_position'::regclass AND mode = 'RowExclusiveLock'
       AND pid IS DISTINCT FROM pg_backend_pid()
$$;

-- Returns whether these results of `open_writers` have ended. A restart gives a prepared transaction a new id,
-- `-1/...`, so any such writer counts as one of them.
CREATE OR REPLACE FUNCTION writers_ended(writers text[]) RETURNS boolean LANGUAGE sql SET search_path FROM CURRENT
AS $$
    SELECT writers = '{}'
        OR NOT EXISTS (SELECT FROM unnest(open_writers()) AS writer WHERE writer = ANY (writers) OR writer LIKE '-1/%')
$$;

-- Writes the index row of the range of positions that begins at `start`.
CREATE OR REPLACE FUNCTION index_range(start bigint) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    -- Places count from 1, so that no entry equals a hash, which `entries_with` relies on. `earliest` includes
    -- `appended_at`, the original time of an event that an operator's compensation has moved to a later position.
    INSERT INTO outbox_history_index (first_position, contracts, earliest, latest, entries)
    SELECT start, bit_or(contract_bit(contract_id)),
           least(min(created_at), (SELECT min(appended_at) FROM outbox_delivery
                                    WHERE position BETWEEN start AND range_end(start))),
           max(created_at), array_agg(entry ORDER BY entry)
      FROM (SELECT contract_id, created_at,
                   term_hash(envelope_term(envelope_bytes)) + (position - start + 1)::integer AS entry
              FROM outbox_event WHERE position >= start AND position < start + range_size()) AS events
    HAVING count(*) > 0
        ON CONFLICT (first_position) DO UPDATE
       SET contracts = excluded.contracts, earliest = excluded.earliest, latest = excluded.latest,
           entries = excluded.entries;
END $$;

-- Deletes the index rows, the dead-letter notes and the failed attempts whose events are gone.
CREATE OR REPLACE FUNCTION sweep_history_index() RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    -- A range is empty if the next event lies after it, or if there is none.
    DELETE FROM outbox_history_index
     WHERE coalesce((SELECT min(position) FROM outbox_event WHERE position >= first_position)
                    > range_end(first_position), true);
    DELETE FROM inbox_dead_letter d WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = d.position);
    DELETE FROM inbox_failed_attempt a WHERE NOT EXISTS (SELECT FROM outbox_event e WHERE e.position = a.position);
END $$;

-- Indexes up to `most` ranges of positions that no writer can add to any more, and returns whether another call is due.
-- Every ten minutes it also sweeps the index. It needs READ COMMITTED, so that it sees the events of the writers that
-- it has found to have ended.
--
-- `outbox_history_progress` has one row. Events below `indexed_below` are indexed, and searches scan the later ones.
-- No event can be added below `closed_below` once the transactions in `writers` have ended.
CREATE OR REPLACE FUNCTION index_history(most integer) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    progress       outbox_history_progress;
    saved_progress outbox_history_progress;
    next_range     bigint;
    -- The start of the newest range, which is still filling.
    newest_range   bigint := (SELECT range_start(max(position)) FROM outbox_event);
BEGIN
    -- An idle call writes nothing.
    IF EXISTS (SELECT FROM outbox_history_progress
                WHERE indexed_below >= coalesce(newest_range, 0)
                  AND swept_at > clock_timestamp() - interval '10 minutes') THEN
        RETURN false;
    END IF;

    -- Only one process indexes at a time.
    INSERT INTO outbox_history_progress DEFAULT VALUES ON CONFLICT DO NOTHING;
    SELECT * INTO progress FROM outbox_history_progress FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    saved_progress := progress;

    -- Once the closed ranges are indexed, close the next ones. They must wait for the transactions that are open now.
    IF progress.indexed_below >= progress.closed_below AND newest_range > progress.closed_below THEN
        progress.closed_below := newest_range;
        progress.writers := open_writers();
    END IF;

    IF writers_ended(progress.writers) THEN
        progress.writers := '{}';
    END IF;

    -- Index nothing while events can still appear in the closed ranges. Besides the open writers, that is so during an
    -- import of the prototype's tables (layout 1), which draws its positions first and fills them in later.
    IF progress.writers <> '{}' OR EXISTS (SELECT FROM layout1_plan) THEN
        most := 0;
    END IF;

    -- Index the next closed range that has events.
    FOR step IN 1..most LOOP
        SELECT range_start(min(position)) INTO next_range FROM outbox_event WHERE position >= progress.indexed_below;
        IF next_range IS NULL OR next_range >= progress.closed_below THEN
            progress.indexed_below := progress.closed_below;
            EXIT;
        END IF;

        PERFORM index_range(next_range);
        progress.indexed_below := next_range + range_size();
    END LOOP;

    IF progress.swept_at <= clock_timestamp() - interval '10 minutes' THEN
        PERFORM sweep_history_index();
        progress.swept_at := clock_timestamp();
    END IF;

    IF progress <> saved_progress THEN
        UPDATE outbox_history_progress
           SET indexed_below = progress.indexed_below, closed_below = progress.closed_below, writers = progress.writers,
               swept_at = progress.swept_at;
    END IF;

    -- Delivery comes first: with over 10,000 events queued, the caller pauses between steps.
    RETURN most > 0 AND progress.indexed_below < greatest(progress.closed_below, newest_range)
       AND NOT EXISTS (SELECT FROM outbox_waiting OFFSET 10000);
END $$;

-- Returns the positions of all events with this aggregate id, in ascending order.
CREATE OR REPLACE FUNCTION aggregate_positions(id text) RETURNS bigint[] LANGUAGE sql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    WITH wanted AS MATERIALIZED (
        SELECT aggregate_term(id) AS term, term_hash(aggregate_term(id)) AS hash,
               coalesce((SELECT indexed_below FROM outbox_history_progress), 0) AS indexed_below
    )
    SELECT ARRAY(
        -- Check the index's candidates, and scan the events that are not indexed yet.
        SELECT position FROM outbox_event
         WHERE position = ANY (ARRAY(SELECT entry_position(first_position, unnest(entries_with(entries, hash)))
                                       FROM outbox_history_index, wanted WHERE first_position < indexed_below))
           AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         UNION ALL
        SELECT position FROM outbox_event
         WHERE position >= (SELECT indexed_below FROM wanted)
           AND envelope_term(envelope_bytes) = (SELECT term FROM wanted)
         ORDER BY 1)
$$;
