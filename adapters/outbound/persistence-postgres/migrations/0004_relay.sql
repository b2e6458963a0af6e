-- What the relay writes down: who is alive, what was sent, and who is in trouble.
SET LOCAL search_path = countersign, pg_temp;

-- A worker's lease covers all its lanes, so that renewing it writes one row (L2). One that leaves takes no lanes. Its
-- `token` is a secret; `number` is not. `worker` names its process, which has so many `workers`.
CREATE TABLE outbox_worker (
    token       bytea   NOT NULL PRIMARY KEY,
    worker      text    NOT NULL,
    workers     smallint NOT NULL,
    lease_until timestamptz NOT NULL,
    leaving     boolean NOT NULL,
    number      bigint  NOT NULL GENERATED ALWAYS AS IDENTITY
);

-- Who was told what, and outlives the events by as long again (O3). `OPENED` stands before the first record leaves;
-- `SETTLED` names what was acknowledged; `LATE` is an acknowledgement after the lease, and changed nothing.
-- Positions and offsets are lists of differences; `numbers` reads them. `sent` is how much its worker had sent by then,
-- where a settled window adds to it: two of them tell what was sent in between.
CREATE TABLE outbox_window (
    window_id      bytea   NOT NULL,
    phase          text    NOT NULL CHECK (phase IN ('OPENED', 'SETTLED', 'LATE')),
    lane           integer NOT NULL,
    first_position bigint,
    last_position  bigint,
    written_at     timestamptz NOT NULL DEFAULT clock_timestamp(),
    positions      bytea   NOT NULL,
    offsets        bytea,
    producer       text,
    certainty      text,
    failure_class  text,
    reason         text,
    worker         bigint,
    sent           bigint,
    PRIMARY KEY (window_id, phase)
);
-- The windows around a position: few, since a lane is always read from the first event that waits.
CREATE INDEX outbox_window_around ON outbox_window (lane, last_position);
CREATE INDEX outbox_window_age ON outbox_window (written_at);
CREATE INDEX outbox_window_sent ON outbox_window (worker, written_at, sent) WHERE sent IS NOT NULL;

