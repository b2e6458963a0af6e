-- Detects a contract whose events keep failing, and compensates such events in bulk. To compensate an event is to
-- replace it with a new one that has the same payload: under a later version if it was invalid, or under the same
-- version if it was too old to send.
--
-- Entry points, and their callers:
-- - `failing_contracts`: the status.
-- - `compensation_candidates`, `select_expired`, `envelopes_to_validate` and `has_cdc_guard`: the preview of a
--   compensation.
-- - `join_writers` and `replace_event`: the running compensation.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - Some parameters call an event's position `place`. An envelope's header is everything but the payload.
-- - `outbox_delivery` has a row only for an event that has failed or been acted on. Its state is EXHAUSTED (the relay
--   gave up), HOLD (it must not be sent), READY (queued again) or COMPENSATED, among others. No row counts as
--   generation 1 and row version 0. `resent_at` is set once a published event was queued again.
-- - A bulk action (`outbox_bulk`) applies one operator action to many events, its items, after a preview.
SET LOCAL search_path = countersign, pg_temp;

-- Lists the contracts of which a large share of events has failed. The sample is a contract's last 100 events up to its
-- latest failed one, so the result stands until operators resolve them. A row describes the longest tail of the sample
-- in which at least ten events, and a quarter, have failed: `failed` of its `events`, the oldest of them with
-- `failure_class`. Events that an operator held have no class, and do not count.
CREATE OR REPLACE FUNCTION failing_contracts()
    RETURNS TABLE (destination text, contract_id text, failure_class text, failed bigint, events bigint)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH suspect AS MATERIALIZED (
        -- The ten contracts with the most failures, among the latest 10,000 of each state.
        SELECT d.contract_id, min(d.destination) AS destination, max(d.position) AS latest
          FROM unnest(ARRAY['EXHAUSTED', 'HOLD']) AS wanted (state)
         -- BETWEEN selects the index by state. With an equality, the primary key would give this order
         -- too, and be read whole.
         CROSS JOIN LATERAL (SELECT * FROM outbox_delivery d WHERE d.state BETWEEN wanted.state AND wanted.state
                              ORDER BY d.state DESC, d.position DESC LIMIT 10000) AS d
         WHERE d.failure_class IS NOT NULL
         GROUP BY d.contract_id HAVING count(*) >= 10 ORDER BY count(*) DESC LIMIT 10
    )
    SELECT s.destination COLLATE "default", s.contract_id COLLATE "default",
           tail.failure_class, tail.failed, tail.events
      FROM suspect s
     -- The sample, newest first. The search gives up after 300 ms.
     CROSS JOIN LATERAL search_events(jsonb_build_object('contract', s.contract_id), cursor => s.latest + 1,
                                      newest_first => true, most => 100, patience => '300 ms') AS sample
     CROSS JOIN LATERAL (
            -- Each failed event ends a tail: `events` is its place in the sample, and `failed` its place among the
            -- failed ones. Take the longest tail that qualifies.
            SELECT * FROM (
                SELECT d.failure_class, row_number() OVER (ORDER BY e.number) AS failed, e.number AS events
                  FROM unnest(sample.positions) WITH ORDINALITY AS e (position, number)
                  JOIN outbox_delivery d USING (position)
                 WHERE d.state IN ('EXHAUSTED', 'HOLD') AND d.failure_class IS NOT NULL) AS counted
             WHERE counted.failed >= 10 AND 4 * counted.failed >= counted.events
             ORDER BY counted.events DESC LIMIT 1) AS tail
     ORDER BY 1, 2;
END $$;

-- Returns whether a failed event is within a bulk action's `filter`, whose members are optional: `aggregate`, `tenants`,
-- and `before` in Unix microseconds.
CREATE OR REPLACE FUNCTION is_within_filter(failed outbox_delivery, filter jsonb) RETURNS boolean LANGUAGE sql STABLE
RETURN (filter ->> 'aggregate' IS NULL OR failed.aggregate_id = filter ->> 'aggregate')
   AND (filter ->> 'tenants' IS NULL OR filter -> 'tenants' ? failed.tenant_scope)
   AND (filter ->> 'before' IS NULL OR extract(epoch FROM failed.written_at) * 1000000 < (filter ->> 'before')::bigint);

