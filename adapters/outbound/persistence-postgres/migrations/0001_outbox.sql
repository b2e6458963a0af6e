-- The outbox: events, who waits, and the lanes that they leave through. The rules are those of
-- docs/protocol.md. Every file states its search path, so that it means the same in any session.
CREATE SCHEMA IF NOT EXISTS countersign;
SET LOCAL search_path = countersign, pg_temp;

-- One row. It changes only while no open transaction has appended: see `hold_appends`.
CREATE TABLE outbox_gate (
    only_row  boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    store_id  uuid    NOT NULL DEFAULT gen_random_uuid(),
    admission text    NOT NULL DEFAULT 'OPEN' CHECK (admission IN ('OPEN', 'FROZEN')),
    epoch     bigint  NOT NULL DEFAULT 1 CHECK (epoch >= 1),
    authority text    NOT NULL DEFAULT 'POLLING_V2'
        CHECK (authority IN ('LEGACY_POLLING', 'POLLING_V2', 'CDC'))
);
INSERT INTO outbox_gate DEFAULT VALUES;

-- Where events go. Another topic or number of partitions is a new binding, with lanes of its own.
CREATE TABLE outbox_destination (
    destination           text COLLATE "C" NOT NULL PRIMARY KEY,
    binding_revision      integer NOT NULL CHECK (binding_revision >= 1),
    topic                 text    NOT NULL,
    partitions            integer NOT NULL CHECK (partitions >= 1),
    first_lane            integer NOT NULL,
    maximum_payload_bytes integer NOT NULL CHECK (maximum_payload_bytes >= 1),
    -- Whether events name their tenants (A8).
    tenants               text    NOT NULL CHECK (tenants IN ('optional', 'required', 'forbidden'))
);

-- What an event promises. A published version never changes.
CREATE TABLE outbox_contract (
    contract_id     text COLLATE "C" NOT NULL,
    payload_version integer  NOT NULL CHECK (payload_version >= 1),
    destination     text COLLATE "C" NOT NULL REFERENCES outbox_destination,
    aggregate_type  text     NOT NULL,
    ordered         boolean  NOT NULL,
    -- No inbox has to remember an event for longer.
    requeue_horizon interval NOT NULL CONSTRAINT requeue_horizon_is_30_days_at_most CHECK (requeue_horizon <= '30 days'),
    sensitivity     text     NOT NULL,
    schema_sha256   text     NOT NULL,
    schema          text     NOT NULL,
    published_at    timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (contract_id, payload_version)
);

-- All that an append must know, in one row: looking it up in three tables would cost as much as writing the event.
-- `first_lane` is null while another authority publishes. `key_part` is what the contract adds to a record key.
CREATE TABLE outbox_route (
    contract_id           text COLLATE "C" NOT NULL,
    payload_version       integer NOT NULL,
    open                  boolean NOT NULL,
    first_lane            integer,
    partitions            integer NOT NULL,
    maximum_payload_bytes integer NOT NULL,
    tenants               text    NOT NULL,
    destination           text    NOT NULL,
    aggregate_type        text    NOT NULL,
    schema_sha256         text    NOT NULL,
    key_part              bytea   NOT NULL,
    PRIMARY KEY (contract_id, payload_version),
    FOREIGN KEY (contract_id, payload_version) REFERENCES outbox_contract ON DELETE CASCADE
);

-- Keeps the routes as the gate, the destinations and the contracts say. One at a time, so that a contract which is
-- published during a freeze is frozen too.
CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    LOCK TABLE outbox_route IN SHARE ROW EXCLUSIVE MODE;
    MERGE INTO outbox_route r USING (
        SELECT c.contract_id, c.payload_version, g.admission = 'OPEN' AS open,
               CASE WHEN g.authority = 'POLLING_V2' THEN d.first_lane END AS first_lane,
               d.partitions, d.maximum_payload_bytes, d.tenants, c.destination, c.aggregate_type, c.schema_sha256,
               int4send(octet_length(c.destination)) || convert_to(c.destination, 'UTF8')
                   || int4send(octet_length(c.aggregate_type)) || convert_to(c.aggregate_type, 'UTF8') AS key_part
          FROM outbox_contract c JOIN outbox_destination d USING (destination) CROSS JOIN outbox_gate g
    ) AS now ON r.contract_id = now.contract_id AND r.payload_version = now.payload_version
    WHEN NOT MATCHED THEN INSERT VALUES (now.*)
    WHEN MATCHED AND (r.open, r.first_lane, r.partitions, r.maximum_payload_bytes, r.tenants)
       IS DISTINCT FROM (now.open, now.first_lane, now.partitions, now.maximum_payload_bytes, now.tenants) THEN UPDATE
     SET open = now.open, first_lane = now.first_lane, partitions = now.partitions,
         maximum_payload_bytes = now.maximum_payload_bytes, tenants = now.tenants;
    RETURN NULL;
