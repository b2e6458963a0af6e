-- Erases the events of an aggregate (the entity that they are about, such as one order) or of a tenant, and the copies
-- that consumers have stored. An event under a legal hold is kept.
--
-- Start at `advance_erasure`, at the end of this file. The relay's erasure job and `countersign erasures follow` call
-- it, and each call takes one bounded step in its own transaction.
--
-- A `job` is a row of `outbox_erasure`. Most functions change it in memory, and `step_erasure` saves it. Its subject is
-- `aggregate_id`, `aggregate_type` and `tenant_scope`, of which a null matches any. An event without a tenant has the
-- tenant `system`. The id may be personal data, so only `aggregate_sha256` outlives the job. That hash is null if the
-- job erases a whole tenant.
--
-- In the state COUNTING a job makes a preview, and is then PREVIEWED. One operator makes it APPROVED, and another
-- RUNNING. It goes through these phases, most of which are in R__07_history_erasure_phase_*.sql, and is then DONE:
--
--   START     `start_erasure`        deletes scheduled events and the queued rows of adopted tables.
--   EVENTS    `erase_events`         replaces the events with markers (`outbox_erased_event`).
--   OFFSETS   `list_erased_offsets`  lists where Kafka still has their records, and counts those in `offsets`.
--   RECORDS   `erase_records`        deletes the records that consumers have stored to deliver later.
--   REQUESTS  `step_erasure`         waits for the webhook requests that may be in flight with an erased event.
--   SOURCES   `advance_erasure`      deletes the rows of adopted tables, and calls `finish_erasure`.
--
-- An adopted table is an application's own outbox table, whose rows become events. A position is an event's number in
-- the outbox.
SET LOCAL search_path = countersign, pg_temp;

