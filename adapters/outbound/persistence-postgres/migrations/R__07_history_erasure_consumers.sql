-- Keeps an erased event from a consumer, which may have its record in memory or still read it from Kafka.
--
-- Entry points, and their callers:
-- - `erasure_suspects` and `is_erased`: a consumer, before it delivers, dead-letters or replays a record.
-- - `discard_erased_record`: a trigger on `inbox_hold`.
-- - `is_erased_record` and `discard_record`: also a running erasure (R__07_history_erasure_job.sql).
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `record_header` returns an envelope's members other than the payload, or null if a record's value is no envelope.
-- - `inbox_consumption` has the events that a subscription has finished.
-- - A stored record that was moved has a negative offset, and its `original_` columns say where it was read.
-- - A marker (`outbox_erased_event`) stays in place of an erased event. `outbox_erased_offset` lists where Kafka still
--   has its records.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a consumer's record is a copy of an erased event, by its id or else by its offset. The id alone is
-- not enough: another producer may use the same one, and an application may append it again. A dead letter counts as a
-- record of the subscription's topic.
CREATE OR REPLACE FUNCTION is_erased_record(h inbox_hold) RETURNS boolean LANGUAGE plpgsql STABLE
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    was_transferred boolean := h.record_offset < 0;
BEGIN
    RETURN EXISTS (
        -- By id: the event has a marker, and has not been appended again.
        SELECT FROM outbox_erased_event marker JOIN outbox_destination target USING (destination)
         WHERE marker.event_id = h.event_id COLLATE "C"
           AND NOT EXISTS (SELECT FROM outbox_event WHERE event_id = marker.event_id)
           AND coalesce(
               -- An envelope must have the erased aggregate.
               sha256(convert_to(record_header(h.record_value) #>> '{aggregate,id}', 'UTF8')) = marker.aggregate_sha256,
               -- Any other record must come from the event's topic.
               target.topic = h.topic
               OR EXISTS (SELECT FROM inbox_subscription WHERE (consumer_id, topic) = (h.consumer_id, target.topic)))
    ) OR EXISTS (
        -- By offset, in the same lifetime of the topic. An envelope must have the same id too.
        SELECT FROM outbox_erased_offset listed JOIN inbox_subscription reader USING (topic, topic_id)
         WHERE (listed.record_offset, listed.partition, listed.topic) = (h.record_offset, h.partition, h.topic)
           AND reader.consumer_id = h.consumer_id
           AND (listed.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL)
    ) OR was_transferred AND EXISTS (
        -- By the offset at which it was read.
        SELECT FROM outbox_erased_offset listed
         WHERE listed.record_offset = h.original_offset AND listed.partition = h.original_partition
           AND listed.topic = coalesce(h.original_topic, h.topic) COLLATE "C" AND listed.topic_id = h.original_topic_id
           AND (listed.event_id = h.event_id COLLATE "C" OR record_header(h.record_value) IS NULL));
END $$;

-- Returns the 1-based places of those records that may be erased, by their event ids and offsets. It needs no values, so
-- a consumer can afford it for every record, and calls `is_erased` only for these.
CREATE OR REPLACE FUNCTION erasure_suspects(events text[], partitions integer[], offsets bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
BEGIN
    IF NOT EXISTS (TABLE outbox_erasure) THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT place FROM unnest(events, partitions, offsets) WITH ORDINALITY AS given (event, part, at, place)
         WHERE EXISTS (SELECT FROM outbox_erased_event WHERE event_id = event COLLATE "C" OFFSET 0)
            OR EXISTS (SELECT FROM outbox_erased_offset WHERE (record_offset, partition) = (at, part) OFFSET 0));
END $$;

-- Returns `is_erased_record` for a record that is not stored. `at` is its offset, and `value` needs only the envelope's
-- header.
CREATE OR REPLACE FUNCTION is_erased(consumer text, topic_name text, part integer, at bigint, event text, value bytea)
    RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    h inbox_hold;
BEGIN
    SELECT consumer, topic_name, part, at, event, value
      INTO h.consumer_id, h.topic, h.partition, h.record_offset, h.event_id, h.record_value;
    RETURN is_erased_record(h);
END $$;

-- Deletes a stored record as an operator's skip does: its event counts as applied, so that no replay applies it.
CREATE OR REPLACE FUNCTION discard_record(h inbox_hold) RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_hold
     WHERE (consumer_id, effect_generation, topic, partition, record_offset)
         = (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset);
    INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
    SELECT h.consumer_id, h.effect_generation, h.tenant_scope, h.event_id, h.envelope_sha256, h.twin_hash
     WHERE h.event_id IS NOT NULL
        ON CONFLICT DO NOTHING;
$$;

-- Discards a newly stored record if it is a copy of an erased event, which a lagging or replaying consumer can still
-- read from the topic. The trigger deletes the row instead of suppressing the insert, because a consumer takes an
-- insert that stores nothing for a sign that its storage limit is reached.
CREATE OR REPLACE FUNCTION discard_erased_record() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    IF is_erased_record(new) THEN
        PERFORM discard_record(new);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER discard_erased_record AFTER INSERT ON inbox_hold
    FOR EACH ROW EXECUTE FUNCTION discard_erased_record();
