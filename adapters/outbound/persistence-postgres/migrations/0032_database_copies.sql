-- Ties each consumer group to one live database, and lets a copy become an independent outbox.
SET LOCAL search_path = countersign, pg_temp;

-- This database's status in a consumer group. Its members carry `rank` in their Kafka client id, and the lowest rank in
-- a group owns it. A copy inherits the row, so `rank` counts only while `instance` equals `database_instance()`.
-- `highest_rank` keeps new ranks above earlier ones whatever the clocks say. The last four columns are set while a member
-- of another database owns the group.
CREATE TABLE inbox_group (
    group_id      text COLLATE "C" NOT NULL,
    cluster_id    text COLLATE "C" NOT NULL,
    instance      text NOT NULL,
    rank          bigint,
    highest_rank  bigint,
    rival_rank    bigint,
    rival_host    text,
    rival_seen_at timestamptz,
    refused_since timestamptz,
    PRIMARY KEY (group_id, cluster_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The database instance on which `serve` last ran without being refused. At most one row.
CREATE TABLE outbox_served_instance (
    only_row boolean NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    instance text NOT NULL
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- One row for each store id that `outbox detach` has replaced.
CREATE TABLE outbox_former_store (
    store_id    uuid NOT NULL PRIMARY KEY,
    detached_at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);

-- A refused database has no open lane, which also stops relays of earlier releases.
CREATE OR REPLACE VIEW outbox_open_lane AS
SELECT l.* FROM outbox_lane l
 WHERE (SELECT authority FROM outbox_gate) = 'POLLING_V2'
   AND NOT EXISTS (SELECT FROM inbox_group WHERE refused_since IS NOT NULL)
   AND NOT EXISTS (SELECT FROM outbox_fence f
                    WHERE f.kind = 'EVERYTHING' OR f.kind = 'DESTINATION' AND f.name = l.destination)
   AND NOT EXISTS (SELECT FROM outbox_handover h
                    WHERE h.destination = l.destination AND h.binding_revision <= l.binding_revision);
