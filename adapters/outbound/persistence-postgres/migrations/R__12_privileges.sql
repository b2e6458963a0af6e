-- Grants all privileges of the `countersign_*` roles. Grants to other roles are left alone. This file is installed
-- last, because it names the functions of every other file.
--
--   business   applications, which append events
--   relay      publishes events to the broker
--   consumer   uses the inbox, which has the applied events and stores the records that could not be applied yet
--   operator   publishes contracts (event types), and acts on events and records
--   reader     sees the status and history
--   session    hosts idempotent commands
--   executor   runs NATS operations
--
-- Grants are grouped by feature, so one role or table can appear in several groups. Column lists keep payloads and
-- lease tokens from the roles that must not read them. docs/internals/schema.md describes every table and view.
SET LOCAL search_path = countersign, pg_temp;

-- Functions are executable by PUBLIC when they are created or restored without ACLs.
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA countersign FROM PUBLIC;
DO $$
DECLARE
    relation regclass;
BEGIN
    -- Tables, views and sequences too, but only where PUBLIC (grantee 0) has a privilege: rewriting a partition's
    -- catalog row can collide with a running relay's TRUNCATE.
    FOR relation IN SELECT DISTINCT oid FROM pg_class, aclexplode(relacl)
                     WHERE relnamespace = 'countersign'::regnamespace AND grantee = 0 LOOP
        EXECUTE format('REVOKE ALL ON %s FROM PUBLIC', relation);
    END LOOP;
    -- The table is absent if another tool applied these files.
    IF to_regclass('countersign.migration') IS NOT NULL THEN
        GRANT SELECT ON migration TO countersign_relay, countersign_reader, countersign_operator;
    END IF;
END $$;
GRANT USAGE ON SCHEMA countersign
   TO countersign_business, countersign_relay, countersign_consumer, countersign_operator, countersign_reader;

-- Applications append, and read nothing.
GRANT EXECUTE ON FUNCTION refuse, check_contracts,
    append(text, text, text, bigint, integer, integer, text, timestamptz, text, text, text, text, text, text),
    append(text, text, jsonb, bigint, integer, integer, text, timestamptz, text, text, text, text, text, text)
   TO countersign_business;

-- The relay reads payloads. It cannot change events, contracts or batch records.
GRANT SELECT ON outbox_gate, outbox_destination, outbox_contract, outbox_event, outbox_fence, outbox_open_lane,
    installation
   TO countersign_relay;
GRANT SELECT ON outbox_relay_event TO countersign_relay;
GRANT EXECUTE ON FUNCTION audit_process TO countersign_relay, countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_relay;
GRANT SELECT, INSERT ON outbox_window, outbox_parked TO countersign_relay;
GRANT SELECT, INSERT, UPDATE ON outbox_worker, outbox_delivery TO countersign_relay;
GRANT SELECT, UPDATE (owner, owned_since) ON outbox_lane TO countersign_relay;
GRANT EXECUTE ON FUNCTION maintain, head, revision_here, any_pending, read_lanes, fetch_short_queue, lock_lanes,
    write_batches
   TO countersign_relay;
GRANT EXECUTE ON FUNCTION trim_aggregate_locks TO countersign_relay;
GRANT EXECUTE ON FUNCTION declare_retention TO countersign_relay;
GRANT EXECUTE ON FUNCTION remove_old, retention_step, forget_selections, check_consistency
   TO countersign_relay, countersign_operator;

-- Consumers own the inbox. `outbox_gate` says whether appends are frozen, to tell a freeze from a handler's error.
GRANT SELECT ON outbox_gate, inbox_replay_hold TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_consumption TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_hold TO countersign_consumer;
-- Twins are different records of another producer that have the same id and value.
GRANT SELECT (twin_hash) ON inbox_hold TO countersign_operator;
GRANT EXECUTE ON FUNCTION are_twins TO countersign_consumer, countersign_operator;
GRANT SELECT ON inbox_hold_count TO countersign_consumer;
GRANT EXECUTE ON FUNCTION recount_holds, inbox_heartbeat TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE ON inbox_forgotten TO countersign_consumer;
GRANT SELECT, UPDATE (state, parts, matched, sha256, records_left, trouble, fates) ON inbox_replay
   TO countersign_consumer;

