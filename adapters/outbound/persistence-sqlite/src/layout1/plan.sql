-- Plans the import of the tables of Countersign's prototype (layout 1), which copy.sql carries out.
--
-- `layout1_plan` gets each event's position (its number in the outbox) and new state. An expired claim or a backoff is
-- simply pending (READY), and a pause ("fence") of one event becomes a HOLD. An event without a delivery row is
-- unverified if a system other than the relay (POLLING_V2) was to publish it.
CREATE TEMP TABLE layout1_plan (position INTEGER PRIMARY KEY, event_id TEXT NOT NULL, generation INTEGER, state TEXT);
INSERT INTO layout1_plan (event_id, generation, state)
SELECT e.event_id, d.delivery_generation,
       CASE WHEN d.state IN ('READY', 'RETRY_WAIT', 'CLAIMED')
            THEN iif(e.event_id IN (SELECT subject FROM outbox_claim_fence WHERE kind = 'EVENT'), 'HOLD', 'READY')
            WHEN d.state IS NOT NULL THEN d.state
            WHEN e.dispatch_authority <> 'POLLING_V2' THEN 'LEGACY_RECORDED_UNVERIFIED' END
  FROM layout1_outbox_event e
  LEFT JOIN layout1_outbox_delivery d ON d.event_id = e.event_id AND d.authority_status = 'CURRENT'
 -- Layout 1 sends a key's events by sequence. The running maximum keeps that order, and otherwise follows the time.
 ORDER BY max(e.created_at) OVER (PARTITION BY e.partition_key_text
                                  ORDER BY e.aggregate_sequence, e.aggregate_event_index),
          e.aggregate_sequence, e.aggregate_event_index, e.event_id;

-- The current name of each failure class. Classes without an equivalent become the catch-all.
CREATE TEMP TABLE layout1_class AS
SELECT old, iif(old IN ('INVALID_CONTRACT', 'INVALID_PAYLOAD', 'RECORD_INTEGRITY', 'RECORD_TOO_LARGE',
                        'DESTINATION_MISSING', 'DESTINATION_MISMATCH', 'UNAUTHORIZED', 'AUTHENTICATION_FAILED',
                        'TLS_FAILED', 'EVIDENCE_REFUSED', 'BROKER_UNAVAILABLE', 'DEADLINE_EXCEEDED', 'CLIENT_CLOSED'),
                old, 'UNKNOWN_PROVIDER_FAILURE') AS class
  FROM (SELECT last_failure_class AS old FROM layout1_outbox_delivery
         UNION SELECT failure_class FROM outbox_delivery_attempt_observation);
