-- Records and shows what became of an event: its failures in the relay, and its outcome at each consumer.
--
-- Entry points, and their callers:
-- - `event_failures` and `consumer_outcomes`: the operator API.
-- - `remember_failure`: a trigger on `outbox_delivery`.
--
-- Events are identified by their position, or number in the outbox. `outbox_delivery` has the state of those that have
-- failed (EXHAUSTED or HOLD) or that an operator has acted on. An event's delivery generation rises each time that an
-- operator has it sent again. A consumer's effect generation is 0 for normal delivery, and higher for a replay that
-- applies events again.
SET LOCAL search_path = countersign, pg_temp;

-- Returns an event's latest 50 failures, oldest first: those in `failures`, and the current one unless it is there
-- already. An event fails at most once per delivery generation. An operator's hold of a failed event keeps the failure
-- and changes the time, and so does not add another.
CREATE OR REPLACE FUNCTION event_failures(d outbox_delivery) RETURNS jsonb LANGUAGE sql STABLE
AS $$
    SELECT CASE WHEN d.state IN ('EXHAUSTED', 'HOLD') AND d.failure_class IS NOT NULL
                     -- The last saved failure is not the current one.
                     AND (d.failures -> -1 ->> 'generation')::bigint IS DISTINCT FROM d.delivery_generation
                -- `- 0` removes the first element.
                THEN CASE WHEN jsonb_array_length(d.failures) >= 50 THEN d.failures - 0
                          ELSE coalesce(d.failures, '[]') END
                     || jsonb_build_object('generation', d.delivery_generation,
                                           'failed_at', (extract(epoch FROM d.written_at) * 1000000)::bigint,
                                           'state', d.state, 'certainty', d.certainty, 'failure_class', d.failure_class,
                                           'reason', d.reason)
                ELSE d.failures END
$$;

-- Saves the current failure in `failures` before an operator action overwrites it. It is a trigger so that it covers
-- every action.
CREATE OR REPLACE FUNCTION remember_failure() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    new.failures := event_failures(old);
    RETURN new;
END $$;
CREATE OR REPLACE TRIGGER remember_failure BEFORE UPDATE ON outbox_delivery FOR EACH ROW
    WHEN (old.failure_class IS NOT NULL AND new.row_version <> old.row_version) EXECUTE FUNCTION remember_failure();

-- Returns everything that consumers have recorded in this database about these events. There can be several rows for an
-- event, consumer and effect generation, of which the one with the lowest `rank` is current:
--
--   rank  state                     source             at             reason
--   1     APPLIED, SKIPPED          inbox_consumption  when applied
--   2     HELD, RETRYING, BLOCKED   inbox_hold         when stored    the failure
--   3     DEAD_LETTERED             inbox_dead_letter  when sent      the failure's class
--   4     APPLIED                   inbox_receipt      when received
--   5     NOT_RECORDED              the subscriptions                 NOT_SUBSCRIBED if no filter accepts the event,
--                                                                    NOT_PUBLISHED if it is skipped or compensated, or
--                                                                    NOT_PUBLISHED_YET if it is pending or has failed
--
-- `inbox_consumption` has the events that a subscription has finished, and `inbox_hold` the records that it has stored
-- to apply later. Only those have a topic, partition, offset, attempts and `retry_at`. Receipts come from applications
-- that deduplicate by calling `receive`. A filter (`inbox_filter`) is the event types that a subscription accepts.
--
-- `OFFSET 0` keeps a subquery from being flattened, so that it runs once for each outer row.
CREATE OR REPLACE FUNCTION consumer_outcomes(positions bigint[]) RETURNS TABLE (
    event_position bigint, consumer_id text, effect_generation bigint, rank integer, state text, at timestamptz,
    reason text, topic text, record_partition integer, record_offset bigint, attempts integer, retry_at timestamptz
) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
    -- Stored records have no index by event id, and their number is limited, so one scan serves all events.
    SET enable_seqscan = on SET enable_hashjoin = on SET jit = off