-- Lists the candidates for a compensation to `version`, which are a contract's events of lower versions:
-- - first those that have `failed` validation;
-- - then those that may fail it once the relay checks them: the parked and pending ones that are not `vouched`, which
--   means that their writer has not validated them.
-- If the filter of the action `bulk` narrows the failed events, the others are limited to their ordering keys. It reads
-- up to `most` rows of each of the three tables. `maybe_sent` marks an event that consumers may already have.
CREATE OR REPLACE FUNCTION compensation_candidates(contract text, version integer, most integer, bulk text DEFAULT NULL)
    RETURNS TABLE (event_position bigint, failed boolean, maybe_sent boolean, bytes integer, delivery_generation bigint,
                   row_version bigint)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    WITH wanted AS MATERIALIZED (
        SELECT filter, num_nonnulls(filter ->> 'aggregate', filter ->> 'tenants', filter ->> 'before') > 0 AS is_narrow
          FROM (SELECT (SELECT filter::jsonb FROM outbox_bulk WHERE bulk_id = bulk)) AS stored (filter)
    ), invalid AS MATERIALIZED (
        SELECT position FROM outbox_delivery d
         WHERE state = 'HOLD' AND failure_class = 'INVALID_PAYLOAD' AND contract_id = contract
           AND is_within_filter(d, (SELECT filter FROM wanted))
         ORDER BY position LIMIT most
    ), keys AS MATERIALIZED (
        SELECT DISTINCT partition_key_text FROM invalid JOIN outbox_event USING (position)
    )
    SELECT e.position, c.failed,
           -- A null lane means that another system publishes the event.
           e.lane IS NULL OR d.resent_at IS NOT NULL AS maybe_sent,
           octet_length(e.envelope_bytes) AS bytes,
           coalesce(d.delivery_generation, 1), coalesce(d.row_version, 0)
      FROM (SELECT position, true FROM invalid
            UNION ALL
            (SELECT position, false FROM outbox_parked
              WHERE NOT (SELECT is_narrow FROM wanted) OR partition_key_text IN (TABLE keys) LIMIT most)
            UNION ALL
            (SELECT position, false FROM outbox_waiting LIMIT most)) AS c (position, failed)
      JOIN outbox_event e USING (position) LEFT JOIN outbox_delivery d USING (position)
     WHERE e.contract_id = contract AND e.payload_version < version
       AND (c.failed OR (NOT e.vouched AND coalesce(d.state, 'READY') = 'READY'))
       AND (NOT (SELECT is_narrow FROM wanted) OR e.partition_key_text IN (TABLE keys))
     ORDER BY c.failed DESC, e.position
$$;

-- Returns whether the history of batches proves that no relay began to send the event at `place`. A batch (the events
-- of one send) is recorded as OPENED before it is sent, and the record is kept as long as its events. Events from
-- before `outbox_reconciliation.start_position` never qualify.
CREATE OR REPLACE FUNCTION was_never_sent(place bigint) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    lanes integer[] := ARRAY(SELECT lane FROM outbox_event WHERE position = place AND lane IS NOT NULL);
BEGIN
    -- An event that has changed lanes may have been in any lane of its destination.
    IF EXISTS (SELECT FROM outbox_placement WHERE position = place) THEN
        lanes := ARRAY(SELECT l.lane FROM outbox_lane own JOIN outbox_lane l USING (destination)
                        WHERE own.lane = lanes[1]);
    END IF;
    RETURN lanes <> '{}'
       AND NOT EXISTS (SELECT FROM outbox_reconciliation WHERE start_position > place)
       AND NOT EXISTS (SELECT FROM outbox_delivery WHERE position = place AND resent_at IS NOT NULL)
       -- No batch whose range includes the position lists it. `numbers` decodes the packed list.
       AND NOT EXISTS (SELECT FROM unnest(lanes) AS each_lane, batches_between(each_lane, place, place) AS b
                        WHERE b.phase = 'OPENED' AND place = ANY (numbers(b.positions)));
END $$;

