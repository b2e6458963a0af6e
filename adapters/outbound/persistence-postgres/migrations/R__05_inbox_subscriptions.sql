-- Starts a subscription, protects its stored records, and shows them to operators.
--
-- Entry points, and their callers:
-- - `start_subscription`, `audit_offset_change` and `are_twins`: a member.
-- - `retry_details` and `failed_attempts`: the operator API.
-- - `record_header`: `retry_details`, and erasures.
-- - `free_reused_offset`: a trigger on `inbox_hold`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - Functions name a stored record by consumer, generation, topic, partition (`part`) and offset (`at`). `failures`
--   lists its failed attempts, each with an `excerpt` of the response, which may quote the payload.
-- - A stored record's `scope` is its key, or `PARTITION/OFFSET` if it has none. The records of a scope are delivered in
--   the order of `came`, a serial number. A record whose offset has lost its meaning gets the offset `-came`, and the
--   `original_` columns say where it was read.
-- - An envelope's header, which `head` returns, is everything but the payload.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether two records with the same id and value are known to be twins: they have another key or event type,
-- and so are not duplicates. The arguments are their `twin_hash`, which is null unless the subscription is configured
-- to find the event id in another producer's records.
--
-- A hash's first four bytes stand for the subscription's setting of the type header. Hashes from different settings are
-- not compared, so changing the setting turns no duplicate into a collision.
CREATE OR REPLACE FUNCTION are_twins(one bytea, other bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT (one <> other AND substring(one FOR 4) = substring(other FOR 4)) IS TRUE
$$;

-- Moves a stored record to a negative offset when a different record is about to be stored at its offset. This protects
-- it where no topic id shows that offsets were reused: a truncated log, a broker without ids, or a member that has not
-- noticed the topic's recreation yet.
CREATE OR REPLACE FUNCTION free_reused_offset() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- Usually the offset is free, or has the same value. BETWEEN with ORDER BY forces the primary key. With an
    -- equality, a plan that was made while the table was empty could read all of the topic's stored records.
    IF (SELECT h.record_value <> new.record_value FROM inbox_hold h
         WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition)
             = (new.consumer_id, new.effect_generation, new.topic, new.partition)
           AND h.record_offset BETWEEN new.record_offset AND new.record_offset
         ORDER BY h.record_offset LIMIT 1) IS NOT TRUE THEN
        RETURN new;
    END IF;

    UPDATE inbox_hold h
       SET record_offset = -came, original_partition = partition, original_offset = record_offset,
           scope = CASE WHEN record_key IS NULL THEN convert_to(partition || '/' || -came, 'UTF8') ELSE scope END
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (new.consumer_id, new.effect_generation, new.topic, new.partition, new.record_offset)
       AND (h.envelope_sha256, h.event_id) <> (new.envelope_sha256, new.event_id)
       -- The value must differ too: the same record gets another id when its subscription begins to
       -- ignore `id` headers.
       AND h.record_value <> new.record_value;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER free_reused_offset BEFORE INSERT ON inbox_hold
    FOR EACH ROW EXECUTE FUNCTION free_reused_offset();

-- Writes the audit row for a change of a subscription's offsets. Consumers cannot write the audit log themselves, and
-- this function lets them add only these actions, under their own database user.
CREATE OR REPLACE FUNCTION audit_offset_change(action text, consumer text, details json) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF action NOT IN ('topic_recreated', 'cluster_changed', 'offset_moved', 'offset_rewound', 'offset_skipped',
                      'topic_moved', 'subscription_started') THEN
        RAISE EXCEPTION '% is not an offset change', action USING ERRCODE = 'invalid_parameter_value';
    END IF;
    INSERT INTO outbox_audit (operator, act, subject, details)
    VALUES ('local:' || session_user, action, consumer, details);
END $$;