-- Adds two objects of counts, member by member.
CREATE OR REPLACE FUNCTION add_counts(counts jsonb, more jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE
AS $$
    SELECT counts || coalesce(jsonb_object_agg(key, coalesce((counts ->> key)::bigint, 0) + value::bigint), '{}')
      FROM jsonb_each(more)
$$;

-- Returns the scheduled events that an erasure covers.
-- The first branch finds one aggregate by its index. The second reads every row for a whole tenant, because there is no
-- index by tenant. It tests `aggregate_sha256`, because `aggregate_id` is also null once an aggregate's erasure has
-- ended. A null type or tenant in the erasure matches any, hence IS NOT FALSE.
CREATE OR REPLACE FUNCTION erasure_schedules(job outbox_erasure) RETURNS SETOF outbox_scheduled LANGUAGE sql STABLE
AS $$
    SELECT * FROM (SELECT * FROM countersign.outbox_scheduled WHERE aggregate_id = job.aggregate_id
                    UNION ALL
                   SELECT * FROM countersign.outbox_scheduled WHERE job.aggregate_sha256 IS NULL) AS s
     WHERE (aggregate_type = job.aggregate_type) IS NOT FALSE AND (tenant_scope = job.tenant_scope) IS NOT FALSE
$$;

-- Returns whether a job's aggregate has events, scheduled events or stored records, or had events that were erased.
CREATE OR REPLACE FUNCTION is_known_aggregate(job outbox_erasure) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN EXISTS (SELECT FROM unnest(aggregate_positions(job.aggregate_id)) AS candidate (position)
                     JOIN outbox_event e USING (position) WHERE erasure_covers(job, head(e.envelope_bytes)::json))
        OR EXISTS (SELECT FROM outbox_erased_event WHERE aggregate_sha256 = job.aggregate_sha256)
        OR EXISTS (SELECT FROM erasure_schedules(job))
        OR EXISTS (SELECT FROM erasure_records(job));
END $$;

-- Splits an aggregate that is written as the console and the CLI print it, `TYPE ID` or `TYPE ID of tenant TENANT`. An
-- id may contain spaces too, so the text is split only if no aggregate has it as its id, and one has those parts. The
-- parts must agree with any type and tenant that the job names.
CREATE OR REPLACE FUNCTION split_aggregate_name(job outbox_erasure) RETURNS outbox_erasure
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    tenant_suffix CONSTANT text := ' of tenant ([^ ]+)$';
    split         outbox_erasure := job;
BEGIN
    split.aggregate_type := split_part(job.aggregate_id, ' ', 1);
    split.aggregate_id := substring(regexp_replace(job.aggregate_id, tenant_suffix, '') FROM ' (.+)');
    split.tenant_scope := coalesce(substring(job.aggregate_id FROM tenant_suffix), job.tenant_scope);
    split.aggregate_sha256 := sha256(convert_to(split.aggregate_id, 'UTF8'));
    IF split.aggregate_id IS NULL OR split.aggregate_type <> job.aggregate_type
       OR split.tenant_scope <> job.tenant_scope THEN
        RETURN job;
    END IF;

    RETURN CASE WHEN NOT is_known_aggregate(job) AND is_known_aggregate(split) THEN split ELSE job END;
END $$;

-- Returns the `positions` of those `candidates` that a subscription has not finished, and will miss once they are
-- erased. `awaited` maps each subscription to its number of such events, and these are added to it.
CREATE OR REPLACE FUNCTION count_awaited(INOUT awaited jsonb, candidates bigint[], OUT positions bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    WITH unfinished AS MATERIALIZED (
        SELECT * FROM awaited_events(candidates) AS awaited_event
         WHERE NOT EXISTS (SELECT FROM outbox_legal_hold hold WHERE hold.position = awaited_event.event_position)
    )
    SELECT add_counts(awaited, (SELECT jsonb_object_agg(consumer, count)
                                  FROM (SELECT consumer, count(*) FROM unfinished GROUP BY consumer) AS counts)),
           ARRAY(SELECT DISTINCT event_position FROM unfinished)
      INTO awaited, positions;
END $$;

-- Takes one step of the preview. It counts a page of the job's events and, after the last page, its scheduled events
-- and stored records. It moves the cursor `next_position` down, and adds to these columns:
-- - `preview`: counts of `events`, `undelivered` ones among them, events kept by `legalHolds`, and `heldRecords`
--   (stored records). The column `erased` later gets the same counts for the real run.
-- - `matches`: the number of events for each tenant and aggregate type.
CREATE OR REPLACE FUNCTION count_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    largest_bigint CONSTANT bigint := 9223372036854775807;
    page       record;  -- The next events' `positions`, and the `next` cursor, which is null after the last page.
    unconsumed record;  -- The result of `count_awaited` for them.
BEGIN
    IF job.next_position IS NULL THEN
        job := split_aggregate_name(job);
        job.next_position := largest_bigint;
    END IF;

    page := erasure_page(job);
    unconsumed := count_awaited(job.awaited, page.positions);
    job.awaited := unconsumed.awaited;

    -- `head` is an event's JSON metadata. An event is undelivered if it is pending (READY), has failed (EXHAUSTED or
    -- HOLD), is unconsumed, or is still scheduled.
    WITH event AS MATERIALIZED (
        SELECT concat_ws(' ', coalesce(s.head::json ->> 'tenantId', 'system'),
                         s.head::json #>> '{aggregate,type}') AS tenant_and_type,
               s.state IN ('READY', 'EXHAUSTED', 'HOLD') OR s.position = ANY (unconsumed.positions) AS undelivered,
               EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS has_legal_hold
          FROM outbox_status s WHERE s.position = ANY (page.positions)
         UNION ALL
        SELECT tenant_scope || ' ' || aggregate_type AS tenant_and_type, true AS undelivered, false AS has_legal_hold
          FROM erasure_schedules(job) WHERE page.next IS NULL
    )
    SELECT add_counts(job.preview, jsonb_build_object(
               'events', count(*) FILTER (WHERE NOT has_legal_hold),
               'legalHolds', count(*) FILTER (WHERE has_legal_hold),
               'undelivered', count(*) FILTER (WHERE NOT has_legal_hold AND undelivered))),
           add_counts(job.matches, (SELECT jsonb_object_agg(tenant_and_type, count)
                                      FROM (SELECT tenant_and_type, count(*) FROM event
                                             GROUP BY tenant_and_type) AS groups))
      INTO job.preview, job.matches FROM event;

    job.next_position := page.next;
    IF page.next IS NULL THEN
        job.preview := job.preview || jsonb_build_object('heldRecords', (SELECT count(*) FROM erasure_records(job)));
        job.state := 'PREVIEWED';

        -- Turn `awaited` into notes for the operators, and reset it, because the phase EVENTS counts again.
        job.remaining := awaited_notes(job.awaited, true);
        job.awaited := '{}';
    END IF;
END $$;

-- Returns what a running job must wait for, or null. Nothing is deleted unless the audit log shows both operators.
CREATE OR REPLACE FUNCTION erasure_obstacle(job outbox_erasure) RETURNS text
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    IF (SELECT count(DISTINCT act) FROM outbox_audit
         WHERE subject = job.erasure_id
           AND (act, operator) IN (('approve_erasure', job.approved_by), ('apply_erasure', job.applied_by))) < 2 THEN
        RETURN 'an approval: the audit log does not show that two operators approved and applied it';
    END IF;

    -- A change of publisher (cutover), a table's adoption and an import of the prototype's tables (layout 1) all
    -- compare or copy events. They would report an erased one as lost, or bring it back.
    IF EXISTS (SELECT FROM cutover WHERE state IN ('RUNNING', 'ABORTING'))
       OR EXISTS (SELECT FROM outbox_adoption WHERE state = 'HOLDING')
       OR EXISTS (SELECT FROM layout1_import WHERE phase NOT IN ('SKIPPED', 'DONE')) THEN
        RETURN 'a cutover, an adoption or an import to finish';
    END IF;
    RETURN NULL;
END $$;

-- Takes one step of a job's preview, or of any phase before SOURCES, and saves its progress.
CREATE OR REPLACE FUNCTION step_erasure(id text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    job outbox_erasure;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure
     WHERE erasure_id = id AND state IN ('COUNTING', 'RUNNING') FOR NO KEY UPDATE;
    job.waiting_for := CASE WHEN job.state = 'RUNNING' THEN erasure_obstacle(job) END;

    IF job.state = 'COUNTING' THEN
        job := count_erasure(job);
    ELSIF job.waiting_for IS NOT NULL THEN
        -- Only save `waiting_for`, which tells the operators what delays the job.
        NULL;
    ELSIF job.phase = 'START' THEN
        job := start_erasure(job);
    ELSIF job.phase = 'EVENTS' THEN
        job := erase_events(job);
    ELSIF job.phase = 'OFFSETS' THEN
        job := list_erased_offsets(job);
    ELSIF job.phase = 'RECORDS' THEN
        job := erase_records(job);
    ELSIF job.phase = 'REQUESTS' AND clock_timestamp() BETWEEN job.settles_at - 2 * job.request_timeout
                                                           AND job.settles_at THEN
        -- The phase lasts for `request_timeout`, until `settles_at`. The lower bound ends it if the clock was set back.
        job.waiting_for := format('the requests in flight to end, which takes up to %s seconds',
                                  ceil(extract(epoch FROM job.request_timeout)));
    ELSIF job.phase = 'REQUESTS' THEN
        -- `countersign serve` may since have passed a worker an event that it had checked just before the erasure.
        PERFORM erase_requests(job);
        job.phase := 'SOURCES';
    END IF;

    UPDATE outbox_erasure
       SET (state, phase, next_position, batches_to, waiting_for, advanced_at, matches, preview, erased, offsets,
            awaited, remaining, request_timeout, settles_at, aggregate_id, aggregate_sha256, aggregate_type,
            tenant_scope)
         = (job.state, job.phase, job.next_position, job.batches_to, job.waiting_for, clock_timestamp(), job.matches,
            job.preview, job.erased, job.offsets, job.awaited, job.remaining, job.request_timeout, job.settles_at,
            job.aggregate_id, job.aggregate_sha256, job.aggregate_type, job.tenant_scope)
     WHERE erasure_id = id;
END $$;

-- Returns a sentence for the operators about each kind of copy that a job has not erased.
CREATE OR REPLACE FUNCTION erasure_notes(job outbox_erasure) RETURNS text[]
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    notes     text[] := '{}';
    dead_letter_owners text;
BEGIN
    IF (job.erased ->> 'legalHolds')::bigint > 0 THEN
        notes := notes
            || format('Events under a legal hold were kept: %s. Remove their holds and request another erasure.',
                      job.erased ->> 'legalHolds');
    END IF;

    notes := notes || awaited_notes(job.awaited, false);
    IF job.offsets > 0 THEN
        notes := notes || format('Kafka keeps the records that were sent, until their topics'' retention deletes them: '
                                 '%s.', job.offsets);
    END IF;

    SELECT string_agg(DISTINCT dead_letter.consumer_id, ', ') INTO dead_letter_owners
      FROM inbox_dead_letter dead_letter JOIN outbox_erased_event marker USING (position)
     WHERE marker.erasure_id = job.erasure_id;
    IF dead_letter_owners IS NOT NULL THEN
        notes := notes || format('The dead-letter topics of these subscriptions have copies at unrecorded offsets: %s.',
                                 dead_letter_owners);
    END IF;

    -- The session `operators` only records operator actions.
    IF EXISTS (SELECT FROM command_session WHERE session <> 'operators')
       OR EXISTS (SELECT FROM interaction_operation) THEN
        notes := notes || 'Command sessions and NATS operations keep their own inputs and results. '
                          'They name no aggregate or tenant, so they were not changed.'::text;
    END IF;

    IF EXISTS (SELECT FROM outbox_bulk WHERE filter::json ->> 'aggregate' = job.aggregate_id) THEN
        notes := notes || 'A bulk action selected this aggregate by its id. '
                          'That action and its audit rows keep the id, but no payload.'::text;
    END IF;
    RETURN notes;
END $$;

-- The end of the phase SOURCES. Removes the payloads of a job's events from the tables of layout 1, and completes the
-- job with an audit row. The caller has deleted `source_rows` rows from adopted tables, and names the tables that it
-- could not clear in `notes`.
CREATE OR REPLACE FUNCTION finish_erasure(id text, source_rows bigint, notes text[]) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '2s'
AS $$
DECLARE
    job      outbox_erasure;
    imported record;
BEGIN
    SELECT * INTO STRICT job FROM outbox_erasure
     WHERE erasure_id = id AND (state, phase) = ('RUNNING', 'SOURCES') FOR NO KEY UPDATE;

    imported := erase_imported_envelopes(job);
    source_rows := source_rows + imported.erased_rows;
    notes := notes || imported.notes || erasure_notes(job);

    -- Complete the job, and forget the aggregate's id.
    UPDATE outbox_erasure
       SET state = 'DONE', aggregate_id = NULL, finished_at = clock_timestamp(), remaining = notes,
           erased = add_counts(erased, jsonb_build_object('sourceRows', source_rows))
     WHERE erasure_id = id RETURNING * INTO job;

    -- The lock timeout was for the tables of layout 1. Audit writers take turns on a lock, and this one must wait.
    PERFORM set_config('lock_timeout', '0', true);
    INSERT INTO outbox_audit (operator, permission, reference, command_id, act, subject, details)
    VALUES (job.applied_by, 'outbox:disposition:destructive', job.reference, id, 'finish_erasure', id,
            jsonb_strip_nulls(job.erased || jsonb_build_object(
                'aggregateSha256', encode(job.aggregate_sha256, 'hex'), 'aggregateType', job.aggregate_type,
                'tenant', job.tenant_scope, 'requestedBy', job.requested_by, 'approvedBy', job.approved_by,
                'offsets', job.offsets, 'remaining', job.remaining)));
END $$;

-- Takes one step of the job `id` or, if that is null, of the one that has waited longest. Returns whether another step
-- is due at once. Adopted tables belong to applications and can run any code in triggers, so this function is not
-- SECURITY DEFINER, and deletes their rows with the caller's privileges.
CREATE OR REPLACE FUNCTION advance_erasure(id text) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    job           outbox_erasure;
    adopted       outbox_adoption;  -- Its `mapping` says how the table's columns make up an event.
    mapped_view   jsonb;
    key_condition text;
    row_condition text;
    statement     text;
    deleted       bigint;
    source_rows   bigint := 0;
    notes         text[] := '{}';
BEGIN
    SELECT * INTO job FROM outbox_erasure WHERE state IN ('COUNTING', 'RUNNING') AND (id IS NULL OR erasure_id = id)
     ORDER BY advanced_at LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    IF job.phase <> 'SOURCES' THEN
        PERFORM step_erasure(job.erasure_id);
        RETURN EXISTS (SELECT FROM outbox_erasure
                        WHERE state IN ('COUNTING', 'RUNNING') AND waiting_for IS NULL
                          AND (id IS NULL OR erasure_id = id));
    END IF;

    -- The phase SOURCES. `erasure_row_key` is the hash of the key that the job's rows have in adopted tables, and is
    -- null if it has none there. A table that cannot be changed becomes a note for the operators.
    FOR adopted IN SELECT * FROM outbox_adoption WHERE erasure_row_key(job) IS NOT NULL ORDER BY name LOOP
        BEGIN
            -- In the statement, $1 is the aggregate id, $2 the key's hash, $3 the aggregate type and $4 the mapping.
            -- The id is normally the key itself. For a key that is no valid id, the job knows only the hash.
            IF erasure_row_key(job) = job.aggregate_sha256 THEN
                key_condition := format('r.%I::text = $1', adopted.mapping #>> '{key,column}');
            ELSE
                key_condition := format('sha256(convert_to(r.%I::text, ''UTF8'')) = $2',
                                        adopted.mapping #>> '{key,column}');
            END IF;
            row_condition := key_condition || ' AND is_erasable_row($3, $4, row_columns(r.*))';

            -- If the mapping reads the table through a view, the rows are found there and deleted from the table.
            mapped_view := adopted.mapping -> 'view';
            IF mapped_view IS NULL THEN
                statement := format('DELETE FROM %s r WHERE %s', adopted.name::regclass, row_condition);
            ELSE
                statement := format('DELETE FROM %s WHERE %I = ANY (ARRAY(SELECT r.%I FROM %s r WHERE %s))',
                                    adopted.name::regclass, mapped_view ->> 'tableColumn', mapped_view ->> 'rowColumn',
                                    (mapped_view ->> 'name')::regclass, row_condition);
            END IF;

            EXECUTE statement USING job.aggregate_id, erasure_row_key(job), job.aggregate_type, adopted.mapping;
            GET DIAGNOSTICS deleted = ROW_COUNT;
            source_rows := source_rows + deleted;
        EXCEPTION
            -- These errors are temporary, so the step is repeated.
            WHEN transaction_rollback OR lock_not_available THEN
                RAISE;
            -- The server's own message may quote a value.
            WHEN OTHERS OR query_canceled THEN
                notes := notes || format('Rows of the adopted table %s could not be deleted (SQLSTATE %s). '
                                         'Delete those with this aggregate''s id in %I.',
                                         adopted.name, SQLSTATE, adopted.mapping #>> '{key,column}');
        END;
    END LOOP;

    PERFORM finish_erasure(job.erasure_id, source_rows, notes);
    RETURN true;
END $$;
