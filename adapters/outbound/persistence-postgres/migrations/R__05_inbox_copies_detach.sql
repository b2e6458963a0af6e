-- Detaches a copy of a database from its original, so that it publishes and consumes as an outbox of its own and
-- repeats none of the original's work.
--
-- Entry point: `detach_outbox`, which `countersign outbox detach` calls.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The store id identifies an outbox. A detach makes a copy independent, by giving it a new store id and new groups.
-- - A parked event that `blocks` keeps the later events of its key waiting.
SET LOCAL search_path = countersign, pg_temp;

-- Stops the jobs that were running in the original, and returns the ids of the bulk actions that it has paused.
CREATE OR REPLACE FUNCTION stop_inherited_jobs() RETURNS text[] LANGUAGE plpgsql
AS $$
DECLARE
    bulks text[];
BEGIN
    -- A running republish or requeue would queue more of the original's events.
    WITH paused AS (UPDATE outbox_bulk SET state = 'PAUSED' WHERE state = 'RUNNING' RETURNING bulk_id)
    SELECT coalesce(array_agg(bulk_id ORDER BY bulk_id), '{}') INTO bulks FROM paused;

    -- The copy chooses its own Kafka cluster, and the original answers for the events that were missing.
    DELETE FROM outbox_cluster;
    DELETE FROM outbox_discrepancy;

    -- These would go on reading the original's topics.
    UPDATE outbox_verification SET state = 'FAILED', run = NULL, error = 'the outbox was detached'
     WHERE state IN ('PENDING', 'RUNNING');
    UPDATE inbox_replay SET state = 'CANCELLED', trouble = 'the outbox was detached'
     WHERE state NOT IN ('DONE', 'CANCELLED');
    RETURN bulks;
END $$;

-- Puts the pending events on HOLD without blocking their keys, and returns the number whose state has changed.
CREATE OR REPLACE FUNCTION hold_inherited_events() RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    held bigint;
BEGIN
    -- Stops a worker from sending an event that it has already fetched (rule L6).
    PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
    UPDATE outbox_lane SET revision = revision + 1;

    -- Empty the queue into `outbox_parked`, and stop returning parked events to it (`outbox_release`).
    WITH dequeued AS (DELETE FROM outbox_waiting RETURNING position)
    INSERT INTO outbox_parked (partition_key_text, position, blocks)
    SELECT e.partition_key_text, e.position, false FROM dequeued JOIN outbox_event e USING (position);
    -- Position 0 marks an operator's pause of a key, which stays.
    UPDATE outbox_parked SET blocks = false WHERE blocks AND position > 0;
    DELETE FROM outbox_release;

    -- Put the parked events on HOLD. One that has failed already keeps its state. `head` returns an event's JSON
    -- without the payload, and `OFFSET 0` makes it run once for each event, not once for each use of `header`.
    INSERT INTO outbox_delivery AS d (position, state, reason, contract_id, destination, tenant_scope, aggregate_id)
    SELECT e.position, 'HOLD', 'inherited from the original database and set aside by `outbox detach`', e.contract_id,
           header ->> 'logicalDestination', coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}'
      FROM outbox_parked p
      JOIN outbox_event e USING (position),
           LATERAL (SELECT head(e.envelope_bytes)::json OFFSET 0) AS parsed (header)
        ON CONFLICT (position) DO UPDATE
       SET state = excluded.state, reason = excluded.reason, row_version = d.row_version + 1,
           written_at = excluded.written_at
     WHERE d.state = 'READY';
    GET DIAGNOSTICS held = ROW_COUNT;
    RETURN held;
END $$;

-- Ends the pending commands of sessions, because the original runs them, and their effects may be outside the database.
CREATE OR REPLACE FUNCTION end_inherited_commands() RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    command record;
BEGIN
    FOR command IN SELECT session, command_id FROM command_pending WHERE session <> 'operators'
                    ORDER BY session, sequence LOOP
        -- Like a worker, lock the session before the command, and finish the command as its owner.
        PERFORM FROM command_session WHERE session = command.session FOR NO KEY UPDATE;
        UPDATE command_pending SET owner = 'detach' WHERE command_id = command.command_id;
        PERFORM finish_command(command.session, command.command_id, 'detach', false, '{UNCERTAIN}', '{NULL}',
            ARRAY['{"code":"detached","message":"this database is a copy, and left the command to its original",'
                  '"retryable":false}'], NULL);
    END LOOP;
END $$;