-- Receipts, with which an application deduplicates events in its own transactions.
GRANT SELECT, INSERT, DELETE ON inbox_receipt TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE ON inbox_receipt_horizon TO countersign_consumer;
GRANT EXECUTE ON FUNCTION receive, receive_in_transaction, purge_receipts, published_schemas TO countersign_consumer;

-- Batch appends, and the wrappers of `append` and `receive` that return errors instead of raising them.
GRANT EXECUTE ON FUNCTION try_append, fail_commit TO countersign_business;
GRANT EXECUTE ON FUNCTION append_many, try_append_many TO countersign_business;
GRANT EXECUTE ON FUNCTION try_receive, fail_commit, refuse TO countersign_consumer;

-- Readers and operators see status and history, but no payloads.
GRANT SELECT ON outbox_status, outbox_audit, outbox_window, outbox_gate, outbox_destination, outbox_contract,
                outbox_fence, outbox_legal_hold, outbox_bulk, outbox_bulk_item, outbox_flight, inbox_replay
   TO countersign_reader, countersign_operator;
GRANT SELECT ON command_session, command_update TO countersign_operator;
GRANT SELECT (session, actor, profile, capacity, head, taken, creator) ON command_session TO countersign_reader;
GRANT SELECT (session, sequence, command_id, kind, name, written_at) ON command_update TO countersign_reader;
GRANT SELECT (consumer_id, effect_generation, topic, partition, record_offset, scope, envelope_sha256, tenant_scope,
              event_id, contract_id, payload_version, trouble, reason, released, row_version, came, stored_at)
   ON inbox_hold TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION numbers, head, batches_between TO countersign_reader, countersign_operator;
GRANT SELECT ON outbox_head, outbox_event_lane, outbox_delivery, outbox_parked, outbox_waiting, installation
   TO countersign_reader, countersign_operator;
GRANT SELECT (position, event_id, lane, created_at, partition_key_text, key_hash) ON outbox_event
   TO countersign_reader, countersign_operator;
GRANT SELECT (number, lease_until, destinations) ON outbox_worker TO countersign_reader, countersign_operator;
GRANT SELECT (lane, destination, binding_revision, partition, revision) ON outbox_lane
   TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION position_at, can_serve, refusing_group, is_served, matches_discrepancy, open_discrepancies,
                          cdc_server, cdc_is_active
   TO countersign_reader;

-- Operators publish contracts and resolve events. They read a payload only through `document`, which is audited.
GRANT INSERT, UPDATE (revision) ON outbox_lane TO countersign_operator;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_delivery, outbox_parked, outbox_fence, outbox_legal_hold, command_pending
   TO countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_operator;
GRANT INSERT ON outbox_contract, outbox_audit, inbox_consumption, command_update TO countersign_operator;
GRANT INSERT, UPDATE ON outbox_destination, outbox_bulk, outbox_bulk_item TO countersign_operator;
GRANT UPDATE ON outbox_gate TO countersign_operator;
GRANT UPDATE (released, row_version, retry_at, attempts), DELETE ON inbox_hold TO countersign_operator;
GRANT INSERT, UPDATE (state, approver, started_at, trouble) ON inbox_replay TO countersign_operator;
GRANT INSERT, UPDATE (head, taken) ON command_session TO countersign_operator;
GRANT EXECUTE ON FUNCTION hold_appends, publish_destination, publish_contract, partition_of, release_scope, resend,
    rebind, position_at, document
   TO countersign_operator;

-- A row here marks a development database, which a production configuration rejects. Only the owner can change it.
GRANT SELECT ON outbox_development TO countersign_relay, countersign_reader, countersign_operator;

-- The relay workers' leases, and the Kafka cluster of each destination. Only the functions change `outbox_cluster`.
GRANT SELECT ON outbox_cluster TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION renew_worker, can_serve, is_active_cluster, refuse_cluster TO countersign_relay;
GRANT EXECUTE ON FUNCTION accept_cluster, can_serve, correct_clock_step TO countersign_operator;

-- The deployment's status. Only these functions reach `outbox_process`, which has the lease tokens.
GRANT EXECUTE ON FUNCTION report_process TO countersign_relay;
GRANT EXECUTE ON FUNCTION live_relays, deployment_inventory
   TO countersign_relay, countersign_reader, countersign_operator;

-- The rules for appends of each contract, which the startup checks compare with the configuration file.
GRANT SELECT (contract_id, payload_version, requires_sequence, locks_aggregates) ON outbox_route
   TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION require_sequence, set_aggregate_lock, require_validation TO countersign_operator;

