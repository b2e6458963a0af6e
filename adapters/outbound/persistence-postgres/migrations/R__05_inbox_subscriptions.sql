-- Starts a subscription, protects its stored records, and shows them to operators.
--
-- Entry points, and their callers:
-- - `start_subscription`, `audit_offset_change` and `are_twins`: a member.
-- - `retry_details` and `failed_attempts`: the operator API.
-- - `record_header`: also erasures.
-- - `free_reused_offset`: a trigger on `inbox_hold`.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - Twins are two records with the same id and value, but another key or event type.
-- - An id rule says where a subscription finds the event id in another producer's record.
-- - `OFFSET 0` keeps a subquery apart, which forces an index lookup for each row.
SET LOCAL search_path = countersign, pg_temp;

-- Whether two records with the same id and value are known to differ in their key or event type. A twin hash starts
-- with four bytes that stand for the subscription's type header, so changing that setting turns no duplicate into a
-- collision.
CREATE OR REPLACE FUNCTION are_twins(one bytea, other bytea) RETURNS boolean LANGUAGE sql IMMUTABLE
AS $$
    SELECT (one <> other AND substring(one FOR 4) = substring(other FOR 4)) IS TRUE
$$;

-- Frees an offset for a different record. This protects stored records where no topic id shows the change: a truncated
-- log, a broker without ids, or a member that has not noticed a recreation yet.
CREATE OR REPLACE FUNCTION free_reused_offset() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    -- BETWEEN with ORDER BY forces the primary key. A plan that was made while the table was empty would read the whole
    -- topic.
    IF (SELECT h.record_value <> new.record_value FROM inbox_hold h
         WHERE (h.consumer_id, h.effect_generation, h.topic,
                h.partition) = (new.consumer_id, new.effect_generation, new.topic, new.partition)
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
       -- A stored record gets another id when its subscription begins to ignore `id` headers.
       AND h.record_value <> new.record_value;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER free_reused_offset BEFORE INSERT ON inbox_hold
    FOR EACH ROW EXECUTE FUNCTION free_reused_offset();

-- Lets a consumer audit a change of its offsets, under its own database user, and nothing else.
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

-- The header of the envelope in a consumer's stored record; null if it has none. The record is either a plain envelope,
-- or packed as `wire::Captured` in the Rust core defines: a marker that ends with `E` if the content is an envelope, a
-- SHA-256 hash, an offset, a timestamp, the content's length, and the content.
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

-- What an operator may see of a stored record without an audit: its aggregate, and its failed attempts without the
-- response excerpts. The aggregate is null unless the record has an envelope or its event is in this outbox.
CREATE OR REPLACE FUNCTION retry_details(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS TABLE (aggregate text, in_outbox boolean, failures jsonb)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT (header #>> '{aggregate,type}') || ' ' || (header #>> '{aggregate,id}'), e.event_id IS NOT NULL,
           to_jsonb(ARRAY(SELECT jsonb_array_elements(h.failures) - 'excerpt'))
      FROM inbox_hold h
      LEFT JOIN outbox_event e ON e.event_id = h.event_id COLLATE "C"
     -- The header is at the start, so a large payload is not decompressed.
     CROSS JOIN LATERAL (SELECT coalesce(record_header(substring(h.record_value FOR 8192)),
                                         head(substring(e.envelope_bytes FOR 8192))::json) OFFSET 0) AS parsed (header)
     WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
         = (consumer, generation, topic_name, part, at)
$$;

-- Returns a stored record's failed attempts, provided that this transaction has audited the access.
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

-- Creates a subscription whose partitions begin at `offsets`. Returns false, and changes nothing, if another replica
-- was first.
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
    DELETE FROM inbox_awaited_topic WHERE (consumer_id, topic) = (consumer, topic_name);
    INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated, checkpointed)
    SELECT consumer, topic_name, place - 1, group_name, first, false, true
      FROM unnest(offsets) WITH ORDINALITY AS given (first, place);
    PERFORM audit_offset_change('subscription_started', consumer,
                                json_build_object('topic', topic_name, 'topicId', id, 'offsets', offsets));
    RETURN true;
END $$;

-- Stores a subscription's id rule and returns the one in force. Release 0.1.4 calls it, and does not record when it
-- uses the rule. Later releases run `pin_id_rule.sql`.
CREATE OR REPLACE FUNCTION pin_id_rule(consumer text, topic_name text, rule text) RETURNS text
    LANGUAGE sql SET search_path FROM CURRENT
AS $$
    UPDATE inbox_subscription SET id_rule_used = NULL
     WHERE (consumer_id, topic) = (consumer, topic_name) AND NOT id_rule_used;
    UPDATE inbox_subscription SET id_rule = rule
     WHERE (consumer_id, topic) = (consumer, topic_name)
       AND (id_rule IS NULL OR id_rule <> rule
            AND NOT EXISTS (SELECT FROM inbox_consumption WHERE consumer_id = consumer)
                                               AND NOT EXISTS (SELECT FROM inbox_hold
                                                                WHERE consumer_id = consumer AND event_id IS NOT NULL));
    SELECT id_rule FROM inbox_subscription WHERE (consumer_id, topic) = (consumer, topic_name);
$$;
