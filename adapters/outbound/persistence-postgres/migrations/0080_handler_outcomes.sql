-- Lets a worker's handler postpone or reject its event, and keeps a stored record's time and an inbox's retention.
-- No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- `postponed_for` and `is_final` qualify the failure in `inbox_request`, which 0.2.0's `serve` reads without them.
ALTER TABLE inbox_claim
    ADD claimed_at    timestamptz,
    -- The worker, if it has handlers that run outside a transaction.
    ADD worker        uuid,
    ADD postponed_for interval,
    ADD is_final      boolean NOT NULL DEFAULT false;

ALTER TABLE inbox_hold
    -- The record's timestamp, in milliseconds since the Unix epoch.
    ADD record_time        bigint,
    -- When the handler last asked to get the event again.
    ADD postponed_until    timestamptz,
    -- The first postponement plus the whole retry schedule. One that ends later is reported.
    ADD postponement_limit timestamptz;

-- The inbox's setting when it stored the receipt. A receipts-only schema already has the column.
ALTER TABLE inbox_receipt ADD IF NOT EXISTS retention interval NOT NULL DEFAULT '60 days';

-- How many events a subscription has dead-lettered in each minute because their handlers rejected them.
CREATE TABLE inbox_rejection (
    consumer_id text COLLATE "C",
    minute      timestamptz,
    records     bigint NOT NULL DEFAULT 1,
    PRIMARY KEY (consumer_id, minute)
) WITH (vacuum_truncate = off);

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
       failures -> -1 ->> 'status' AS last_status, failures -> -1 ->> 'reason' AS last_reason,
       -- Scheduled because its handler asked for that. A failure that 0.2.0 stores afterwards has a later `retry_at`.
       (retry_at <= postponed_until) IS TRUE AS is_postponed,
       (retry_at <= postponed_until AND postponed_until > postponement_limit) IS TRUE AS is_postponed_too_long
  FROM inbox_hold;
