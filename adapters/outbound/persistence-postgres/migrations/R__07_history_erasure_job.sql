-- Erases the events of an aggregate or a tenant, and the copies that consumers have stored. A `job` is a row of
-- `outbox_erasure`. It advances in bounded steps, one per transaction. In the state COUNTING it makes a preview, and is
-- then PREVIEWED. One operator makes it APPROVED, and another RUNNING. It goes through these phases, and is then DONE:
--
--   START    `start_erasure`        deletes scheduled events and the queued rows of adopted tables.
--   EVENTS   `erase_events`         replaces the events with markers.
--   OFFSETS  `list_erased_offsets`  lists where Kafka still has their records.
--   RECORDS  `erase_records`        deletes consumers' stored records.
--   REQUESTS `step_erasure`         waits for the requests that may be in flight with an erased event.
--   SOURCES  `advance_erasure`      deletes the rows of adopted tables, and calls `finish_erasure`.
--
-- Most functions change a job in memory, and `step_erasure` saves it. Its columns are:
-- - The subject: `aggregate_id`, `aggregate_type` and `tenant_scope`, of which a null matches any. The id may be
--   personal data, so only `aggregate_sha256` outlives the job. That hash is null if the job erases a whole tenant.
-- - `next_position`: the cursor. COUNTING and EVENTS move it down, and OFFSETS moves it up.
-- - `preview` and `erased`: counts of `events`, `undelivered` ones among them, events kept by `legalHolds`,
--   `heldRecords` (stored records) and, in `erased`, `sourceRows`.
-- - `matches`: the preview's events by tenant and aggregate type.
-- - `awaited`: for each subscription, the number of events that it has not finished.
-- - `offsets`: the number of its rows in `outbox_erased_offset`, which lists the topic records that it cannot delete.
-- - `waiting_for` and `remaining`: text for the operators about what delays it, and what it cannot erase.
-- - `discards_undelivered`: whether it may erase a pending or unfinished event. Otherwise it waits for the event.
-- - `request_timeout` and `settles_at`: how long, and until when, the phase REQUESTS lasts. They are null without it.
--
-- Entry point: `advance_erasure`, which the relay's erasure job and `countersign erasures follow` call. The phases'
-- functions are in R__07_history_erasure_phase_*.sql, and R__07_history_erasure_subject.sql finds what a job erases.
--
-- Terms:
-- - An aggregate is the entity that an event is about, such as one order. An event without a tenant has `system`.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - An undelivered event is READY, or has failed (EXHAUSTED or HOLD).
-- - A log is a topic that is kept in PostgreSQL instead of Kafka.
-- - A stored record is a consumer's copy of a record that is held, is retrying, or waits behind one of its key.
-- - A marker (`outbox_erased_event`) stays in place of an erased event. A legal hold keeps an event from being erased.
-- - An adopted table is an application's own outbox table, whose rows become events by a `mapping` of its columns.
-- - Layout 1 is the tables of Countersign's prototype, whose events can be imported.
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

-- Finds those of the `candidates` whose erasure takes them from a subscription that has not finished them. It
-- adds their numbers to `awaited`, by subscription, and returns their `positions`.
CREATE OR REPLACE FUNCTION count_awaited(INOUT awaited jsonb, candidates bigint[], OUT positions bigint[])
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
BEGIN
    WITH lost AS MATERIALIZED (
        SELECT * FROM awaited_events(candidates) AS a
         WHERE NOT EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = a.event_position)
    )
    SELECT add_counts(awaited, (SELECT jsonb_object_agg(consumer, count)
                                  FROM (SELECT consumer, count(*) FROM lost GROUP BY consumer) AS counts)),
           ARRAY(SELECT DISTINCT event_position FROM lost)
      INTO awaited, positions;
END $$;

-- Takes one step of the preview. It counts a page of the job's events and, after the last page, its scheduled events
-- and stored records.
CREATE OR REPLACE FUNCTION count_erasure(INOUT job outbox_erasure) LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    page record;
    lost record;
