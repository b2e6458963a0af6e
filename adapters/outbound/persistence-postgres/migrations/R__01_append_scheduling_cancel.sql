-- Finds and cancels scheduled events, which wait in `outbox_scheduled` until they are due. Both cancelling an event
-- and moving it to the outbox delete its row, so exactly one of them succeeds.
--
-- Entry points, and their callers:
-- - `cancel_scheduled` and `cancel_by_key`: applications.
-- - `is_scheduled`: an append, which must not use a scheduled event's id.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A schedule key is a name that the application chooses. A tenant has at most one pending event under each.
SET LOCAL search_path = countersign, pg_temp;

-- Locks the row of `key` and `tenant`, or of `id` if `key` is null. Returns the row's ctid in `place` and its tenant in
-- `tenant`, or nulls if there is no such row.
-- A query would miss a row that a concurrent transaction is inserting, so this inserts a placeholder and deletes it:
-- that waits for the other transaction, and fails with a serialization error if the caller's snapshot cannot see the
-- result. It also takes no predicate lock.
CREATE OR REPLACE FUNCTION lock_schedule(id text, key text, INOUT tenant text, OUT place tid) LANGUAGE plpgsql
    SET search_path FROM CURRENT SET enable_seqscan = off
AS $$
DECLARE
    placeholder_number CONSTANT bigint := 0;  -- A real row's `number` is at least 1.
    locked             outbox_scheduled;
BEGIN
    locked.schedule_key := key;
    locked.event_id := coalesce(id, gen_random_uuid()::text);
    locked.tenant_scope := tenant;
    locked.number := placeholder_number;
    -- These values only fill the NOT NULL columns.
    locked.due_at := 'infinity';
    locked.payload_version := 0;
    SELECT '', '', '', '', '', '', ''
      INTO locked.contract_id, locked.destination, locked.aggregate_type, locked.aggregate_id, locked.envelope_bytes,
           locked.envelope_sha256, locked.created_by;

    -- If the row exists, the update changes nothing, but locks it and returns its own `number`.
    IF key IS NULL THEN
        INSERT INTO outbox_scheduled AS s VALUES (locked.*) ON CONFLICT (event_id) DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    ELSE
        INSERT INTO outbox_scheduled AS s VALUES (locked.*)
            ON CONFLICT (schedule_key, tenant_scope) WHERE schedule_key IS NOT NULL DO UPDATE SET number = s.number
        RETURNING ctid, tenant_scope, number INTO place, tenant, locked.number;
    END IF;

    -- The placeholder was inserted, so there was no row.
    IF locked.number = placeholder_number THEN
        DELETE FROM outbox_scheduled WHERE ctid = place;
        place := NULL;
        tenant := NULL;
    END IF;
END $$;

-- Raises CS001 if a cancel that named no tenant, and found no event, has probably forgotten the tenant. `holder` is the
-- tenant of the event that has the id, if there is one. Under SERIALIZABLE it does not look for the key, because that
-- query's predicate lock would make transactions that cancel and schedule different keys abort each other.
CREATE OR REPLACE FUNCTION refuse_forgotten_tenant(key text, holder text) RETURNS void LANGUAGE plpgsql
AS $$
DECLARE
    cause text;
BEGIN
    IF key IS NOT NULL AND current_setting('transaction_isolation') <> 'serializable' THEN
        SELECT tenant_scope INTO holder FROM outbox_scheduled
         WHERE schedule_key = key AND tenant_scope <> 'system' LIMIT 1;
    END IF;

    IF (SELECT bool_and(tenants = 'required') FROM outbox_destination) THEN
        cause := 'this outbox requires a tenant on every event';
    ELSIF holder IS NOT NULL THEN
        cause := 'only a tenant has such a scheduled event';
    ELSE
        RETURN;
    END IF;
    RAISE EXCEPTION 'cannot cancel without a tenant, because %', cause USING ERRCODE = 'CS001',
        DETAIL = format('tenant_id: missing; %s. Pass the event''s tenant, or "system" for an event without one', cause);
END $$;

-- Deletes a tenant's pending event, by its key or else by its id, and returns whether there was one. Both null and
-- 'system' mean no tenant, but only null can be a mistake. `enable_seqscan` would make the scan of the few
-- destinations look costly enough to compile, hence `jit`.
CREATE OR REPLACE FUNCTION delete_schedule(id text, key text, tenant text) RETURNS boolean
    LANGUAGE plpgsql SET enable_seqscan = off SET jit = off
AS $$
DECLARE
    max_id_bytes CONSTANT integer := 96;
    scope        CONSTANT text := coalesce(tenant, 'system');
    locked       record;
BEGIN
    -- No event has such an id or tenant, and it might not fit into an index.
    IF (is_token(scope, max_id_bytes) AND (key IS NOT NULL OR is_token(id, max_id_bytes))) IS NOT TRUE THEN
        RETURN false;
    END IF;

    locked := lock_schedule(id, key, scope);
    -- An id is unique across tenants, so the locked row may be another tenant's.
    DELETE FROM outbox_scheduled WHERE ctid = locked.place AND locked.tenant = scope;
    IF FOUND THEN
        RETURN true;
    ELSIF tenant IS NULL THEN
        PERFORM refuse_forgotten_tenant(key, locked.tenant);
    END IF;
    RETURN false;
END $$;

-- Cancels a tenant's scheduled event. Returns true if this database will not send it, once the caller commits, and
-- false if it is not scheduled: it never was, or it has been cancelled or moved to the outbox. Without a tenant, it
-- raises CS001 if tenants are required, or if the event is a tenant's. The tenant 'system' says that there is none.
CREATE OR REPLACE FUNCTION cancel_scheduled(event_id text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(id => event_id, key => NULL, tenant => tenant_id) $$;

-- `cancel_scheduled` for the pending event of a key. It also raises CS001 for an invalid key.
CREATE OR REPLACE FUNCTION cancel_by_key(key text, tenant_id text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT delete_schedule(id => NULL, key => checked_schedule_key(key), tenant => tenant_id) $$;

-- Returns whether an event with this id is scheduled. Under SERIALIZABLE it locks instead of reading, because a query's
-- predicate lock would make transactions that both append and schedule abort each other. `enable_seqscan` keeps a plan
-- that was made for an empty table from scanning a full one.
CREATE OR REPLACE FUNCTION is_scheduled(id text) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off
AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN (countersign.lock_schedule(id, key => NULL, tenant => '')).place IS NOT NULL;
    END IF;
    PERFORM FROM countersign.outbox_scheduled WHERE event_id = id;
    RETURN FOUND;
END $$;
