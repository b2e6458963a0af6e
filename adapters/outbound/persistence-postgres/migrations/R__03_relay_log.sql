-- Keeps the logs of destinations whose broker is PostgreSQL. `countersign dev` gives every destination one.
--
-- A log is a table of pointers to outbox events. Subscriptions see it as the topic `@DESTINATION`, which has one
-- partition. Its offsets follow commit order and are never used twice. Retention and erasure leave gaps.
--
-- Entry points, and their callers:
-- - `log_batch`: `write_batches`.
-- - `lease_log`, `release_log`, `log_end` and `read_log`: the process that runs a subscription.
-- - `first_needed_offsets`: retention. `trim_log`: every deletion of events.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A reader is a subscription of a log. A replay reads a range of it again. Each is a group, which one process at a
--   time reads under a lease (`inbox_lease`).
-- - A replay's `parts` is null until its events have been counted. For a log it is then [[0, begin, end]], its range of
--   offsets in the only partition, or []. `checkpoints` is {"0": offset} once it has made progress.
-- - An entry with a null `position` has lost its event. Only a log's last entry is kept that way, to preserve its end.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a topic's name denotes a log.
CREATE OR REPLACE FUNCTION is_log(topic text) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN topic LIKE '@%';

-- Returns the offset that the log's next event gets.
CREATE OR REPLACE FUNCTION log_end(name text) RETURNS bigint
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    RETURN coalesce((SELECT record_offset + 1 FROM outbox_log WHERE destination = name
                      ORDER BY record_offset DESC LIMIT 1), 0);
END $$;

-- Encodes `count` consecutive offsets as `outbox_window.offsets` stores them, and as `numbers` decodes them. Each is
-- its difference from the previous one, in zigzag encoding (doubled) and then LEB128: seven bits per byte, lowest
-- first, with the top bit set on all bytes but the last. Every offset after the first is therefore the byte 02.
CREATE OR REPLACE FUNCTION encode_offsets(first bigint, count integer) RETURNS bytea LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    rest  bigint := first << 1;
    bytes bytea := '';
BEGIN
    WHILE rest >= 128 LOOP
        bytes := bytes || set_byte(E'\\x00', 0, (rest & 127 | 128)::integer);
        rest := rest >> 7;
    END LOOP;
    RETURN bytes || set_byte(E'\\x00', 0, rest::integer) || decode(repeat('02', count - 1), 'hex');
END $$;

-- Adds the events of a batch that is being settled to its destination's log, and returns their encoded offsets. Returns
-- null if the batch is settled already.
--
-- The lock lasts until the commit, so that offsets follow commit order. Only `dev` can contend for
-- it. Elsewhere a destination has one lane, which the caller has locked.
CREATE OR REPLACE FUNCTION log_batch(batch_id bytea, batch_lane integer, encoded_positions bytea) RETURNS bytea
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    log_name     text := (SELECT destination FROM outbox_lane WHERE lane = batch_lane);
    positions    bigint[] := numbers(encoded_positions);
    first_offset bigint;
    moment       timestamptz;
BEGIN
    -- The relay repeats a write whose outcome it did not learn.
    IF EXISTS (SELECT FROM outbox_window WHERE window_id = batch_id AND phase = 'SETTLED') THEN
        RETURN NULL;
    END IF;

    PERFORM pg_advisory_xact_lock('outbox_log'::regclass::oid::integer, hashtext(log_name));
    first_offset := log_end(log_name);
    moment := clock_timestamp();
    IF moment < (SELECT logged_at FROM outbox_log
                  WHERE destination = log_name AND record_offset = first_offset - 1) THEN
        PERFORM record_log_step(log_name, first_offset);
    END IF;

    INSERT INTO outbox_log (record_offset, position, logged_at, destination)
    SELECT first_offset + ordinal - 1, event_position, moment, log_name
      FROM unnest(positions) WITH ORDINALITY AS sent (event_position, ordinal);
    RETURN encode_offsets(first_offset, cardinality(positions));
