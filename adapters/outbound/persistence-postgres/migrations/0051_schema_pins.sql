-- The registry id and schema under which each contract version is sent. `digest` is a hash of both, by which relays cache encoders.
SET LOCAL search_path = countersign, pg_temp;

CREATE TABLE outbox_schema_pin (
    contract_id     text COLLATE "C" NOT NULL,
    payload_version integer NOT NULL,
    format          text    NOT NULL,
    schema_id       integer NOT NULL,
    definition      text    NOT NULL,
    digest          text    NOT NULL,
    PRIMARY KEY (contract_id, payload_version, format)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_schema_pin FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();