BEGIN
    -- The first page starts at the largest bigint.
    job.next_position := coalesce(job.next_position, 9223372036854775807);
    page := erasure_page(job);
    lost := count_awaited(job.awaited, page.positions);
    job.awaited := lost.awaited;

    WITH event AS MATERIALIZED (
        SELECT concat_ws(' ', coalesce(s.head::json ->> 'tenantId', 'system'),
                         s.head::json #>> '{aggregate,type}') AS name,
               s.state IN ('READY', 'EXHAUSTED', 'HOLD') OR s.position = ANY (lost.positions) AS undelivered,
               EXISTS (SELECT FROM outbox_legal_hold h WHERE h.position = s.position) AS has_legal_hold
          FROM outbox_status s WHERE s.position = ANY (page.positions)
         UNION ALL
        SELECT tenant_scope || ' ' || aggregate_type AS name, true AS undelivered, false AS has_legal_hold
          FROM erasure_schedules(job) WHERE page.next IS NULL
    )
    SELECT add_counts(job.preview, jsonb_build_object(
               'events', count(*) FILTER (WHERE NOT has_legal_hold),
               'legalHolds', count(*) FILTER (WHERE has_legal_hold),
               'undelivered', count(*) FILTER (WHERE NOT has_legal_hold AND undelivered))),
           add_counts(job.matches, (SELECT jsonb_object_agg(name, count)
                                      FROM (SELECT name, count(*) FROM event GROUP BY name) AS groups))
      INTO job.preview, job.matches FROM event;

    job.next_position := page.next;
    IF page.next IS NULL THEN
        job.preview := job.preview || jsonb_build_object('heldRecords', (SELECT count(*) FROM erasure_records(job)));
        job.state := 'PREVIEWED';

        -- The erasure counts again when it deletes.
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

    -- These procedures compare or copy events, and would report an erased one as lost or bring it back.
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
        -- The job waits.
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
        -- The lower bound ends the wait if the clock was set back.
        job.waiting_for := format('the requests in flight to end, which takes up to %s seconds',
                                  ceil(extract(epoch FROM job.request_timeout)));
    ELSIF job.phase = 'REQUESTS' THEN
        -- `serve` may have offered an event that it had screened just before the erasure.
        PERFORM erase_requests(job);
        job.phase := 'SOURCES';
    END IF;

    UPDATE outbox_erasure
       SET (state, phase, next_position, batches_to, waiting_for, advanced_at, matches, preview, erased, offsets,
            awaited, remaining, request_timeout, settles_at)
         = (job.state, job.phase, job.next_position, job.batches_to, job.waiting_for, clock_timestamp(), job.matches,
            job.preview, job.erased, job.offsets, job.awaited, job.remaining, job.request_timeout, job.settles_at)
     WHERE erasure_id = id;
END $$;

-- Returns a sentence for the operators about each kind of copy that a job has not erased.
CREATE OR REPLACE FUNCTION erasure_notes(job outbox_erasure) RETURNS text[]
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    notes     text[] := '{}';
    consumers text;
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

    SELECT string_agg(DISTINCT d.consumer_id, ', ') INTO consumers
      FROM inbox_dead_letter d JOIN outbox_erased_event m USING (position) WHERE m.erasure_id = job.erasure_id;
    IF consumers IS NOT NULL THEN
        notes := notes || format('The dead-letter topics of these subscriptions have copies at unrecorded offsets: %s.',
                                 consumers);
    END IF;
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

    -- The timeout was for the old tables. The audit row must wait for its turn.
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
    job       outbox_erasure;
    adopted   outbox_adoption;
    view      jsonb;
    has_key   text;
    matches   text;
    statement text;
    deleted   bigint;
    total     bigint := 0;
    notes     text[] := '{}';
BEGIN
    SELECT * INTO job FROM outbox_erasure WHERE state IN ('COUNTING', 'RUNNING') AND (id IS NULL OR erasure_id = id)
     ORDER BY advanced_at LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF job.phase <> 'SOURCES' THEN
        PERFORM step_erasure(job.erasure_id);
        RETURN EXISTS (SELECT FROM outbox_erasure
                        WHERE state IN ('COUNTING', 'RUNNING') AND waiting_for IS NULL
                          AND (id IS NULL OR erasure_id = id));
    END IF;

    -- The phase SOURCES. A table that cannot be changed becomes a note for the operators.
    FOR adopted IN SELECT * FROM outbox_adoption WHERE erasure_row_key(job) IS NOT NULL ORDER BY name LOOP
        BEGIN
            -- A job may have only the hash of the key.
            IF erasure_row_key(job) = job.aggregate_sha256 THEN
                has_key := format('r.%I::text = $1', adopted.mapping #>> '{key,column}');
            ELSE
                has_key := format('sha256(convert_to(r.%I::text, ''UTF8'')) = $2', adopted.mapping #>> '{key,column}');
            END IF;
            matches := has_key || ' AND is_erasable_row($3, $4, row_columns(r.*))';

            -- If the mapping reads the table through a view, the rows are found there and deleted from the table.
            view := adopted.mapping -> 'view';
            IF view IS NULL THEN
                statement := format('DELETE FROM %s r WHERE %s', adopted.name::regclass, matches);
            ELSE
                statement := format('DELETE FROM %s WHERE %I = ANY (ARRAY(SELECT r.%I FROM %s r WHERE %s))',
                                    adopted.name::regclass, view ->> 'tableColumn', view ->> 'rowColumn',
                                    (view ->> 'name')::regclass, matches);
            END IF;

            EXECUTE statement USING job.aggregate_id, erasure_row_key(job), job.aggregate_type, adopted.mapping;
            GET DIAGNOSTICS deleted = ROW_COUNT;
            total := total + deleted;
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

    PERFORM finish_erasure(job.erasure_id, total, notes);
    RETURN true;
END $$;