-- Lists an ordering key's parked events after a position that have expired: they have failed as too old, or are pending
-- at the age at which a relay fails them. That is three quarters (`GIVE_UP_AFTER` in the Rust code) of the contract's
-- requeue horizon: how long after its append an event may still be sent. It has no settings, so that it is inlined.
CREATE OR REPLACE FUNCTION expired_successors(key text, after bigint) RETURNS TABLE ("position" bigint)
    LANGUAGE sql STABLE
AS $$
    SELECT p.position FROM countersign.outbox_parked p
     WHERE p.partition_key_text = key AND p.position > after
       AND (SELECT CASE WHEN d.state <> 'READY' THEN (d.state, d.failure_class) = ('EXHAUSTED', 'TOO_OLD')
                        ELSE greatest(e.created_at, d.appended_at, d.resent_at) + c.requeue_horizon * 0.75 <= now() END
              FROM countersign.outbox_event e JOIN countersign.outbox_contract c USING (contract_id, payload_version)
              LEFT JOIN countersign.outbox_delivery d ON d.position = e.position
             WHERE e.position = p.position)
$$;

-- Gives a new bulk compensation its items: up to `most` events of a contract that failed as too old, and as many
-- expired successors of any contract. `left_out` counts those that it omits because they may have been sent, and
-- `examples` has the first 20 of their ids. `more` means that a limit was reached.
CREATE OR REPLACE FUNCTION select_expired(
    bulk text, contract text, most integer, OUT left_out bigint, OUT examples text[], OUT more boolean
) LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off
AS $$
    WITH failed AS MATERIALIZED (
        SELECT position FROM outbox_delivery d
         WHERE state = 'EXHAUSTED' AND failure_class = 'TOO_OLD' AND contract_id = contract
           AND is_within_filter(d, (SELECT filter::jsonb FROM outbox_bulk WHERE bulk_id = bulk))
         ORDER BY position LIMIT most
    ), successors AS MATERIALIZED (
        SELECT s.position
          FROM (SELECT partition_key_text AS key, min(position) AS first FROM failed JOIN outbox_event USING (position)
                 GROUP BY 1) AS k
         CROSS JOIN LATERAL (SELECT * FROM expired_successors(k.key, k.first) ORDER BY 1) AS s LIMIT most
    ), judged AS MATERIALIZED (
        SELECT position, was_never_sent(position) AS unsent FROM (TABLE failed UNION TABLE successors) AS candidates
    ), items AS (
        INSERT INTO outbox_bulk_item (bulk_id, position, delivery_generation, row_version)
        SELECT bulk, position, coalesce(d.delivery_generation, 1), coalesce(d.row_version, 0)
          FROM judged LEFT JOIN outbox_delivery d USING (position) WHERE unsent
    )
    SELECT (SELECT count(*) FROM judged WHERE NOT unsent) AS left_out,
           ARRAY(SELECT event_id FROM judged JOIN outbox_event USING (position) WHERE NOT unsent
                  ORDER BY position LIMIT 20) AS examples,
           most IN ((SELECT count(*) FROM failed), (SELECT count(*) FROM successors)) AS more
$$;

-- Returns envelopes for validation, provided that the latest audit row is a compensation's, and that this transaction
-- wrote it (`xmin`). `envelope` is null if it does not match its hash.
CREATE OR REPLACE FUNCTION envelopes_to_validate(positions bigint[])
    RETURNS TABLE (event_position bigint, payload_version integer, prevalidated boolean, envelope bytea)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT e.position, e.payload_version, e.vouched,
           CASE WHEN e.envelope_sha256 = sha256(E'ca-skeleton.messaging.envelope.v1\\000'::bytea
                                                || int4send(octet_length(e.envelope_bytes)) || e.envelope_bytes)
                THEN e.envelope_bytes END
      FROM outbox_event e
     WHERE e.position = ANY (positions)
       AND (SELECT a.act IN ('compensate', 'select_compensation') AND a.xmin = pg_current_xact_id()::xid
              FROM outbox_audit a ORDER BY a.number DESC LIMIT 1)
$$;

-- Takes the lock that every append holds, by drawing a position that stays unused. It must come before the lanes'
-- locks, because a change that blocks appends (`hold_appends`) takes them in that order.
CREATE OR REPLACE FUNCTION join_writers() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT nextval('outbox_position') $$;