-- Returns the header of the envelope in a stored record's value; null if it has none. The value is either a plain
-- envelope, or packed as `wire::Captured` in the Rust core defines: a marker that ends with `E` if the content is an
-- envelope, a SHA-256 hash, an offset, a timestamp, the content's length, and the content.
CREATE OR REPLACE FUNCTION record_header(value bytea) RETURNS json LANGUAGE sql IMMUTABLE SET search_path FROM CURRENT
AS $$
    SELECT nullif(head(CASE WHEN substring(value FOR length(packed_marker)) = packed_marker
                            THEN substring(value FROM length(packed_marker) + hash_bytes + offset_bytes
                                                      + timestamp_bytes + length_bytes + 1)
                            WHEN substring(value FOR length(envelope_start)) = envelope_start THEN value END),
                  -- What `head` returns for anything but an envelope.
                  head(''))::json
      FROM (SELECT '{"envelopeVersion"'::bytea AS envelope_start,
                   E'\\000countersign.captured.v1\\000E'::bytea AS packed_marker,
                   32 AS hash_bytes, 8 AS offset_bytes, 8 AS timestamp_bytes, 4 AS length_bytes) AS layout
$$;

-- Returns what an operator may see of a stored record without an audit row.
-- - `aggregate`: the type and id of its entity; null unless the record has an envelope or its event is in this outbox.
-- - `in_outbox`: whether its event is in this outbox.
-- - `failures`: its failed attempts, without the excerpts.
CREATE OR REPLACE FUNCTION retry_details(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS TABLE (aggregate text, in_outbox boolean, failures jsonb)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT (header #>> '{aggregate,type}') || ' ' || (header #>> '{aggregate,id}'), e.event_id IS NOT NULL,
           to_jsonb(ARRAY(SELECT jsonb_array_elements(h.failures) - 'excerpt'))
      FROM inbox_hold h
      LEFT JOIN outbox_event e ON e.event_id = h.event_id COLLATE "C"
     -- The header is within the first 8,192 bytes, so the rest of a large payload is not decompressed. `OFFSET 0`
     -- keeps the subquery apart, so that the header is parsed once.
     CROSS JOIN LATERAL (SELECT coalesce(record_header(substring(h.record_value FOR 8192)),
                                         head(substring(e.envelope_bytes FOR 8192))::json) OFFSET 0) AS parsed (header)
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (consumer, generation, topic_name, part, at)
$$;

-- Returns a stored record's failed attempts with their excerpts. It returns null unless this transaction has already
-- written an audit row for access to the record's payload, which `xmin` proves.
CREATE OR REPLACE FUNCTION failed_attempts(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS jsonb LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT coalesce(h.failures, '[]') FROM inbox_hold h
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (consumer, generation, topic_name, part, at)
       AND EXISTS (SELECT FROM outbox_audit a
                    WHERE a.subject = concat_ws(':', concat_ws('@', consumer, nullif(generation, 0)),
                                                topic_name, part, at)
                      AND a.permission = 'outbox:payload' AND a.xmin = pg_current_xact_id()::xid)
$$;

-- Creates a subscription whose partitions begin at `offsets`, which starts with that of partition 0. `cluster` and `id`
-- are Kafka's cluster id and topic id. Returns false, and changes nothing, if another member was first.
CREATE OR REPLACE FUNCTION start_subscription(consumer text, topic_name text, group_name text, cluster text, id text,
                                              offsets bigint[])
    RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO inbox_subscription (consumer_id, topic, group_id, cluster_id, topic_id, start_topic_id, start_offsets)
    VALUES (consumer, topic_name, group_name, cluster, id, id, offsets) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    -- The subscription may have been waiting for the topic's creation.
    DELETE FROM inbox_awaited_topic WHERE (consumer_id, topic) = (consumer, topic_name);
    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    SELECT consumer, topic_name, ordinal - 1 AS partition, group_name, first_offset,
           false AS truncated, true AS checkpointed
      FROM unnest(offsets) WITH ORDINALITY AS given (first_offset, ordinal);
    PERFORM audit_offset_change('subscription_started', consumer,
                                json_build_object('topic', topic_name, 'topicId', id, 'offsets', offsets));
    RETURN true;
END $$;