END $$;

-- Returns up to `most` entries from the offset `first` on, and none after the one that reaches `bytes`. An entry whose
-- event is gone has only its offset and time.
--
-- The key is the one that the event has in Kafka, so that stored records still block their
-- successors when a development database changes between `dev` and `serve`.
CREATE OR REPLACE FUNCTION read_log(name text, first bigint, most integer, bytes bigint)
    RETURNS TABLE (record_offset bigint, logged_millis bigint, event_id text, contract_id text,
                   payload_version integer, key text, traceparent text, tracestate text, envelope bytea)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    is_keyed_by_id boolean := (SELECT d.key_source = 'aggregate-id' FROM outbox_destination d
                                WHERE d.destination = name);
BEGIN
    FOR record_offset, logged_millis, event_id, contract_id, payload_version, key, traceparent, tracestate, envelope IN
        SELECT l.record_offset, date_part('epoch', l.logged_at) * 1000, e.event_id, e.contract_id, e.payload_version,
               e.partition_key_text, e.traceparent, e.tracestate, e.envelope_bytes
          FROM outbox_log l
          -- OFFSET 0 forces a primary key lookup for each entry.
          LEFT JOIN LATERAL (SELECT * FROM outbox_event e WHERE e.position = l.position OFFSET 0) AS e ON true
         WHERE l.destination = name AND l.record_offset >= first
         ORDER BY l.record_offset LIMIT most
    LOOP
        IF is_keyed_by_id THEN
            -- `head` returns the envelope without its payload.
            key := head(envelope)::json #>> '{aggregate,id}';
        END IF;
        RETURN NEXT;

        bytes := bytes - coalesce(octet_length(envelope), 0);
        EXIT WHEN bytes <= 0;
    END LOOP;
END $$;

-- Takes or renews a group's lease, and returns false if another token holds it. A lease that ends over two seconds
-- later than a new one would is from before the clock was set back, and is free.
CREATE OR REPLACE FUNCTION lease_log(name text, own_token bytea, duration interval) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    longest interval := duration + interval '2 seconds';
BEGIN
    -- A process that stands by only reads, and so takes no row lock.
    IF EXISTS (SELECT FROM inbox_lease WHERE group_id = name AND token <> own_token
                  AND lease_until BETWEEN clock_timestamp() AND clock_timestamp() + longest) THEN
        RETURN false;
    END IF;

    INSERT INTO inbox_lease AS l (group_id, token, lease_until) VALUES (name, own_token, clock_timestamp() + duration)
        ON CONFLICT (group_id) DO UPDATE SET token = own_token, lease_until = excluded.lease_until
     WHERE l.token = own_token OR l.lease_until NOT BETWEEN clock_timestamp() AND clock_timestamp() + longest;
    RETURN FOUND;
END $$;

-- Gives a lease up. It also deletes those that expired over a day ago, which crashed processes leave for replays.
CREATE OR REPLACE FUNCTION release_log(name text, own_token bytea) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_lease
     WHERE (group_id, token) = (name, own_token) OR lease_until < clock_timestamp() - interval '1 day'
$$;

-- The subscriptions of each log, with the first offset that they have not finished. One with `moved_to` has left the
-- log for a Kafka topic.
CREATE OR REPLACE VIEW outbox_log_reader AS
SELECT substr(s.topic, 2) AS destination, s.consumer_id, coalesce(p.next_offset, 0) AS next_offset
  FROM inbox_subscription s LEFT JOIN inbox_partition p USING (consumer_id, topic)
 WHERE s.topic LIKE '@%' AND s.moved_to IS NULL;