-- Wire formats, and the bindings that map destinations to topics.
GRANT EXECUTE ON FUNCTION publish_binding, publish_contract_as, partition_of_event, murmur2 TO countersign_operator;
GRANT SELECT ON outbox_header_set, outbox_schema_pin TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT ON outbox_header_set, outbox_schema_pin TO countersign_operator;
GRANT EXECUTE ON FUNCTION wanted_binding, audit_binding_change, binding_obstacle TO countersign_operator;
GRANT EXECUTE ON FUNCTION has_batches TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION json_sha256, schema_identity TO countersign_operator;

-- Session hosts admit and run commands. Their role exists only if it could be created.
GRANT SELECT ON command_host TO countersign_reader, countersign_operator;
-- The operator role can host declared sessions too.
GRANT EXECUTE ON FUNCTION command_route, enter_service TO countersign_operator;
DO $$
BEGIN
    IF to_regrole('countersign_session') IS NOT NULL THEN
        GRANT USAGE ON SCHEMA countersign TO countersign_session;
        GRANT SELECT ON command_host TO countersign_session;
        GRANT SELECT, INSERT, UPDATE (head, taken, state) ON command_session TO countersign_session;
        GRANT SELECT, INSERT ON command_update TO countersign_session;
        GRANT SELECT, INSERT, UPDATE, DELETE ON command_pending TO countersign_session;
        GRANT EXECUTE ON FUNCTION dequeue_command, read_session, command_route, admit_command, unlease_command,
            claim_commands, finish_command, enter_service
           TO countersign_session;
    END IF;
END $$;

-- Adopted tables: applications' own outbox tables, whose inserts become events. Their writers need no privilege, and no
-- role reads a queued row's payload.
GRANT SELECT ON outbox_adoption TO countersign_relay, countersign_reader, countersign_operator;
GRANT SELECT (adoption, number, state, queued_at, key_hash, row_id, reason, topic) ON outbox_adopted_row
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION origin_only_adoptions TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION adoption_triggers, queued_backlog, queued_depths, queue_floor, unadopted_tables
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION release_adopted_rows, note_missed_rows TO countersign_relay, countersign_operator;
GRANT INSERT, UPDATE, DELETE ON outbox_adoption TO countersign_operator;
GRANT INSERT, UPDATE (state, reason), DELETE ON outbox_adopted_row TO countersign_operator;
GRANT EXECUTE ON FUNCTION capture_insert, install_capture, remove_capture, queue_unpublished_rows, lock_adopted_rows,
    slot_copy_name, was_adopted_relation, adopted_table, rename_queued_column, queued_row_ids, uncaptured_rows,
    define_queue_function, set_capture_mode, acknowledge_missed_rows, lower_queue_floor, audit_adoption
   TO countersign_operator;
GRANT EXECUTE ON FUNCTION message_integer, read_relation_message, read_insert_message TO countersign_operator;
GRANT EXECUTE ON FUNCTION require_valid_handover, handover_slot TO countersign_operator;
GRANT SELECT, INSERT, UPDATE ON outbox_adoption_source TO countersign_operator;
GRANT SELECT, INSERT, DELETE ON outbox_former_partition TO countersign_operator;

-- The identity of each topic, and the handovers that keep new partitions closed until consumers have read the old ones.
GRANT SELECT, INSERT, UPDATE ON outbox_topic TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_topic TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_recreated_topic TO countersign_consumer;
GRANT SELECT, UPDATE (cluster_id, topic_id, end_offsets), DELETE ON outbox_handover TO countersign_relay;

-- Consumers keep the offsets of their subscriptions and replays.
GRANT SELECT, INSERT, UPDATE ON inbox_subscription TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_partition TO countersign_consumer;
GRANT SELECT, INSERT, DELETE ON inbox_awaited_topic TO countersign_consumer;
GRANT UPDATE (cluster_id, topic_id) ON inbox_replay TO countersign_consumer;
GRANT EXECUTE ON FUNCTION audit_offset_change, start_subscription TO countersign_consumer;
GRANT EXECUTE ON FUNCTION inbox_epoch, inbox_lost_progress, require_inbox_epoch, track_skipped_range, resume_partition,
                          group_checkpoint, offset_without_commit, offset_with_commit, resume_replay_partition,
                          save_checkpoints, save_subscription_checkpoints, save_replay_checkpoints, previous_topics,
                          complete_topic_move
   TO countersign_consumer;
