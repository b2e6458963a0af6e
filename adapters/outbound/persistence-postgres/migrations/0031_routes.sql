-- Records which destinations each relay worker serves, and on which cluster.
SET LOCAL search_path = countersign, pg_temp;

-- A relay of an earlier release leaves these null. Null `destinations` means all of them, and a null `cluster_id` means
-- each destination's active cluster. `cluster_since` is when the worker first reported its cluster.
ALTER TABLE outbox_worker ADD lease_duration interval, ADD destinations text[], ADD cluster_id text,
                          ADD cluster_since timestamptz;

-- The cluster that a destination's events are sent to. `previous_cluster_id` and `changed_at` describe a change that no
-- operator has accepted.
CREATE TABLE outbox_cluster (
    destination         text COLLATE "C" NOT NULL PRIMARY KEY,
    cluster_id          text   NOT NULL,
    refused_cluster_ids text[] NOT NULL DEFAULT '{}',
    previous_cluster_id text,
    changed_at          timestamptz
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

INSERT INTO outbox_cluster (destination, cluster_id)
SELECT DISTINCT ON (destination) destination, cluster_id FROM outbox_topic WHERE cluster_id IS NOT NULL
 ORDER BY destination, incarnation DESC;
