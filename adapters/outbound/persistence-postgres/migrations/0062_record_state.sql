-- Defines the state of a stored record for every count, list, selection and health rule. No table is read or rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- Stored records without payloads and response bodies. For operators a released record is still held, because it can fail
-- again. Filter by the `is_` columns, which use the partial indexes.
CREATE OR REPLACE VIEW inbox_stored_record AS
SELECT CASE WHEN released THEN 'RELEASED' WHEN trouble IS NOT NULL THEN 'HELD' WHEN retry_at IS NOT NULL THEN 'RETRYING' ELSE 'QUEUED' END AS state,
       trouble IS NOT NULL AS is_held,
       trouble IS NULL AND retry_at IS NOT NULL AS is_retrying,
       -- Retrying, or released and in backoff after another failure.
       retry_at IS NOT NULL AND (trouble IS NULL OR released) AS is_scheduled,
       consumer_id, effect_generation, topic, partition, record_offset, scope, tenant_scope, event_id, contract_id,
       trouble, reason, released, held_by_operator, row_version, came, stored_at, attempts, retry_at,
       (failures -> 0 ->> 'at')::timestamptz AS first_failed_at,
       failures -> -1 ->> 'status' AS last_status, failures -> -1 ->> 'reason' AS last_reason
  FROM inbox_hold;
