-- Pauses a subscription, holds its records, and keeps an operator's decision from being undone by a request in flight.
--
-- Entry points, and their callers:
-- - `set_subscription_pause` and `hold_record`: operator actions.
-- - The other functions: triggers on `inbox_hold`.
--
-- Terms:
-- - A subscription (`consumer_id`) is a named consumer of a topic. Its members are the processes that run it.
-- - A stored record is a row of `inbox_hold`: a record that is held, is retrying, or waits behind one of its key.
-- - `effect_generation` is 0 for normal delivery, and higher for a replay that applies events again.
-- - A released record is a held one that an operator has asked to retry.
SET LOCAL search_path = countersign, pg_temp;

-- Pauses or unpauses a subscription, and returns the audit details, or null if nothing changed. The row locks order it
-- with the members' reports.
CREATE OR REPLACE FUNCTION set_subscription_pause(consumer text, paused boolean) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    due bigint;
BEGIN
    PERFORM FROM inbox_subscription WHERE consumer_id = consumer FOR NO KEY UPDATE;
    IF paused THEN
        INSERT INTO inbox_pause AS p (consumer_id) VALUES (consumer)
            ON CONFLICT (consumer_id) DO UPDATE SET paused_at = excluded.paused_at, resumed_at = NULL
         WHERE p.resumed_at IS NOT NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        -- A confirmation of an earlier pause does not count.
        UPDATE inbox_partition SET reason = NULL WHERE consumer_id = consumer AND reason = 'paused by an operator';
        RETURN json_build_object('handovers', ARRAY(
            SELECT DISTINCT h.destination FROM outbox_handover h
              JOIN inbox_subscription s ON s.group_id = ANY (h.groups)
             WHERE s.consumer_id = consumer ORDER BY 1));
    END IF;

    UPDATE inbox_pause SET resumed_at = clock_timestamp() WHERE consumer_id = consumer AND resumed_at IS NULL;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    -- As for `subscriptions retry`, the schedules start again.
    UPDATE inbox_hold SET retry_at = least(retry_at, clock_timestamp()), attempts = 0
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) IN (
            SELECT consumer_id, effect_generation, topic, partition, record_offset FROM inbox_stored_record
             WHERE consumer_id = consumer AND is_scheduled FOR NO KEY UPDATE SKIP LOCKED);
    GET DIAGNOSTICS due = ROW_COUNT;
    RETURN json_build_object('records', due);
END $$;

-- Holds a record that is in backoff or was released, and returns the audit details, or null if there is none.
CREATE OR REPLACE FUNCTION hold_record(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS json
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE inbox_hold
       SET trouble = coalesce(trouble, 'HANDLER_FAILED'), released = false,
           reason = coalesce('held by an operator: ' || (failures -> -1 ->> 'reason'), reason, 'held by an operator'),
           held_by_operator = true, retry_at = NULL, attempts = 0, row_version = row_version + 1,
           stored_at = clock_timestamp()
     WHERE (consumer_id, effect_generation, topic, partition,
            record_offset) = (consumer, generation, topic_name, part, at)
       AND (retry_at IS NOT NULL AND trouble IS NULL OR released)
    RETURNING json_build_object(
        'record', concat_ws(':', concat_ws('@', consumer, nullif(generation, 0)), topic_name, part, at),
        'eventId', event_id, 'rowVersion', row_version)
$$;

-- Only a retry or a transfer ends an operator's hold. A request that was in flight does not, and neither does the
-- circuit breaker. A trigger also covers the consumers of earlier releases.
CREATE OR REPLACE FUNCTION keep_operator_hold() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF new.released OR new.consumer_id <> old.consumer_id THEN
        new.held_by_operator := false;
    ELSE
        SELECT old.trouble, old.reason, old.row_version, NULL, 0
          INTO new.trouble, new.reason, new.row_version, new.retry_at, new.attempts;
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER keep_operator_hold BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.held_by_operator) EXECUTE FUNCTION keep_operator_hold();

-- A record whose hold the circuit breaker ends is retrying. A trigger also covers the consumers of earlier releases.
-- Triggers fire in name order, so this one sees an operator's hold restored. A transferred record has no failures, and
-- is queued.
CREATE OR REPLACE FUNCTION schedule_reopened_record() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    new.retry_at := clock_timestamp();
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER schedule_reopened_record BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.trouble IS NOT NULL AND new.trouble IS NULL AND new.retry_at IS NULL AND new.failures <> '[]')
   EXECUTE FUNCTION schedule_reopened_record();

-- A request that fails after its record was skipped would store the record again. The record is inserted and then
-- deleted, because a consumer takes a rejected insert for a full inbox.
CREATE OR REPLACE FUNCTION discard_skipped_record() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
BEGIN
    IF (SELECT c.skipped AND c.envelope_sha256 = new.envelope_sha256 AND NOT are_twins(c.twin_hash, new.twin_hash)
          FROM inbox_consumption c
         WHERE (c.consumer_id, c.effect_generation, c.tenant_scope, c.event_id)
             = (new.consumer_id, new.effect_generation, new.tenant_scope, new.event_id)) THEN
        PERFORM discard_record(new);
    END IF;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER discard_skipped_record AFTER INSERT ON inbox_hold
    FOR EACH ROW EXECUTE FUNCTION discard_skipped_record();
