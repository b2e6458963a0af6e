-- Each case has a name, statements that prepare it and stay in effect, and a step. The step is measured and rolled back, and
-- must return true.

-- case: failing contracts
-- step
SELECT count(*) = 0 FROM failing_contracts()

-- case: polling the schedule before many future events
INSERT INTO outbox_scheduled (number, due_at, attempt_at, payload_version, event_id, contract_id, destination, tenant_scope, aggregate_type,
                              aggregate_id, envelope_bytes, envelope_sha256)
SELECT n, '2100-01-01Z', '2100-01-01Z', 1, 's-' || n, 'shop.order.placed', 'shop-events', 'system', 'order', 'future-' || n % 100, '","payload":{}}', ''
  FROM generate_series(1, {events} / 2) AS n;
-- step
SELECT release_scheduled() IS NULL AND schedule_stall() IS NULL

-- case: moving due events before many future ones
UPDATE outbox_scheduled SET due_at = now(), attempt_at = now() WHERE number <= 50;
-- step
SELECT release_scheduled() = 50

-- case: erasing five old events
INSERT INTO outbox_erasure (erasure_id, state, aggregate_id, aggregate_sha256, requested_by, reference, phase, next_position)
VALUES ('x', 'COUNTING', 'order-7', sha256('order-7'), 'ada', 'INC-1', 'EVENTS', 1000000);
-- step
SELECT (list_erased_offsets(erase_events(job))).offsets = 5 FROM outbox_erasure job

-- case: previewing a republish of one old second
INSERT INTO outbox_bulk (bulk_id, disposition, filter, matched, scopes, waiting, canary, rate)
SELECT 'second', 'REMEDIATE_AND_REQUEUE', json_build_object('republish', json_build_object('since', micros, 'until', micros + 1000000)), 0, 0, 0, 0, 0
  FROM outbox_event, CAST(extract(epoch FROM created_at) * 1000000 AS bigint) AS micros WHERE position = 51;
-- step
SELECT (selected, matched) = (1, 4) FROM select_republish('second')

-- case: retention after lowering the period
-- step
SELECT remove_old('10 minutes', 500) = 500

-- case: retention before events that were delivered late
-- step
SELECT remove_old('2 hours', 500) = 0

-- case: retention past legal holds
INSERT INTO outbox_legal_hold (position) SELECT position FROM outbox_event;
-- step
SELECT remove_old('10 minutes', 500) = 0

-- case: retention with a contract's own period
SELECT publish_retention('{shop.order.placed}', '{1}', '{5 minutes}');
INSERT INTO outbox_retention_due SELECT '5 minutes', position FROM outbox_event;
-- step
SELECT remove_old('30 days', 500) = 0

-- case: finding what a subscription has lost
INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('billing', 'shop.events', 'g');
INSERT INTO inbox_partition (consumer_id, topic, partition, group_id, next_offset, truncated) VALUES ('billing', 'shop.events', 0, 'g', 1000000, false);
INSERT INTO inbox_filter (consumer_id, topic, number, contracts, from_offsets) VALUES ('billing', 'shop.events', 1, '{shop.order.placed}', '{0}');
-- step
SELECT count(*) = 3 FROM judge_consumption('shop-events', 'billing', false, '{1,2,3}') WHERE verdict = 'MISSING'

-- case: reconciling after a large loss
INSERT INTO outbox_discrepancy (position, destination, consumer_id, kind, event_id, generation)
SELECT position, 'shop-events', '', 'NOT_IN_TOPIC', event_id, 1 FROM outbox_event WHERE position % 2 = 0
 UNION ALL
SELECT 0, 'shop-events', '', 'UNEXPLAINED', 'lost-' || position, NULL FROM outbox_event WHERE position % 4 = 0;
-- step
SELECT reconcile('shop-events', false, 20)

-- case: retention past missing events
TRUNCATE outbox_legal_hold, outbox_retention_due;
-- step
SELECT removed BETWEEN 200 AND 250 AND more FROM retention_step('30 days', 500, 500)

-- case: the status after a large loss
-- step
SELECT (missing, unexplained) = ({events} / 2, {events} / 4) FROM reconciliation_status() WHERE destination = 'shop-events' AND consumer_id IS NULL

-- case: repairing the first events of a large loss
-- step
SELECT resent = 20 AND remaining > 0 AND republishes FROM repair_discrepancies('{}', 'repair', false, 20)

-- case: repairing one event of a large loss
-- step
SELECT resent = 1 FROM repair_discrepancies('{"event": "e-2000"}', 'repair', false, 5000)

-- case: acknowledging one event of a large loss
-- step
SELECT event_ids = '{e-2000}' FROM acknowledge_discrepancies('{"event": "e-2000"}')

-- case: repairing a large loss that is mostly past the requeue horizon
SET session_replication_role = replica;
UPDATE outbox_contract SET requeue_horizon = interval '2 days' - ({events} - 1000) * interval '1 second';
RESET session_replication_role;
-- step
SELECT resent = 20 AND past_horizon > 0 FROM repair_discrepancies('{}', 'repair', false, 20)

-- case: reconciling after a large loss, with statistics
ANALYZE outbox_discrepancy;
-- step
SELECT reconcile('shop-events', false, 20)