-- Returns where a subscription of this log has stopped, for one that starts in its place. `is_running` says that a
-- process still delivers it. It returns no row for an unknown name.
CREATE OR REPLACE FUNCTION log_position(name text, consumer text) RETURNS TABLE (next_offset bigint, is_running boolean)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT r.next_offset, EXISTS (SELECT FROM inbox_lease WHERE group_id = consumer AND lease_until > clock_timestamp())
      FROM outbox_log_reader r WHERE (r.destination, r.consumer_id) = (name, consumer)
$$;

-- Returns a JSON object that maps each destination to the first offset that a subscription or a replay has yet to read,
-- or null if no log has a reader. A replay that is not started counts for a day, and needs the whole log until it has
-- been counted.
CREATE OR REPLACE FUNCTION first_needed_offsets() RETURNS jsonb LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    WITH needed (destination, record_offset) AS (
        SELECT destination, next_offset FROM outbox_log_reader
         UNION ALL
        -- A replay needs the log from the beginning of its range.
        SELECT substr(topic, 2), CASE WHEN parts IS NULL THEN 0 ELSE (parts::json -> 0 ->> 1)::bigint END
          FROM inbox_replay
         WHERE is_log(topic) AND parts IS DISTINCT FROM '[]'
           AND (state IN ('RUNNING', 'PAUSED') OR (state = 'PREVIEWED' AND asked_at > now() - interval '1 day'))
    )
    SELECT jsonb_object_agg(destination, first)
      FROM (SELECT destination, min(record_offset) AS first FROM needed GROUP BY destination) AS logs
$$;

-- Returns how long a log may keep an event: the longest retention period, plus the age of the oldest event that is kept
-- because it is unread.
CREATE OR REPLACE FUNCTION log_retention(name text, default_period interval) RETURNS interval
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT greatest(default_period, (SELECT max(period) FROM outbox_contract_retention))
         + greatest(interval '0', (SELECT statement_timestamp() - logged_at FROM outbox_log
                                    WHERE destination = name
                                      AND record_offset >= (SELECT (first_needed_offsets() ->> name)::bigint)
                                    ORDER BY record_offset LIMIT 1))
$$;

-- Deletes the entries of deleted events. Returns the positions of those that a subscription had not
-- read, except erased ones, which their erasure accounts for. It cancels the replays that have counted one of them.
CREATE OR REPLACE FUNCTION trim_log(positions bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    needed jsonb := first_needed_offsets();
    unread bigint[] := ARRAY(
        SELECT DISTINCT l.position FROM outbox_log l
         WHERE l.position = ANY (positions) AND l.record_offset >= (needed ->> l.destination)::bigint
           AND NOT EXISTS (SELECT FROM outbox_erased_event m WHERE m.position = l.position));
BEGIN
    -- Cancel each replay that has a deleted event between its checkpoint, or else its range's beginning, and its end.
    UPDATE inbox_replay r
       SET state = 'CANCELLED',
           trouble = 'some of its events were deleted after they were counted; request a new replay'
     WHERE is_log(r.topic) AND r.state IN ('PREVIEWED', 'RUNNING', 'PAUSED')
       AND EXISTS (SELECT FROM outbox_log l
                    WHERE l.position = ANY (positions) AND l.destination = substr(r.topic, 2)
                      AND l.record_offset >= coalesce(r.checkpoints ->> '0', r.parts::json -> 0 ->> 1)::bigint
                      AND l.record_offset < (r.parts::json -> 0 ->> 2)::bigint
                      AND NOT EXISTS (SELECT FROM outbox_erased_event m WHERE m.position = l.position));

    -- Delete the entries, except for a log's last one.
    DELETE FROM outbox_log WHERE position = ANY (positions) AND record_offset + 1 < log_end(destination);

    -- Each log's last entry stays without its event, until it is no longer the last.
    UPDATE outbox_log SET position = NULL WHERE position = ANY (positions);
    DELETE FROM outbox_log WHERE position IS NULL AND record_offset + 1 < log_end(destination);
    RETURN unread;
END $$;
