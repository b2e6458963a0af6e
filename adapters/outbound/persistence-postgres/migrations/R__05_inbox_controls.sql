-- Pauses a subscription, holds its records, and keeps an operator's decision from being undone by a request in flight.
--
-- Entry points, and their callers:
-- - `set_subscription_pause` and `hold_record`: operator actions.
-- - `keep_operator_hold`, `schedule_reopened_record` and `discard_skipped_record`: triggers on `inbox_hold`. The rules
--   are triggers so that they also bind consumers, which write that table with their own statements.
--
-- The states of a stored record (`inbox_stored_record.state`), of which the first match counts:
-- - RELEASED: `released`. An operator has asked to retry a held record. It keeps its `trouble`.
-- - HELD: `trouble` has the failure's code. The record waits for an operator.
-- - RETRYING: `retry_at` is the time of the next attempt. `attempts` counts the failures charged to it.
-- - QUEUED: none of these. The record is delivered after the earlier ones of its key.
--
-- Their transitions:
-- - A member stores a failed record as RETRYING, or as HELD if it gives up. Later records of the key are QUEUED.
-- - An operator's retry makes a HELD record RELEASED. If it fails again, it stays RELEASED with a
--   `retry_at`, or is HELD again.
-- - `hold_record` makes a RETRYING or RELEASED record HELD, and sets `held_by_operator`.
-- - The circuit breaker returns a HELD record to RETRYING, if its `trouble` is a recent HANDLER_FAILED.
-- - A transfer makes any record QUEUED.
-- - The row is deleted when the record is applied, or when an operator skips it.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A stored record is a row of `inbox_hold`: a Kafka record that a subscription has read but not finished. `failures`
--   lists its failed attempts, and `row_version` rises when it is held, released or transferred.
-- - A request is a member's attempt to deliver a record, such as a webhook call. An operator can act on the record
--   while a request is in flight, and the member writes the request's result afterwards.
-- - The circuit breaker is a member's detection that the receiver as a whole is down. It ends the holds that the
--   outage has caused.
-- - A transfer gives a retired subscription's stored records to its successor, and so changes their `consumer_id`.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the kind of the reason that a member has reported in `inbox_partition`, or null if it has reported none.
-- Members of every release write these phrases, so they never change, and nothing else reads them.
CREATE OR REPLACE FUNCTION stall_kind(reason text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN CASE WHEN reason = 'paused by an operator' THEN 'PAUSED'
                WHEN starts_with(reason, 'another producer has an open Kafka transaction') THEN 'OPEN_TRANSACTION'
                WHEN strpos(reason, 'the receiver asked for a pause') > 0 THEN 'THROTTLED'
                WHEN reason IS NOT NULL THEN 'OTHER' END;

-- Pauses or resumes a subscription. It is paused while its row in `inbox_pause` has a null `resumed_at`. Returns null
-- if it was in that state already, and otherwise the details for the caller's audit row:
-- - `handovers`, for a pause: the destinations that cannot start sending to their new topic or partitions until this
--   subscription's consumer group has finished the old ones (`outbox_handover`).
-- - `records`, for a resume: the number of records whose retry is now due.
CREATE OR REPLACE FUNCTION set_subscription_pause(consumer text, paused boolean) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    due bigint;
BEGIN
    -- Members take this lock to report their status, so each report comes wholly before or after the change.
    PERFORM FROM inbox_subscription WHERE consumer_id = consumer FOR NO KEY UPDATE;
    IF paused THEN
        INSERT INTO inbox_pause AS p (consumer_id) VALUES (consumer)
            ON CONFLICT (consumer_id) DO UPDATE SET paused_at = excluded.paused_at, resumed_at = NULL
         WHERE p.resumed_at IS NOT NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        -- A member confirms a pause in its report. A confirmation of an earlier pause must not count.
        UPDATE inbox_partition SET reason = NULL WHERE consumer_id = consumer AND stall_kind(reason) = 'PAUSED';
        RETURN json_build_object('handovers', ARRAY(
            SELECT DISTINCT h.destination FROM outbox_handover h
              JOIN inbox_subscription s ON s.group_id = ANY (h.groups)
             WHERE s.consumer_id = consumer ORDER BY 1));
    END IF;

    UPDATE inbox_pause SET resumed_at = clock_timestamp() WHERE consumer_id = consumer AND resumed_at IS NULL;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    -- As after `countersign subscriptions retry`, every record in backoff (`is_scheduled`) is due now and starts its
    -- retry schedule again. Rows that another transaction has locked are left alone.
    UPDATE inbox_hold SET retry_at = least(retry_at, clock_timestamp()), attempts = 0
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) IN (
            SELECT consumer_id, effect_generation, topic, partition, record_offset FROM inbox_stored_record
             WHERE consumer_id = consumer AND is_scheduled FOR NO KEY UPDATE SKIP LOCKED);
    GET DIAGNOSTICS due = ROW_COUNT;
    RETURN json_build_object('records', due);
