-- Imports the tables of Countersign's prototype (layout 1) into the current ones. plan.sql has put each event's
-- position (its number in the outbox) and new state into `layout1_plan`. The caller adds the prepared audit rows.
--
-- Copy the events. One in a LEGACY state belongs to another publisher, and gets no lane. A trigger queues each event
-- that has a lane, so those that are not pending are then removed from the queue again.
INSERT INTO outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, payload_version,
                          vouched, contract_id, event_id, partition_key_text, traceparent, tracestate,
                          envelope_sha256, envelope_bytes)
SELECT position, aggregate_sequence, created_at, aggregate_event_index, iif(state LIKE 'LEGACY%', NULL, 0),
       payload_version, false,
       contract_id, event_id, partition_key_text, traceparent, tracestate, envelope_sha256, envelope_bytes
  FROM layout1_plan JOIN layout1_outbox_event USING (event_id) ORDER BY position;
DELETE FROM outbox_waiting WHERE position IN (SELECT position FROM layout1_plan WHERE state <> 'READY');

-- A requeued event's deadline counts from its requeue.
UPDATE outbox_waiting SET since = d.created_at
  FROM layout1_plan p JOIN layout1_outbox_delivery d ON d.event_id = p.event_id AND d.delivery_generation = p.generation
 WHERE p.position = outbox_waiting.position AND p.generation > 1;

-- Park the failed events. A parked row at position 0 marks an ordering key as paused ("fenced" in layout 1).
INSERT INTO outbox_parked (partition_key_text, position, blocks)
SELECT partition_key_text, position, ordering_required FROM layout1_plan JOIN layout1_outbox_event USING (event_id)
 WHERE state IN ('EXHAUSTED', 'HOLD')
 UNION ALL
SELECT subject, 0, true FROM outbox_claim_fence WHERE kind = 'ORDERING_SCOPE';

-- Only an event that has failed or was requeued gets a delivery row. READY there also stands for delivered. An event
-- that was being sent (CLAIMED) may have reached the broker, so its outcome is INDETERMINATE.
INSERT OR REPLACE INTO outbox_delivery (position, delivery_generation, row_version, state, certainty, failure_class,
                                        reason, contract_id, destination, tenant_scope, aggregate_id, written_at)
SELECT position, generation, d.row_version, replace(p.state, 'DELIVERY_RECORDED', 'READY'),
       iif(has_failed, iif(d.state = 'CLAIMED', 'INDETERMINATE', last_outcome_certainty), NULL),
       iif(has_failed, class, NULL),
       iif(has_failed, 'layout 1 recorded ' || last_failure_class || ' at stage ' || last_failure_stage, NULL),
       contract_id, e.logical_destination_id, tenant_scope, aggregate_id, coalesce(terminal_at, updated_at)
  FROM (SELECT *, state NOT IN ('READY', 'DELIVERY_RECORDED') AS has_failed FROM layout1_plan) AS p
  JOIN layout1_outbox_event e ON e.event_id = p.event_id
  JOIN layout1_outbox_delivery d ON d.event_id = p.event_id AND d.delivery_generation = p.generation
  LEFT JOIN layout1_class ON old = last_failure_class
 WHERE has_failed OR generation > 1;

-- Each attempt becomes a batch of one event in the batch history. Its OPENED row lists the event, and its result does
-- so only if the broker accepted it. The offset is N from a reference `journal:N`, or else -1 for unknown.
INSERT INTO outbox_window (window_id, phase, first_position, last_position, written_at, positions, offsets,
                           producer, certainty, failure_class, reason)
SELECT CAST(position || ' ' || publication_attempt_id AS BLOB),
       CASE observation_type WHEN 'ATTEMPT_ADMITTED' THEN 'OPENED' WHEN 'OUTCOME_OBSERVED' THEN 'SETTLED'
            ELSE 'LATE' END,
       listed, listed, observed_at, iif(listed IS NULL, '[]', json_array(listed)),
       CASE WHEN acceptance_certainty = 'ACCEPTED'
            THEN json_array(iif(provider_record_reference GLOB 'journal:[0-9]*',
                                CAST(substr(provider_record_reference, 9) AS INTEGER), -1))
            WHEN acceptance_certainty IS NOT NULL THEN '[]' END,
       producer_generation, nullif(acceptance_certainty, 'ACCEPTED'), class,
       'layout 1 recorded ' || failure_class || ' at stage ' || failure_stage
  FROM (SELECT position, o.*, iif(coalesce(acceptance_certainty, 'ACCEPTED') = 'ACCEPTED', position, NULL) AS listed
          FROM layout1_plan JOIN outbox_delivery_attempt_observation o USING (event_id) WHERE state NOT LIKE 'LEGACY%')
  LEFT JOIN layout1_class ON old = failure_class;

INSERT INTO outbox_legal_hold (position)
SELECT position FROM layout1_plan JOIN layout1_outbox_legal_hold USING (event_id);

-- Copy the pauses. That of a single event has become the state HOLD.
INSERT INTO outbox_fence (kind, name)
SELECT replace(kind, 'ORDERING_SCOPE', 'SCOPE'), subject FROM outbox_claim_fence WHERE kind <> 'EVENT';

INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, applied_at)
SELECT consumer_id, effect_generation, tenant_scope, event_id, document_sha256, applied_at
  FROM layout1_inbox_consumption;

-- Continue after the last position, with the same publisher (`authority`), and frozen appends if they were not open.
UPDATE outbox_gate
   SET position = (SELECT coalesce(max(position), 0) FROM layout1_plan), epoch = e.epoch_id, authority = e.authority,
       admission = iif(a.state = 'OPEN', 'OPEN', 'FROZEN')
  FROM outbox_publication_epoch e, write_admission a WHERE e.state = 'ACTIVE';

-- Both audit tables, in the order of time. The hash chain dates rows itself: the original time is `recordedAt`.
CREATE TEMP TABLE layout1_audit AS
SELECT operator, reason_code, reason, reference, approval, lower(action) AS act, subject,
       json_patch(json_object('layout', 1,
                              'recordedAt', strftime('%Y-%m-%dT%H:%M:%fZ', recorded_at / 1e6, 'unixepoch')),
                  details) AS details
  FROM (SELECT audit_id, recorded_at, operator, reason_code, reason, reference, approval, action, subject,
               '{}' AS details
          FROM outbox_authority_audit
         UNION ALL
        SELECT disposition_id, recorded_at, operator, reason_code, reason, reference, approval, disposition, event_id,
               json_object('from', from_state, 'to', to_state, 'deliveryGeneration', delivery_generation,
                           'nextGeneration', next_generation, 'rowVersion', expected_row_version,
                           'compensatingEventId', compensating_event_id, 'recordKey', partition_key_text,
                           'envelopeSha256', lower(hex(envelope_sha256)),
                           'payloadSchemaSha256', lower(hex(payload_schema_hash)))
          FROM outbox_disposition_audit)
 ORDER BY recorded_at, audit_id;
