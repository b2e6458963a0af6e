-- Partitioners, declared headers, request ids and capability levels. Only the small catalog tables change.
SET LOCAL search_path = countersign, pg_temp;

-- An event names its declared headers in `wire_format`, as FORMAT@REVISION. A revision is a hash of the declarations, so it
-- has the same meaning after a restore.
CREATE TABLE outbox_header_set (
    revision text COLLATE "C" NOT NULL PRIMARY KEY,
    headers  jsonb NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE TRIGGER only_grows BEFORE UPDATE OR DELETE OR TRUNCATE ON outbox_header_set FOR EACH STATEMENT EXECUTE FUNCTION refuse_change();

-- A worker serves only the destinations up to its own `capability_level`. A destination's level never falls.
ALTER TABLE outbox_worker ADD capability_level integer NOT NULL DEFAULT 0;
ALTER TABLE outbox_destination ADD capability_level integer NOT NULL DEFAULT 0,
                               ADD partitioner text NOT NULL DEFAULT 'murmur2',
                               ADD header_revision text COLLATE "C",
                               ADD normalizes_request_ids boolean NOT NULL DEFAULT false;

-- `partitioner` is null for murmur2.
ALTER TABLE outbox_route ADD partitioner text, ADD normalizes_request_ids boolean NOT NULL DEFAULT false;