GRANT UPDATE (checkpoints) ON inbox_replay TO countersign_consumer;
GRANT SELECT, INSERT, UPDATE, DELETE ON inbox_skipped_range TO countersign_consumer;

-- Readers and operators see that state, and operators reset it. They read excerpts of webhook responses only through
-- `failed_attempts`, which is audited.
GRANT SELECT ON inbox_skipped_range TO countersign_reader, countersign_operator;
GRANT SELECT (original_topic) ON inbox_hold TO countersign_reader, countersign_operator;
GRANT SELECT ON outbox_topic, outbox_acknowledgement, outbox_handover, inbox_subscription, inbox_partition,
                inbox_bulk_item
   TO countersign_reader, countersign_operator;
GRANT SELECT (attempts, retry_at, original_cluster_id, original_topic_id, original_partition, original_offset)
   ON inbox_hold TO countersign_reader, countersign_operator;
GRANT INSERT, DELETE ON outbox_handover TO countersign_operator;
GRANT INSERT ON inbox_bulk_item TO countersign_operator;
GRANT UPDATE (revision, found_cluster_id, accepted_cluster_id) ON inbox_subscription TO countersign_operator;
GRANT UPDATE (truncated, next_offset, reason, reset_revision) ON inbox_partition TO countersign_operator;
GRANT EXECUTE ON FUNCTION failed_attempts TO countersign_operator;
GRANT EXECUTE ON FUNCTION retry_details, receive_only_consumers TO countersign_reader, countersign_operator;

-- The health and the controls of subscriptions. Only these functions change their tables.
GRANT SELECT ON inbox_pause, inbox_stored_record TO countersign_consumer, countersign_reader, countersign_operator;
-- Locking a row through the view needs the privilege to update a column.
GRANT UPDATE (retry_at) ON inbox_stored_record TO countersign_operator;
GRANT SELECT ON inbox_failed_record TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION subscription_health, stall_kind
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION note_incident, save_initial_ends, change_group_prefix, enter_default_group
   TO countersign_consumer;
GRANT EXECUTE ON FUNCTION save_delivery_counts TO countersign_consumer;
GRANT EXECUTE ON FUNCTION offer_requests, collect_requests, is_request_claimed, claim_requests, take_requests,
    read_request, start_request, finish_request, fail_request, release_request, report_failure, check_worker,
    complete_request, postpone_request, reject_request, note_rejection, next_test_event, listen_for_requests
   TO countersign_consumer;
GRANT SELECT ON inbox_delivery_count TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION set_subscription_pause, hold_record, skip_record TO countersign_operator;
GRANT SELECT ON inbox_decision TO countersign_consumer;
GRANT EXECUTE ON FUNCTION remember_decision, forget_decisions TO countersign_consumer;

-- Cutovers, which change the system that publishes. The relay reads them to report one whose runner has died.
GRANT SELECT ON cutover TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION cutover_runner_alive TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT, UPDATE ON cutover TO countersign_operator;
GRANT EXECUTE ON FUNCTION enter_cutover, commit_cutover TO countersign_operator;

-- NATS executors own their two tables, which hold payloads, and see nothing of the outbox.
DO $$
BEGIN
    IF to_regrole('countersign_executor') IS NOT NULL THEN
        GRANT USAGE ON SCHEMA countersign TO countersign_executor;
        GRANT SELECT, INSERT, UPDATE, DELETE ON interaction_operation TO countersign_executor;
        GRANT SELECT, INSERT, DELETE ON interaction_entry TO countersign_executor;
        GRANT EXECUTE ON FUNCTION enter_service, copy_sign TO countersign_executor;
        -- `status` compares those tables if the schema has its version.
        GRANT SELECT ON installation TO countersign_executor;
        IF to_regclass('countersign.migration') IS NOT NULL THEN
            GRANT SELECT ON migration TO countersign_executor;
        END IF;
    END IF;
END $$;

-- The Debezium connectors that Countersign manages. The relay monitors them; only operators change them.
GRANT SELECT ON outbox_cdc_connector, outbox_cdc_topic, outbox_cdc_pending, outbox_cdc_proof
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION cdc_server, cdc_is_active, cdc_drift, cdc_checkpoint, cdc_confirm, cdc_report_gap
   TO countersign_relay, countersign_operator;