-- Gives the subscriptions the consumer groups of the new store id (`own_group`). Those have no commits in Kafka, so
-- they start at the offsets that this database has inherited.
CREATE OR REPLACE FUNCTION rename_inherited_groups() RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    LOCK TABLE inbox_group IN EXCLUSIVE MODE;
    DELETE FROM inbox_group;

    -- A handover lists the groups that must finish a destination's old topic before the relay sends to the new one.
    -- Only our own groups are renamed.
    UPDATE outbox_handover
       SET groups = ARRAY(SELECT CASE WHEN name IN (SELECT group_id FROM inbox_subscription) THEN own_group(name)
                                      ELSE name END
                            FROM unnest(groups) AS name);
    UPDATE inbox_subscription SET group_id = own_group(group_id) WHERE is_kafka_group(topic, group_id);
    UPDATE inbox_partition SET group_id = own_group(group_id) WHERE is_kafka_group(topic, group_id);
END $$;

-- Records the destinations' present and former topics as the original's, so that this database does not use them. A
-- log is in this database, and keeps its name.
CREATE OR REPLACE FUNCTION give_up_inherited_topics() RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_original_topic AS o (topic, cluster_id)
    SELECT topic, CASE WHEN min(cluster_id) = max(cluster_id) THEN min(cluster_id) END
      FROM (SELECT topic COLLATE "C", cluster_id FROM outbox_destination LEFT JOIN outbox_cluster USING (destination)
             UNION ALL
            SELECT topic, cluster_id FROM outbox_topic) AS used
     WHERE topic NOT LIKE '@%'
     GROUP BY topic
        ON CONFLICT (topic) DO UPDATE SET cluster_id = NULL WHERE o.cluster_id IS DISTINCT FROM excluded.cluster_id
$$;

-- Pauses every subscription, because its receiver may be the original's, and audits each new pause.
CREATE OR REPLACE FUNCTION pause_inherited_subscriptions() RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    INSERT INTO outbox_audit (operator, act, subject, reason, details)
    SELECT 'local:' || session_user, 'pause_subscription', consumer_id, 'the outbox was detached', details
      FROM (SELECT DISTINCT consumer_id FROM inbox_subscription ORDER BY 1) AS subscription,
           set_subscription_pause(consumer_id, paused => true) AS details
     WHERE details IS NOT NULL
$$;

-- Functions of earlier releases. The first would make calls ambiguous.
DROP FUNCTION IF EXISTS detach_outbox(), pause_log_readers;

-- Makes this database an independent outbox. Its pending events are the original's to send, so they are put on HOLD,
-- where they wait for an operator. No inherited event blocks later events of its aggregate. It needs topics of its own,
-- unless it `keeps_topics`, as a new shard does.
--
-- Returns the details for the caller's audit row: both store ids, the numbers of events that it has put on HOLD and of
-- scheduled events that it has suspended, and the ids of the bulk operator actions that it has paused.
CREATE OR REPLACE FUNCTION detach_outbox(keeps_topics boolean DEFAULT false) RETURNS json
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    former    uuid;
    held      bigint;
    bulks     text[];
    suspended bigint;
BEGIN
    -- Suspend the scheduled events. This comes first, so that one which is just entering the outbox is pending by the
    -- time the pending events are held.
    UPDATE outbox_scheduled SET attempt_at = NULL WHERE attempt_at IS NOT NULL;
    GET DIAGNOSTICS suspended = ROW_COUNT;

    -- Take a new store id, and remember the old one. The subquery is how RETURNING gets the value from before.
    UPDATE outbox_gate g SET store_id = DEFAULT FROM (SELECT store_id FROM outbox_gate FOR UPDATE) AS before
    RETURNING before.store_id INTO STRICT former;
    INSERT INTO outbox_former_store (store_id) VALUES (former);

    IF NOT keeps_topics THEN
        PERFORM give_up_inherited_topics();
    END IF;

    bulks := stop_inherited_jobs();
    held := hold_inherited_events();
    PERFORM rename_inherited_groups();
    PERFORM pause_inherited_subscriptions();
    PERFORM end_inherited_commands();

    -- The original continues the unsettled NATS operations. To an executor, an operation without a row is indeterminate.
    DELETE FROM interaction_operation WHERE due_ms IS NOT NULL;

    -- Forget that the original was served, which would mark this database as a copy (R__05_inbox_copies_signs.sql).
    DELETE FROM outbox_served_instance WHERE instance <> database_instance();

    RETURN json_build_object('formerStoreId', left(former::text, 8),
                             'storeId', (SELECT left(store_id::text, 8) FROM outbox_gate),
                             'heldEvents', held, 'suspendedSchedules', suspended, 'pausedBulkActions', bulks);
END $$;