-- Returns whether a CDC connector's trigger forbids updates of events, which `replace_event` needs. After a cutover to
-- polling it does until the connector is removed.
CREATE OR REPLACE FUNCTION has_cdc_guard() RETURNS boolean LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$ SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'outbox_event'::regclass AND tgname = 'cdc_production_guard'
                        AND tgenabled <> 'D') $$;

-- Returns the hash that `append` stores with an envelope.
CREATE OR REPLACE FUNCTION envelope_hash(envelope bytea) RETURNS bytea LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN sha256(E'ca-skeleton.messaging.envelope.v1\\000'::bytea || int4send(octet_length(envelope)) || envelope);

-- Returns the replacement's id, a UUID of version 8 that depends only on the failed event. After a restore, a repeated
-- compensation therefore produces the same event, and inboxes ignore it.
CREATE OR REPLACE FUNCTION replacement_id(failed_sha256 bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    digits text := left(encode(sha256(E'countersign.replacement.v1\\000'::bytea || failed_sha256), 'hex'), 32);
BEGIN
    -- The 13th digit is the version, and the 17th the variant.
    RETURN overlay(overlay(digits PLACING '8' FROM 13) PLACING '8' FROM 17)::uuid;
END $$;

-- Returns the first event index after a failed event's own that its aggregate has not used with the same sequence. The
-- sequence, ordering key and index are unique together, so the replacement cannot reuse the failed event's.
CREATE OR REPLACE FUNCTION free_event_index(failed outbox_event) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    RETURN (SELECT e.aggregate_event_index + 1::bigint FROM outbox_event e
             WHERE (e.aggregate_sequence, e.partition_key_text) = (failed.aggregate_sequence, failed.partition_key_text)
               AND e.aggregate_event_index >= failed.aggregate_event_index
               AND NOT EXISTS (SELECT FROM outbox_event n
                                WHERE (n.aggregate_sequence, n.partition_key_text, n.aggregate_event_index)
                                    = (e.aggregate_sequence, e.partition_key_text, e.aggregate_event_index + 1::bigint))
             ORDER BY e.aggregate_event_index LIMIT 1);
END $$;

-- Returns why a failed event cannot be replaced by one of the version `target` with this id and event
-- index, or null if it can.
CREATE OR REPLACE FUNCTION replacement_obstacle(
    failed outbox_event, delivery outbox_delivery, target outbox_contract, its_lane integer, header json,
    replacement text, index bigint
) RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
DECLARE
    place   bigint := failed.position;
    expired boolean := target.payload_version = failed.payload_version;
BEGIN
    RETURN CASE
        -- Another system published it, it was published before, it may have been sent, or it is no longer queued.
        WHEN failed.lane IS NULL
          OR delivery.resent_at IS NOT NULL
          OR (expired AND NOT was_never_sent(place))
          OR NOT EXISTS (SELECT FROM outbox_parked WHERE position = place
                          UNION ALL SELECT FROM outbox_waiting WHERE lane = its_lane AND position = place)
            THEN 'consumers may already have the event; skip it, or compensate it with an event of your own'
        WHEN failed.envelope_sha256 <> envelope_hash(failed.envelope_bytes)
            THEN 'the stored envelope does not match its hash; find out what modified it'
        -- The erasure would not look at the new position.
        WHEN EXISTS (SELECT FROM outbox_erasure job WHERE job.state = 'RUNNING' AND erasure_covers(job, header))
            THEN 'an erasure of the event''s aggregate or tenant is running; if the event remains, '
                 'preview the compensation again'
        WHEN (SELECT retired_reason IS NOT NULL FROM outbox_route r
               WHERE (r.contract_id, r.payload_version) = (target.contract_id, target.payload_version))
            THEN 'the replacement''s contract version is retired; preview the compensation again with another version'
        WHEN has_cdc_guard()
            THEN 'a CDC connector guards the outbox; run `countersign cdc remove`, then preview the compensation again'
        -- The index must fit an integer column.
        WHEN index > 2147483647 OR EXISTS (SELECT FROM outbox_event WHERE event_id = replacement)
            THEN 'the replacement''s id or event index is not available; '
                 'compensate the event with an event of your own' END;
END $$;

-- Returns a failed envelope with a new id, version and event index, and with the failed event as its cause. It has the
-- layout of `append`. The members of `header`, which is the failed envelope's, keep their original JSON text.
CREATE OR REPLACE FUNCTION replacement_envelope(failed bytea, header json, id text, version integer, index bigint)
    RETURNS bytea LANGUAGE plpgsql STABLE
AS $$
DECLARE
    new_header text := format(
        '{"envelopeVersion":1,"eventId":"%s","contractId":%s,"payloadVersion":%s,"logicalDestination":%s,'
        '"aggregate":{"type":%s,"id":%s,"sequence":%s,"eventIndex":%s},'
        '"occurredAt":%s,"correlationId":%s,"causationId":%s%s',
        id, header -> 'contractId', version, header -> 'logicalDestination',
        header #> '{aggregate,type}', header #> '{aggregate,id}', header #> '{aggregate,sequence}', index,
        header -> 'occurredAt', header -> 'correlationId', header -> 'eventId',
        ',"tenantId":' || (header -> 'tenantId')::text);
BEGIN
    -- The rest of the envelope, from `contentType` to the end of the payload, is copied byte for byte.
    RETURN convert_to(new_header, 'UTF8') || substring(failed FROM position(',"contentType":'::bytea IN failed));
END $$;

-- Fails the next expired event of the failed one's ordering key after `place`. It would otherwise be released, and
-- sent under its old id before its own turn comes.
CREATE OR REPLACE FUNCTION fail_expired_successor(failed outbox_event, place bigint, target outbox_contract)
    RETURNS void LANGUAGE plpgsql SET search_path FROM CURRENT
AS $$
BEGIN
    INSERT INTO outbox_delivery AS d (position, state, certainty, failure_class, reason, contract_id, destination,
                                      tenant_scope, aggregate_id)
    SELECT e.position, 'EXHAUSTED', 'INDETERMINATE', 'TOO_OLD',
           'the event expired while it was parked behind an older event', e.contract_id, target.destination,
           coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}'
      FROM outbox_event e, CAST(head(e.envelope_bytes) AS json) AS header
     WHERE e.position = (SELECT * FROM expired_successors(failed.partition_key_text, place) ORDER BY 1 LIMIT 1)
        ON CONFLICT (position) DO UPDATE
       SET state = excluded.state, certainty = excluded.certainty, failure_class = excluded.failure_class,
           reason = excluded.reason, row_version = d.row_version + 1, written_at = excluded.written_at
     WHERE d.state = 'READY';
