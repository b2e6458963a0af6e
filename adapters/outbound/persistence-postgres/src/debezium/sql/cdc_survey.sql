-- Returns what a new Debezium connector would find in this database: its settings, the other slots, the routes, and the
-- reasons why it cannot be used (`blockers`).
--
-- $1: the prefix of the connector's name
-- $2: its role, 'production' or 'shadow'
-- $3, $4: whether to allow ordered contracts (event types), and unvalidated payloads
WITH routed AS (
    -- A live connector's routes are fixed, so it keeps those of destinations that have retired since.
    SELECT destination, topic FROM countersign.outbox_destination d
     WHERE NOT countersign.is_retired(destination) OR EXISTS (
            SELECT FROM countersign.outbox_cdc_topic t JOIN countersign.outbox_cdc_connector c ON c.id = t.connector
             WHERE c.retired_at IS NULL AND t.destination = d.destination)
)
SELECT name, countersign.cdc_publication(name, $2) AS publication,
       current_setting('wal_level') = 'logical' AS logical,
       current_setting('max_slot_wal_keep_size') <> '-1' AS wal_bounded,
       ARRAY(SELECT slot_name::text FROM pg_replication_slots
              WHERE database = current_database()
                AND slot_name NOT IN (SELECT c.name FROM countersign.outbox_cdc_connector c)
              ORDER BY 1) AS other_slots,
       ARRAY(SELECT destination FROM routed ORDER BY destination) AS destinations,
       ARRAY(SELECT topic FROM routed ORDER BY destination) AS topics,
       ARRAY(SELECT countersign.cdc_blockers($3, $4)) AS blockers
  -- Reuse the name of the role's live connector, or make one up. `OFFSET 0` has the random part computed only once.
  FROM (SELECT coalesce((SELECT c.name FROM countersign.outbox_cdc_connector c
                          WHERE c.role = $2 AND c.retired_at IS NULL),
                        concat_ws('_', $1::text, $2::text, left(gen_random_uuid()::text, 8))) AS name OFFSET 0)
                            AS chosen