END $$;
CREATE TRIGGER route AFTER UPDATE ON outbox_gate FOR EACH STATEMENT EXECUTE FUNCTION route();
CREATE TRIGGER route AFTER UPDATE ON outbox_destination FOR EACH STATEMENT EXECUTE FUNCTION route();
CREATE TRIGGER route AFTER INSERT ON outbox_contract FOR EACH STATEMENT EXECUTE FUNCTION route();

-- The part of the outbox that belongs to one partition of one destination's binding (L1). `owner` is the
-- token of a worker in `outbox_worker`; acts of operators raise `revision` (L6).
CREATE TABLE outbox_lane (
    lane             integer NOT NULL PRIMARY KEY,
    destination      text COLLATE "C" NOT NULL REFERENCES outbox_destination,
    binding_revision integer NOT NULL,
    partition        integer NOT NULL,
    owner            bytea,
    owned_since      timestamptz,
    revision         bigint  NOT NULL DEFAULT 0,
    UNIQUE (destination, binding_revision, partition)
);
-- What somebody read before another had the lane says nothing any more.
CREATE FUNCTION change_owner() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.revision := OLD.revision + 1;
    RETURN NEW;
END $$;
CREATE TRIGGER change_owner BEFORE UPDATE OF owner ON outbox_lane FOR EACH ROW
    WHEN (NEW.owner IS DISTINCT FROM OLD.owner) EXECUTE FUNCTION change_owner();

-- What an event says never changes, and what else is known of it stands in its envelope. No lane: another
-- authority than this outbox publishes it.
CREATE SEQUENCE outbox_position;
CREATE TABLE outbox_event (
    position              bigint  NOT NULL PRIMARY KEY,
    aggregate_sequence    bigint  NOT NULL,
    created_at            timestamptz NOT NULL,
    aggregate_event_index integer NOT NULL,
    lane                  integer,
    payload_version       integer NOT NULL,
    vouched               boolean NOT NULL,
    contract_id           text COLLATE "C" NOT NULL,
    event_id              text COLLATE "C" NOT NULL CONSTRAINT outbox_event_identity UNIQUE,
    partition_key_text    text COLLATE "C" NOT NULL,
    traceparent           text,
    tracestate            text,
    envelope_sha256       bytea   NOT NULL,
    envelope_bytes        bytea   NOT NULL,
    -- The login that appended, also where a function or another role did it for that one.
    created_by            text    NOT NULL DEFAULT session_user,
    -- The sequence first: where it is the event's position, new entries are neighbours.
    CONSTRAINT outbox_event_order UNIQUE (aggregate_sequence, partition_key_text, aggregate_event_index)
);

-- Who waits to be sent. Rows come and go with every event, so the table has eight parts by age, of which
-- an emptied one is truncated: a snapshot that is held for hours keeps no dead rows in the way. `part` is
-- `position >> 16 & 7`; a column costs an insert less than an expression.
-- `bytes` is the envelope's size; `since` is set when an operator let the event wait anew.
CREATE TABLE outbox_waiting (
    part     integer NOT NULL,
    lane     integer NOT NULL,
    bytes    integer NOT NULL,
    position bigint  NOT NULL,
    since    timestamptz
) PARTITION BY LIST (part);
DO $$
BEGIN
    FOR part IN 0..7 LOOP
        EXECUTE format('CREATE TABLE outbox_waiting_%s PARTITION OF outbox_waiting FOR VALUES IN (%s)
            WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000,
                  autovacuum_vacuum_cost_delay = 0)', part, part);
        EXECUTE format('CREATE UNIQUE INDEX ON outbox_waiting_%s (lane, position)', part);
    END LOOP;
END $$;