-- Events that are or were in trouble. READY: an operator let the event go again, in its next generation.
CREATE TABLE outbox_delivery (
    position            bigint  NOT NULL PRIMARY KEY,
    delivery_generation bigint  NOT NULL DEFAULT 1,
    row_version         bigint  NOT NULL DEFAULT 1,
    state               text    NOT NULL,
    certainty           text,
    failure_class       text,
    reason              text,
    contract_id         text COLLATE "C" NOT NULL,
    destination         text COLLATE "C" NOT NULL,
    tenant_scope        text COLLATE "C" NOT NULL,
    aggregate_id        text COLLATE "C" NOT NULL,
    written_at          timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX outbox_delivery_state ON outbox_delivery (state, position);
CREATE INDEX outbox_delivery_aggregate ON outbox_delivery (aggregate_id, position);
CREATE INDEX outbox_delivery_alike
    ON outbox_delivery (coalesce(failure_class, ''), destination, contract_id, tenant_scope, written_at)
 WHERE state IN ('EXHAUSTED', 'HOLD');

-- An event's document with an empty payload: all that it says of itself. One that somebody damaged says nothing, in the
-- same layout, so that its event can be held, shown and decided about like any other.
CREATE FUNCTION head(envelope bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    head text;
BEGIN
    BEGIN
        head := convert_from(substring(envelope FOR position(',"contentType":'::bytea IN envelope) - 1), 'UTF8')
             || ',"contentType":"application/json","payload":{}}';
    EXCEPTION WHEN data_exception THEN
        NULL;
    END;
    RETURN CASE WHEN head IS JSON OBJECT THEN head
                ELSE '{"envelopeVersion":1,"eventId":"unreadable","contractId":"unreadable.event","payloadVersion":1,'
                  || '"logicalDestination":"unreadable","aggregate":{"type":"unreadable","id":"unreadable","sequence":1,'
                  || '"eventIndex":0},"occurredAt":"1970-01-01T00:00:00.000Z","correlationId":"unreadable",'
                  || '"contentType":"application/json","payload":{}}' END;
END $$;

-- Who does not wait in its lane: an event in trouble, and those of its scope that came after it (T4). A
-- fenced scope has a row at position 0, before its first event. Unordered events block nobody.
CREATE TABLE outbox_parked (
    partition_key_text text COLLATE "C" NOT NULL,
    position           bigint  NOT NULL,
    blocks             boolean NOT NULL,
    PRIMARY KEY (partition_key_text, position)
);
CREATE INDEX outbox_parked_position ON outbox_parked (position);

-- What operators keep from being sent: every lane, a destination's, or one scope.
CREATE TABLE outbox_fence (
    kind text NOT NULL CHECK (kind IN ('EVERYTHING', 'DESTINATION', 'SCOPE')),
    name text COLLATE "C" NOT NULL,
    PRIMARY KEY (kind, name)
);

-- The lanes that may be sent to now: no fence stands before them, and this outbox is who publishes.
CREATE VIEW outbox_open_lane AS
SELECT l.* FROM outbox_lane l
 WHERE (SELECT authority FROM outbox_gate) = 'POLLING_V2'
   AND NOT EXISTS (SELECT FROM outbox_fence f
                    WHERE f.kind = 'EVERYTHING' OR f.kind = 'DESTINATION' AND f.name = l.destination);

-- A lane's revision as workers are told it (L8). A fail-over or a restore may forget acts and trouble, and count up to the
-- same number again; so it counts from the server's start, and from the table, which the restore of a dump makes anew.
CREATE FUNCTION revision_here(revision bigint) RETURNS bigint LANGUAGE sql STABLE
    RETURN revision + (date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint
         + ('outbox_lane'::regclass::oid::bigint << 24);

-- When each part of `outbox_waiting` may be tidied up again. Whoever does it has the row.
CREATE TABLE outbox_part (
    part  integer     NOT NULL PRIMARY KEY,
    after timestamptz NOT NULL DEFAULT '-infinity'
);
INSERT INTO outbox_part SELECT generate_series(0, 7);

-- Truncates emptied parts of `outbox_waiting`, and forgets workers that are long gone. While the relay is busy somebody
-- always reads the parts, for a moment: that is awaited. Whoever uses one for longer keeps it for now. Scopes that are
-- being released go on by a part.
CREATE FUNCTION tidy() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    number integer;
    part   regclass;
    empty  boolean;
    latest bigint;
    scope  record;
    most   bigint := 10000;
BEGIN
    IF EXISTS (SELECT FROM outbox_release) THEN
        -- In one order, like everybody who needs several.
        PERFORM FROM outbox_lane ORDER BY lane FOR NO KEY UPDATE;
        FOR scope IN SELECT * FROM outbox_release r
                      WHERE r.destination NOT IN (SELECT destination FROM outbox_draining) ORDER BY partition_key_text LOOP
            -- Each scope costs as much as a few events.
            most := most - 4 - release_scope(scope.partition_key_text, most, scope.done_to);
            EXIT WHEN most <= 0;
        END LOOP;
    END IF;
    DELETE FROM outbox_worker WHERE lease_until < clock_timestamp() - interval '1 day';
    -- Who reads next waits behind us.
    PERFORM set_config('lock_timeout', '20ms', true);
    FOR number IN SELECT p.part FROM outbox_part p WHERE p.after < clock_timestamp() ORDER BY p.part FOR UPDATE SKIP LOCKED LOOP
        part := format('outbox_waiting_%s', number);
        BEGIN
            CONTINUE WHEN pg_relation_size(part) = 0;
            EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
            SELECT last_value INTO latest FROM outbox_position;
            IF number <> latest >> 16 & 7 THEN
                CONTINUE WHEN NOT empty;
                EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', part);
                EXECUTE format('SELECT NOT EXISTS (SELECT FROM %s)', part) INTO empty;
                IF empty THEN
                    EXECUTE format('TRUNCATE %s', part);
                END IF;
                EXIT;
            END IF;
            -- Writers use it. With some thousands of dead rows, which each look of an idle relay would pass, it is left
            -- behind by drawing positions up to the next part without any, and truncated later. A writer that stays open
            -- keeps its part from that, so beside one not even a busy outbox fills a part, or comes round to that one.
            IF pg_relation_size(part) > 1 << 18 AND (empty OR EXISTS (
                SELECT FROM pg_locks drawn JOIN pg_locks own USING (virtualtransaction)
                 WHERE drawn.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                   AND drawn.relation = 'outbox_position'::regclass AND age(own.transactionid) > 1000
            )) THEN
                PERFORM nextval('outbox_position') FROM generate_series(latest & 65535, (
                    SELECT (min(ahead) << 16) - 1 FROM generate_series(1, 7) AS ahead
                     WHERE pg_relation_size(format('outbox_waiting_%s', number + ahead & 7)) = 0));
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            UPDATE outbox_part p SET after = clock_timestamp() + interval '2 s' WHERE p.part = number;
        END;
    END LOOP;
END $$;