END $$;

-- Stops the retries of the RETRYING or RELEASED record at offset `at`, by making it HELD. Returns the details for the
-- caller's audit row, or null if there is no such record. `record` is its name for operators:
-- `CONSUMER[@GENERATION]:TOPIC:PARTITION:OFFSET`. The generation is 0 for normal delivery, and higher for a replay that
-- applies events again.
CREATE OR REPLACE FUNCTION hold_record(consumer text, generation bigint, topic_name text, part integer, at bigint)
    RETURNS json
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    UPDATE inbox_hold
       SET trouble = coalesce(trouble, 'HANDLER_FAILED'), released = false,
           -- `failures -> -1` is the latest failed attempt.
           reason = coalesce('held by an operator: ' || (failures -> -1 ->> 'reason'), reason, 'held by an operator'),
           held_by_operator = true, retry_at = NULL, attempts = 0, row_version = row_version + 1,
           stored_at = clock_timestamp()
     WHERE (consumer_id, effect_generation, topic, partition, record_offset)
         = (consumer, generation, topic_name, part, at)
       AND ((retry_at IS NOT NULL AND trouble IS NULL) -- RETRYING
            OR released)                               -- RELEASED
    RETURNING json_build_object(
        'record', concat_ws(':', concat_ws('@', consumer, nullif(generation, 0)), topic_name, part, at),
        'eventId', event_id, 'rowVersion', row_version)
$$;

-- Keeps a record that an operator has held in the state HELD. Only an operator's retry or a transfer ends that hold.
-- Any other update, such as the result of a request that was in flight or the circuit breaker's, is applied without its
-- changes to the state.
CREATE OR REPLACE FUNCTION keep_operator_hold() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF new.released OR new.consumer_id <> old.consumer_id THEN
        new.held_by_operator := false;
    ELSE
        new.trouble := old.trouble;
        new.reason := old.reason;
        new.row_version := old.row_version;
        new.retry_at := NULL;
        new.attempts := 0;
    END IF;
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER keep_operator_hold BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.held_by_operator) EXECUTE FUNCTION keep_operator_hold();

-- Makes a record due at once when the circuit breaker ends its hold. That update only clears `trouble`, which would
-- leave the record QUEUED instead of RETRYING. A transfer clears `failures` too, so it does not fire this trigger. Nor
-- does an operator's hold: triggers fire in name order, so `keep_operator_hold` has restored `trouble` by then.
CREATE OR REPLACE FUNCTION schedule_reopened_record() RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    new.retry_at := clock_timestamp();
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER schedule_reopened_record BEFORE UPDATE ON inbox_hold
   FOR EACH ROW WHEN (old.trouble IS NOT NULL AND new.trouble IS NULL AND new.retry_at IS NULL
                      AND new.failures <> '[]')
   EXECUTE FUNCTION schedule_reopened_record();

-- Deletes a newly stored record if an operator has already skipped it, which `inbox_consumption` remembers. A request
-- that fails after the skip would otherwise store it again. A record with the same id but other content is kept. So is
-- a twin: another producer's record with the same id and value, but another key or event type.
--
-- The trigger deletes the row instead of suppressing the insert, because a member takes an insert that stores nothing
-- for a sign that its storage limit is reached.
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