GRANT EXECUTE ON FUNCTION cdc_blockers, cdc_publication, cdc_register, cdc_record_slot, cdc_reconfigure, cdc_activate,
                          cdc_begin_retirement, cdc_finish_retirement, cdc_backfill
   TO countersign_operator;

-- The startup checks report an unfinished import of the prototype's tables (layout 1).
GRANT SELECT ON layout1_import TO countersign_relay, countersign_operator;

-- Polled tables, which a hand-written poller used to publish. The operator who owns the table reads its view; the
-- working tables hold ids and hashes only.
GRANT SELECT ON outbox_polled_row TO countersign_operator;
GRANT SELECT, INSERT, DELETE ON outbox_polled_plan TO countersign_operator;
GRANT EXECUTE ON FUNCTION row_columns, column_type, polled_view, polled_obstacles, plan_polled_rows, import_polled_rows,
    import_polled_row, drop_polled_rows, release_polled_rows, switch_polled_table, capture_polled_row, fence_poller,
    polled_trigger_function, install_polled_capture, remove_polled_capture
   TO countersign_operator;

-- A cutover's switch, and the sentinel events that test it.
GRANT EXECUTE ON FUNCTION enter_cutover, commit_cutover, append_sentinel, sentinel_status TO countersign_operator;

-- Verifications, which compare a topic with the outbox. Operators request them; the relay runs them, because that needs
-- payloads.
GRANT SELECT ON outbox_verification, outbox_verification_item
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT INSERT (report_id, destination, topic, since, last_position, requested_by) ON outbox_verification
   TO countersign_operator;
GRANT UPDATE (state, topic_exists, finished_at, run, attempts, lease_until, error, events, records, found, missing,
    different, expired, compacted, other_topic) ON outbox_verification
   TO countersign_relay;
GRANT INSERT, DELETE ON outbox_verification_item TO countersign_relay;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_verification_expected TO countersign_relay;
GRANT EXECUTE ON FUNCTION numbers, position_at, batch_page_end, delivered_positions TO countersign_relay;

-- Event history. Its own tables are reached only through these functions, none of which returns a payload.
GRANT EXECUTE ON FUNCTION index_history TO countersign_relay;
GRANT EXECUTE ON FUNCTION search_events, matching_events, consumer_outcomes, event_failures, open_writers, writers_ended
   TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION past_failures TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION record_dead_letter TO countersign_consumer;
GRANT SELECT ON outbox_erased_event TO countersign_operator;

-- Erasures. Operators delete only through `step_erasure`, which checks the audit log for both operators.
GRANT SELECT ON outbox_erasure, outbox_erased_event, outbox_erased_offset, outbox_contract_retention
   TO countersign_reader, countersign_operator;
GRANT INSERT (erasure_id, aggregate_id, aggregate_sha256, aggregate_type, tenant_scope, requested_by, reference),
      UPDATE (state, approved_by, applied_by, aggregate_id, discards_undelivered)
   ON outbox_erasure TO countersign_operator;
GRANT EXECUTE ON FUNCTION advance_erasure, step_erasure, finish_erasure, erasure_row_key, is_erasable_row,
    erasure_undelivered, publish_retention
   TO countersign_operator;
GRANT EXECUTE ON FUNCTION is_erased, erasure_suspects TO countersign_consumer;

-- Database copies and retired subscriptions. Only these functions change their tables.
GRANT SELECT ON inbox_group, outbox_former_store TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION own_group, unchecked_groups, check_group, refusing_group
   TO countersign_relay, countersign_consumer;
GRANT EXECUTE ON FUNCTION default_group TO countersign_relay, countersign_consumer, countersign_operator;
GRANT EXECUTE ON FUNCTION unjoined_groups, unserved_subscriptions TO countersign_relay;
GRANT EXECUTE ON FUNCTION enter_service, copy_sign TO countersign_relay, countersign_consumer;
GRANT EXECUTE ON FUNCTION reported_copy TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION claim_outbox TO countersign_operator;
GRANT EXECUTE ON FUNCTION abandoned_events, has_used_topic TO countersign_operator;
GRANT EXECUTE ON FUNCTION move_obstacle, is_known_subscription, unconfigured_subscription TO countersign_relay;
GRANT EXECUTE ON FUNCTION is_original_topic TO countersign_relay, countersign_consumer;
GRANT EXECUTE ON FUNCTION refusing_group, is_in_service, detach_outbox, is_served, retire_subscription
   TO countersign_operator;

