-- Append the event in the same transaction as the business change: both commit, or neither does.
BEGIN;
-- INSERT INTO orders (id, customer, total) VALUES ('order-1', 'Ada', 19.90);
SELECT countersign.append('shop.order.placed', 'order-1', '{"customer": "Ada", "total": "19.90", "lines": [{"sku": "tea", "quantity": 2}]}');
COMMIT;

-- The id is text, and the payload is text or jsonb. Cast a uuid or integer id, and a json payload:
-- SELECT countersign.append('shop.order.placed', 42::text, json_build_object('customer', 'Ada', 'total', 19.90::text, 'lines', json_build_array())::text);