END $$;

-- Updates what refers to a failed event that the bulk action `bulk` has moved to make room for its replacement.
CREATE OR REPLACE FUNCTION follow_moved_event(bulk text, old_position bigint, new_position bigint) RETURNS void
    LANGUAGE plpgsql
AS $$
BEGIN
    -- A legal hold covers both events.
    INSERT INTO outbox_legal_hold (position, held_at)
    SELECT new_position, held_at FROM outbox_legal_hold WHERE position = old_position;

    -- Another bulk action selected the failed event, and must not act on its replacement.
    UPDATE outbox_bulk_item SET position = new_position
     WHERE position = old_position AND bulk_id = ANY (ARRAY(
            SELECT b.bulk_id FROM outbox_bulk b
             WHERE b.bulk_id <> bulk AND b.state IN ('PREVIEWED', 'RUNNING', 'PAUSED')
               AND b.done_to < old_position));

    -- A shadow connector, which publishes as a trial, captures only inserts, so it cannot prove a replacement.
    DELETE FROM outbox_cdc_pending
     WHERE connector = ANY (ARRAY(SELECT id FROM outbox_cdc_connector))
       AND position IN (old_position, new_position);
END $$;

-- Replaces the unsent event at `place`, an item of a running bulk compensation, with its payload under the new version,
-- or under the same version if the event has expired. Returns the id in `replacement`, or a `refusal` that says why
-- nothing was changed. The caller has locked the lanes and writes the audit row.
--
-- Relays of every release, republishing and reconciliation order an aggregate's events by position. The replacement
-- therefore takes over the position, and the failed event moves to a new one. `created_at` stays with the position,
-- because `position_at` needs it to ascend; `outbox_delivery.appended_at` has the real times.
CREATE OR REPLACE FUNCTION replace_event(bulk text, place bigint, OUT replacement text, OUT refusal text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    failed          outbox_event;
    delivery        outbox_delivery;
    target          outbox_contract;
    header          json;
    new_index       bigint;
    new_envelope    bytea;
    is_expired      boolean;
    first_append_at timestamptz;
    event_lane      integer := (SELECT lane FROM outbox_event_lane WHERE position = place);
BEGIN
    -- This lock blocks other writers of the audit log. No erasure can start from here on, because that is audited.
    LOCK TABLE outbox_audit_turn IN EXCLUSIVE MODE;

    -- Read the failed event, and the contract version that its replacement gets.
    SELECT * INTO STRICT failed FROM outbox_event WHERE position = place;
    SELECT * INTO delivery FROM outbox_delivery WHERE position = place;
    SELECT c.* INTO STRICT target
      FROM outbox_bulk b JOIN outbox_bulk_item i USING (bulk_id), outbox_contract c
     WHERE b.bulk_id = bulk AND b.state = 'RUNNING' AND i.position = place
       AND c.contract_id = failed.contract_id
       AND c.payload_version = coalesce((b.filter::jsonb ->> 'toVersion')::integer, failed.payload_version);

    is_expired := target.payload_version = failed.payload_version;
    first_append_at := coalesce(delivery.appended_at, failed.created_at);
    header := head(failed.envelope_bytes);

    -- Choose the replacement's id and event index, and check that nothing stands in the way.
    replacement := replacement_id(failed.envelope_sha256);
    new_index := free_event_index(failed);
    refusal := replacement_obstacle(failed, delivery, target, event_lane, header, replacement, new_index);
    IF refusal IS NOT NULL THEN
        replacement := NULL;
        RETURN;
    END IF;

    -- The replacement takes over the position, with its place in the queue. It stays prevalidated (`vouched`) only
    -- under the same version, and its delivery deadline (`since`) restarts.
    new_envelope := replacement_envelope(failed.envelope_bytes, header, replacement, target.payload_version, new_index);
    UPDATE outbox_event
       SET event_id = replacement, payload_version = target.payload_version, aggregate_event_index = new_index,
           vouched = vouched AND is_expired, envelope_bytes = new_envelope,
           envelope_sha256 = envelope_hash(new_envelope), created_by = session_user
     WHERE position = place;

    DELETE FROM outbox_delivery WHERE position = place;
    UPDATE outbox_parked SET blocks = target.ordered WHERE position = place;
    UPDATE outbox_waiting SET bytes = octet_length(new_envelope), since = clock_timestamp()
     WHERE lane = event_lane AND position = place;

    -- The failed event moves to a new position, and is resolved there.
    failed.position := nextval('outbox_position');
    failed.created_at := clock_timestamp();
    INSERT INTO outbox_event VALUES (failed.*);

    -- The first row keeps the failed event's history at its new position. The second is the replacement's. Each has its
    -- event's real append time: `failed.created_at` is the present by now.
    INSERT INTO outbox_delivery (position, delivery_generation, row_version, state, certainty, failure_class, reason,
                                 contract_id, destination, tenant_scope, aggregate_id, appended_at, failures)
    VALUES (failed.position, coalesce(delivery.delivery_generation, 1), coalesce(delivery.row_version, 0) + 1,
            'COMPENSATED', delivery.certainty, delivery.failure_class, delivery.reason, failed.contract_id,
            target.destination, coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}',
            first_append_at, event_failures(delivery)),
           (place, 1, 0, 'READY', NULL, NULL, NULL, failed.contract_id, target.destination,
            coalesce(header ->> 'tenantId', 'system'), header #>> '{aggregate,id}', failed.created_at, NULL);

    IF is_expired THEN
        PERFORM fail_expired_successor(failed, place, target);
    END IF;

    PERFORM follow_moved_event(bulk, old_position => place, new_position => failed.position);

    -- A new revision makes the lane's worker discard what it has fetched, so it cannot fail the replacement by mistake.
    UPDATE outbox_lane SET revision = revision + 1 WHERE lane = event_lane;
    -- Return the replacement, and the events parked behind it, to the queue.
    PERFORM release_scope(failed.partition_key_text);
END $$;