-- Republishing. Only its functions change these tables.
GRANT SELECT ON outbox_republish, outbox_republish_key TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION select_republish, republish_batch TO countersign_operator;

-- Reconciliation, which checks that events reached their topics and subscriptions. Only its functions change its
-- tables.
GRANT SELECT ON outbox_acknowledged_batch TO countersign_relay, countersign_reader, countersign_operator;
GRANT SELECT ON outbox_discrepancy, inbox_filter TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION reconciliation_status, stalled_accounts
   TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION reconcile, observe_log, record_cleanup_rules, cleanup_rules, journal_end TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_unexplained_contents TO countersign_relay;
GRANT EXECUTE ON FUNCTION record_filter, peer_contracts TO countersign_consumer;
GRANT USAGE ON SEQUENCE logical_clock TO countersign_relay, countersign_consumer, countersign_operator;
GRANT EXECUTE ON FUNCTION batch_scan_end TO countersign_relay;
GRANT UPDATE (worker, oldest_incarnation) ON outbox_verification TO countersign_relay;
GRANT EXECUTE ON FUNCTION matches_discrepancy, open_discrepancies, repair_discrepancies, acknowledge_discrepancies,
    waive_verifications
   TO countersign_operator;

-- Compensations, which replace failed events in bulk. Operators get payloads to validate only in a transaction that has
-- audited a compensation.
GRANT EXECUTE ON FUNCTION failing_contracts TO countersign_relay, countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION compensation_candidates, envelopes_to_validate, join_writers, has_cdc_guard, replace_event,
    select_expired
   TO countersign_operator;

-- The two-person rule, by which one operator must approve another's destructive action.
GRANT SELECT, INSERT, UPDATE (pairwise, seen_at, claim) ON operator_identity TO countersign_operator;
GRANT SELECT, INSERT, DELETE ON operator_ended_session TO countersign_operator;

-- Scheduled events. Operators read a payload only through `scheduled_document`, which is audited.
GRANT EXECUTE ON FUNCTION cancel_scheduled, try_schedule, try_cancel_scheduled,
    schedule(anycompatible, text, text, text, integer, text, timestamptz, text, text, text, text, text, text),
    schedule(anycompatible, text, text, jsonb, integer, text, timestamptz, text, text, text, text, text, text)
   TO countersign_business;
GRANT EXECUTE ON FUNCTION cancel_by_key, try_schedule_by_key, try_cancel_by_key,
    schedule_by_key(text, anycompatible, text, text, text, integer, timestamptz, text, text, text, text, text, text),
    schedule_by_key(text, anycompatible, text, text, jsonb, integer, timestamptz, text, text, text, text, text, text)
   TO countersign_business;
GRANT EXECUTE ON FUNCTION release_scheduled, schedule_stall TO countersign_relay;
GRANT SELECT (number, due_at, attempt_at, payload_version, event_id, contract_id, destination, tenant_scope,
    aggregate_type, aggregate_id, failure, schedule_key, created_by) ON outbox_scheduled
   TO countersign_reader, countersign_operator;
GRANT DELETE ON outbox_scheduled TO countersign_operator;
GRANT EXECUTE ON FUNCTION scheduled_document, send_scheduled_now, restore_scheduled TO countersign_operator;

-- Retired contracts.
GRANT SELECT (retired_reason) ON outbox_route TO countersign_operator;
GRANT EXECUTE ON FUNCTION set_retirement TO countersign_operator;
GRANT EXECUTE ON FUNCTION is_retired TO countersign_relay, countersign_reader, countersign_operator;

-- Logs of destinations whose broker is PostgreSQL. Only the relay, which reads payloads anyway, may read one.
GRANT EXECUTE ON FUNCTION log_batch, log_end, read_log, log_offset_at, log_retention, lease_log, release_log,
    log_offset_until, log_position, record_lost_events
   TO countersign_relay;
GRANT EXECUTE ON FUNCTION is_log TO countersign_relay, countersign_consumer, countersign_operator;
GRANT EXECUTE ON FUNCTION take_over_subscription, leave_topic, transfer_stored_records TO countersign_consumer;
GRANT EXECUTE ON FUNCTION leave_log TO countersign_operator;

-- The size of the tables.
GRANT EXECUTE ON FUNCTION table_bytes TO countersign_relay, countersign_operator, countersign_reader;
