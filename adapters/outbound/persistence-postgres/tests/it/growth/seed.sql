-- {events} events of `shop-events`, one per second from two days ago, in batches of one to three that were delivered an hour ago.
-- Each aggregate has five events. One in ten was resent, and all are indexed and reconciled.
INSERT INTO outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version, vouched,
                          contract_id, event_id, partition_key_text, envelope_sha256, envelope_bytes)
SELECT n, n, now() - interval '2 days' + n * interval '1 second', 0, first_lane, 1, true, 'shop.order.placed', 'e-' || n,
       encode(sha256(int4send(n / 5)), 'hex'), '',
       format('{"envelopeVersion":1,"eventId":"e-%s","contractId":"shop.order.placed","payloadVersion":1,'
              '"logicalDestination":"shop-events","aggregate":{"type":"order","id":"order-%s","sequence":%s,"eventIndex":0},'
              '"contentType":"application/json","payload":{}}', n, n / 5, n)::bytea
  FROM outbox_destination, generate_series(1, {events}) AS n WHERE destination = 'shop-events';
SELECT setval('outbox_position', {events});

INSERT INTO outbox_topic (destination, incarnation, topic) VALUES ('shop-events', 1, 'shop.events');
INSERT INTO outbox_window (window_id, phase, lane, first_position, last_position, written_at, positions, offsets)
SELECT int4send(first), phase, first_lane, first, first + size - 1, now() - interval '1 hour' + first * interval '1 ms', list, list
  FROM (SELECT n + skip AS first, size, number_list(n + skip) || substring('\x0202'::bytea FOR size - 1) AS list
          FROM generate_series(1, {events}, 6) AS n, (VALUES (0, 1), (1, 2), (3, 3)) AS sizes (skip, size) OFFSET 0) AS batch,
       unnest('{OPENED,SETTLED}'::text[]) AS phase, outbox_destination
 WHERE destination = 'shop-events' ORDER BY first, phase;
UPDATE outbox_topic SET last_seen_tick = DEFAULT;
INSERT INTO outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id, written_at)
SELECT n, 'READY', 'shop.order.placed', 'shop-events', 'system', 'order-' || n / 5, now() - interval '1 hour'
  FROM generate_series(10, {events}, 10) AS n;
INSERT INTO outbox_account (destination, consumer_id, checked_below, closed_below, closing_below)
VALUES ('shop-events', '', {events} + 1, {events} + 1, {events} + 1);
SELECT index_history(1000);
SET default_statistics_target = 10;
{analyze};

-- A live worker has e-102 in flight, in one batch with the newest event. The events from e-101 to e-108 are in each other state.
INSERT INTO outbox_worker (token, worker, workers, leaving, lease_until) VALUES ('w', 'w', 1, false, now() + interval '1 hour');
UPDATE outbox_lane SET owner = 'w', owned_since = now() - interval '1 day';
INSERT INTO outbox_waiting (part, lane, bytes, position) SELECT 0, lane, 1, position FROM outbox_event WHERE position IN (101, 102);
INSERT INTO outbox_window (window_id, phase, lane, first_position, last_position, positions)
SELECT 'in flight', 'OPENED', lane, 102, {events}, number_list(102) || number_list({events} - 102) FROM outbox_event WHERE position = 102;
INSERT INTO outbox_delivery (position, state, contract_id, destination, tenant_scope, aggregate_id)
SELECT 102 + n, state, 'shop.order.placed', 'shop-events', 'system', 'order-' || (102 + n) / 5
  FROM unnest('{EXHAUSTED,HOLD,SKIPPED,COMPENSATED,LEGACY_RECORDED_UNVERIFIED,LEGACY_ACCEPTED_UNVERIFIED}'::text[])
       WITH ORDINALITY AS states (state, n);
INSERT INTO outbox_parked SELECT partition_key_text, position, true FROM outbox_event WHERE position IN (103, 104);
