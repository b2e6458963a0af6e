-- Who may do what. The roles cannot log in: grant them to those that can.
SET LOCAL search_path = countersign, pg_temp;

DO $$
DECLARE
    role text;
BEGIN
    FOREACH role IN ARRAY ARRAY['business', 'relay', 'operator', 'reader'] LOOP
        -- Roles belong to the whole server: another database may have brought them, even just now.
        IF to_regrole('countersign_' || role) IS NULL THEN
            BEGIN
                EXECUTE format('CREATE ROLE countersign_%s NOLOGIN', role);
            EXCEPTION WHEN duplicate_object OR unique_violation THEN
                NULL;
            END;
        END IF;
    END LOOP;
END $$;

REVOKE ALL ON ALL TABLES IN SCHEMA countersign FROM PUBLIC;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA countersign FROM PUBLIC;
GRANT USAGE ON SCHEMA countersign
   TO countersign_business, countersign_relay, countersign_operator, countersign_reader;

-- Services append and consume, and see nothing.
GRANT EXECUTE ON FUNCTION append, refuse, consume TO countersign_business;

-- Whoever runs a release asks whether the schema has what it needs. Without `countersign migrate` nothing is written there.
DO $$
BEGIN
    IF to_regclass('countersign.migration') IS NOT NULL THEN
        GRANT SELECT ON countersign.migration TO countersign_relay, countersign_operator;
    END IF;
END $$;

-- Documents are read by the relay alone. It changes no event and no contract, and writes no window again.
GRANT SELECT ON outbox_gate, outbox_destination, outbox_contract, outbox_event, outbox_fence, outbox_open_lane
   TO countersign_relay;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_relay;
GRANT SELECT, INSERT ON outbox_window, outbox_parked TO countersign_relay;
GRANT SELECT, INSERT, UPDATE ON outbox_worker, outbox_delivery TO countersign_relay;
GRANT SELECT, UPDATE (owner, owned_since) ON outbox_lane TO countersign_relay;
GRANT EXECUTE ON FUNCTION tidy, head, revision_here TO countersign_relay;

-- People see where events stand, who was told what, and what was done.
GRANT SELECT ON outbox_status, outbox_audit, outbox_window, outbox_gate, outbox_destination, outbox_contract,
                outbox_fence, outbox_legal_hold
   TO countersign_reader, countersign_operator;
GRANT EXECUTE ON FUNCTION numbers, head TO countersign_reader, countersign_operator;

-- Operators decide about events, publish, and remove what is old; they read no payload without saying so, and no act is unwritten.
GRANT SELECT (position, event_id, lane, created_at, partition_key_text) ON outbox_event TO countersign_operator;
GRANT SELECT ON outbox_head TO countersign_operator;
GRANT SELECT, INSERT, UPDATE, DELETE ON outbox_delivery, outbox_parked, outbox_fence, outbox_legal_hold
   TO countersign_operator;
GRANT SELECT, DELETE ON outbox_waiting TO countersign_operator;
GRANT SELECT, INSERT, UPDATE ON outbox_destination TO countersign_operator;
GRANT SELECT, INSERT ON outbox_contract TO countersign_operator;
GRANT SELECT (lane, destination, binding_revision, partition, revision), INSERT, UPDATE (revision) ON outbox_lane
   TO countersign_operator;
GRANT SELECT, UPDATE ON outbox_gate TO countersign_operator;
GRANT INSERT ON outbox_audit TO countersign_operator;
GRANT EXECUTE ON FUNCTION hold_appends, publish_destination, publish_contract, partition_of, release_scope, position_at, document
   TO countersign_operator;
GRANT SELECT (number, lease_until) ON outbox_worker TO countersign_operator;
-- Retention belongs to whoever runs all the time, and to whoever decides.
GRANT EXECUTE ON FUNCTION remove_old TO countersign_relay, countersign_operator;
