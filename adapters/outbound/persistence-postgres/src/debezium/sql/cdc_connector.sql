-- The state of the newest Debezium connector of role $1 ('production' or 'shadow'). A retired one
-- counts only while it has an unresolved *gap*: a range of the WAL that it may never have read.
SELECT c.id, c.name, c.config::text, c.epoch, coalesce(c.epoch = g.epoch, false) AS active, c.retiring,
       c.start_lsn::text, c.server IS DISTINCT FROM countersign.cdc_server() AS server_changed,

       c.gap_cause, c.gap_resolved_at IS NOT NULL AS gap_resolved,
       (extract(epoch FROM c.gap_detected_at) * 1000000)::bigint AS gap_detected_at,

       -- The WAL is *covered* up to where both Kafka Connect's offset and the slot have advanced.
       extract(epoch FROM clock_timestamp() - c.covered_at)::float8 AS offset_age,
       -- The *probe* is an event that had committed by `probe_lsn`, so it must be in its topic once
       -- that is covered. `overdue` is its outbox position if it is still unconfirmed then.
       (SELECT u.position FROM countersign.outbox_cdc_pending u
         WHERE u.connector = c.id AND u.position = c.probe_position AND c.probe_lsn <= c.covered_lsn) AS overdue,

       s.active AS slot_active, s.wal_status = 'lost' AS slot_lost, s.confirmed_flush_lsn::text AS slot_lsn,
       coalesce(pg_current_wal_lsn() - s.restart_lsn, 0)::bigint AS retained_bytes,

       -- How the database differs from the setup that the connector needs.
       ARRAY(SELECT countersign.cdc_drift(c.id)) AS drift,

       -- The events that were found in their topics, and the others, of which at most $2 are counted.
       (SELECT coalesce(sum(matched), 0)::bigint FROM countersign.outbox_cdc_topic WHERE connector = c.id) AS matched,
       pending.missing, pending.mismatched, pending.oldest,
       (SELECT max(position) FROM countersign.outbox_cdc_pending WHERE connector = c.id) AS newest,
       (SELECT extract(epoch FROM clock_timestamp() - created_at)::float8
          FROM countersign.outbox_event WHERE position = pending.oldest) AS lag
  FROM countersign.outbox_cdc_connector c
 CROSS JOIN countersign.outbox_gate g
  LEFT JOIN pg_replication_slots s ON s.slot_name = c.name AND s.database = current_database()
 CROSS JOIN LATERAL (
        SELECT count(*) AS missing, count(*) FILTER (WHERE mismatched) AS mismatched, min(position) AS oldest
          FROM (SELECT * FROM countersign.outbox_cdc_pending WHERE connector = c.id ORDER BY position LIMIT $2) AS first
       ) AS pending
 WHERE c.role = $1 AND (c.retired_at IS NULL OR c.gap_cause IS NOT NULL AND c.gap_resolved_at IS NULL)
 ORDER BY c.id DESC LIMIT 1