AS $$
    WITH RECURSIVE event AS MATERIALIZED (
        -- `head` returns an event's JSON metadata. An event without a tenant has the tenant `system`.
        SELECT e.position, e.event_id, coalesce(header ->> 'tenantId', 'system') AS tenant,
               header ->> 'logicalDestination' AS destination, e.contract_id,
               -- An event that is being sent again was published before.
               (SELECT CASE WHEN s.state IN ('SKIPPED', 'COMPENSATED') THEN 'NOT_PUBLISHED'
                            WHEN s.state IN ('READY', 'CLAIMED', 'EXHAUSTED', 'HOLD') THEN 'NOT_PUBLISHED_YET' END
                  FROM outbox_status s LEFT JOIN outbox_delivery d USING (position)
                 WHERE s.position = e.position AND d.resent_at IS NULL) AS unpublished
          FROM outbox_event e, LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
         WHERE e.position = ANY (positions)
    ), inbox_owner (consumer_id, effect_generation) AS (
        -- A skip scan for the consumers in `inbox_consumption`. Its key starts with them, so an event can be looked up
        -- only for one consumer at a time.
        (SELECT consumer_id, effect_generation FROM inbox_consumption ORDER BY 1, 2 LIMIT 1)
         UNION ALL
        SELECT following.* FROM inbox_owner, LATERAL (
            SELECT c.consumer_id, c.effect_generation FROM inbox_consumption c
             WHERE (c.consumer_id, c.effect_generation) >= (inbox_owner.consumer_id, inbox_owner.effect_generation + 1)
             ORDER BY 1, 2 LIMIT 1) AS following
    ), receiver (consumer_id) AS (
        -- The same for `inbox_receipt`.
        SELECT min(consumer_id) FROM inbox_receipt
         UNION ALL
        SELECT (SELECT min(r.consumer_id) FROM inbox_receipt r WHERE r.consumer_id > receiver.consumer_id)
          FROM receiver WHERE receiver.consumer_id IS NOT NULL
    )

    -- Rank 1: finished events. A skip leaves an inbox row too. If that predates the column `skipped`, the audit log
    -- tells the two apart. It names the record as `CONSUMER[@GENERATION]:TOPIC:PARTITION:OFFSET`, of which the regular
    -- expression cuts off the last three parts.
    SELECT event.position, inbox_owner.consumer_id, inbox_owner.effect_generation, 1 AS rank,
           CASE WHEN consumed.skipped OR EXISTS (
                SELECT FROM outbox_audit
                 WHERE subject = event.event_id COLLATE "default" AND acted_at >= consumed.applied_at
                   AND CASE WHEN act = 'skip_held_record' AND details IS JSON
                            THEN regexp_replace(details::json ->> 'record', '(:[^:]*){3}$', '') END
                     = concat_ws('@', inbox_owner.consumer_id, nullif(inbox_owner.effect_generation, 0)) OFFSET 0)
                THEN 'SKIPPED' ELSE 'APPLIED' END AS state,
           consumed.applied_at AS at, NULL AS reason,
           NULL AS topic, NULL::integer AS partition, NULL::bigint AS record_offset, 0 AS attempts,
           NULL::timestamptz AS retry_at
      FROM event, inbox_owner, LATERAL (
            SELECT applied_at, skipped FROM inbox_consumption
             WHERE (consumer_id, effect_generation, tenant_scope, event_id)
                 = (inbox_owner.consumer_id, inbox_owner.effect_generation, event.tenant, event.event_id)
             UNION ALL
            -- The consumer found no tenant in the record, which was malformed or read as another producer's.
            SELECT applied_at, skipped FROM inbox_consumption
             WHERE (consumer_id, effect_generation, tenant_scope, event_id)
                 = (inbox_owner.consumer_id, inbox_owner.effect_generation, 'system', event.event_id)
               AND event.tenant <> 'system'
             LIMIT 1) AS consumed
     UNION ALL

    -- Rank 2: stored records. One that an operator has released is about to be retried, and a queued one waits behind
    -- another of its key. `trouble` is the failure class of a held one.
    SELECT event.position, stored.consumer_id, stored.effect_generation, 2 AS rank,
           CASE stored.state WHEN 'RELEASED' THEN 'RETRYING' WHEN 'QUEUED' THEN 'BLOCKED' ELSE stored.state END
               AS state,
           stored.stored_at AS at,
           coalesce(stored.trouble || coalesce(': ' || stored.reason, ''), stored.last_reason) AS reason,
           stored.topic, stored.partition, stored.record_offset, stored.attempts,
           CASE WHEN stored.is_retrying THEN stored.retry_at END AS retry_at
      FROM inbox_stored_record stored JOIN event ON event.event_id = stored.event_id COLLATE "C"
     UNION ALL

    -- Rank 3: dead letters.
    SELECT position, consumer_id, effect_generation, 3 AS rank,
           'DEAD_LETTERED' AS state, sent_at AS at, failure_class AS reason,
           NULL AS topic, NULL AS partition, NULL AS record_offset, 0 AS attempts, NULL AS retry_at
      FROM inbox_dead_letter WHERE position = ANY (positions)
     UNION ALL

    -- Rank 4: receipts, whose tenant is '' if they have none. A webhook's receiver may share its subscription's name,
    -- and the subscription's own record then comes first.
    SELECT event.position, receiver.consumer_id, 0 AS effect_generation, 4 AS rank,
           'APPLIED' AS state, receipt.received_at AS at, NULL AS reason,
           NULL AS topic, NULL AS partition, NULL AS record_offset, 0 AS attempts, NULL AS retry_at
      FROM event, receiver, LATERAL (
            SELECT received_at FROM inbox_receipt
             WHERE consumer_id = receiver.consumer_id AND tenant_scope IN (event.tenant, '')
               AND event_id = event.event_id LIMIT 1) AS receipt
     UNION ALL

    -- Rank 5: a fallback for every subscription of the destination. A former filter counts too, because it may have
    -- applied to the event. Without any filter, `bool_or` is null, and so is the reason.
    SELECT event.position, reader.consumer_id, 0 AS effect_generation, 5 AS rank, 'NOT_RECORDED' AS state, NULL AS at,
           coalesce((SELECT 'NOT_SUBSCRIBED' FROM inbox_filter
                      WHERE (consumer_id, topic) = (reader.consumer_id, reader.topic)
                     HAVING NOT bool_or(filter_accepts(contracts, event.contract_id))),
                    event.unpublished) AS reason,
           NULL AS topic, NULL AS partition, NULL AS record_offset, 0 AS attempts, NULL AS retry_at
      FROM event JOIN outbox_destination binding ON binding.destination = event.destination
      -- Under `countersign dev`, subscriptions read the log in PostgreSQL (`@destination`) whatever the topic is.
      -- `moved_to` is set once they have left it.
      JOIN inbox_subscription reader ON reader.topic = binding.topic
                                     OR reader.topic = '@' || binding.destination AND reader.moved_to IS NULL
$$;
