-- Delivered events at positions $1 to $2, of $3 in all, spread over the last 20 days. Each aggregate has ten events, as
-- far apart as possible. The newest tenth has been applied by one consumer.
WITH event AS (
    SELECT n, 'order-' || n % ($3 / 10) AS aggregate, format('00000000-0000-7000-8000-%s', lpad(to_hex(n), 12, '0')) AS id,
           current_date - interval '20 days' * (1 - n::float8 / $3) AS at
      FROM generate_series($1::bigint, $2::bigint) AS n
), stored AS (
    INSERT INTO countersign.outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version,
                                          vouched, contract_id, event_id, partition_key_text, envelope_sha256, envelope_bytes)
    SELECT n, n, at, 0, (SELECT min(lane) FROM countersign.outbox_lane), 1, false, 'shop.order.placed', id,
           encode(sha256(aggregate::bytea), 'hex'), sha256(id::bytea),
           format('{"envelopeVersion":1,"eventId":"%s","contractId":"shop.order.placed","payloadVersion":1,'
                  '"logicalDestination":"shop-events","aggregate":{"type":"order","id":"%s","sequence":%s,"eventIndex":0},'
                  '"occurredAt":"2026-01-31T03:00:00.000Z","correlationId":"%s","contentType":"application/json",'
                  '"payload":{"customer": "Ada", "total": "19.90", "lines": [{"sku": "tea", "quantity": 2}]}}',
                  id, aggregate, n, id)::bytea
      FROM event
), reconciled AS (
    -- These events have no delivery history.
    UPDATE countersign.outbox_reconciliation SET start_position = $2 + 1
), applied AS (
    INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256)
    SELECT 'billing', 0, 'system', id, sha256(id::bytea) FROM event WHERE n > $3 * 0.9
)
SELECT setval('countersign.outbox_position', $2)
