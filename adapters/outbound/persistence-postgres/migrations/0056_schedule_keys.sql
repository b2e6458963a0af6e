-- Schedule keys, and the evidence that reconciliation and retirement need about scheduled events.
SET LOCAL search_path = countersign, pg_temp;

-- An application's own name for a pending event.
ALTER TABLE outbox_scheduled ADD IF NOT EXISTS schedule_key text COLLATE "C";
CREATE UNIQUE INDEX IF NOT EXISTS outbox_scheduled_key ON outbox_scheduled (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL;

-- The content of an unexplained record, as `explains_record` compares it.
ALTER TABLE outbox_discrepancy ADD IF NOT EXISTS fingerprint text;

-- Uses of a contract version that `outbox_event` does not show: schedules, and appends whose events were deleted. Writers only
-- insert rows, so that they never wait for each other, and retention deletes all but each version's latest.
CREATE TABLE IF NOT EXISTS outbox_contract_use (
    used_at         timestamptz NOT NULL,
    id              uuid        NOT NULL DEFAULT gen_random_uuid(),
    payload_version integer     NOT NULL,
    contract_id     text COLLATE "C" NOT NULL,
    PRIMARY KEY (contract_id, payload_version, used_at, id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
