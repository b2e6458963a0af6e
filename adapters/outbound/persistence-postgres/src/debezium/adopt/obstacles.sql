-- Returns every reason why this user cannot carry out a plan to adopt a table, which makes the inserts into an
-- application's own outbox table into events.
--
-- $1: the plan, as JSON. Its `mapping.topics` maps each topic to a contract (event type), whose version 1 is used.
-- $2: whether the replication slot of the table's former connector will be read, to find its unpublished rows
WITH plan AS (
    SELECT $1::jsonb ->> 'table' AS name, $1::jsonb #>> '{source,slot}' AS slot,
           $1::jsonb #> '{mapping,topics}' AS topics
)
-- Each row of VALUES is a condition and its message.
SELECT reason FROM plan
  LEFT JOIN pg_class c ON c.oid = countersign.adopted_table(plan.name)
  LEFT JOIN pg_replication_slots s ON s.slot_name = plan.slot AND s.database = current_database()
 CROSS JOIN LATERAL (VALUES
    (c.oid IS NULL, format('table %s does not exist', plan.name)),
    (EXISTS (SELECT FROM countersign.outbox_adoption a, countersign.adoption_triggers(a.name) AS t
              WHERE a.name <> plan.name AND t.relation = c.oid AND t.name IS NOT NULL),
     format('table %s has the trigger of an adoption with another name; see `countersign adopt status`', plan.name)),
    (NOT pg_has_role(c.relowner, 'USAGE'),
     format('the database user must own table %s; pass the owner''s URL with --database', plan.name)),
    ($2 AND s.slot_name IS NULL, format('replication slot %s does not exist in this database', plan.slot)),
    -- The slot is read through a copy, which needs a slot of its own.
    ($2 AND (SELECT count(*) FROM pg_replication_slots WHERE slot_name <> countersign.slot_copy_name(plan.slot))
            >= current_setting('max_replication_slots')::integer,
     'the handover needs one free replication slot; drop an unused slot or raise max_replication_slots'),
    ($2 AND s.plugin <> 'pgoutput',
     format('replication slot %s uses the plugin %s; only pgoutput can be read', plan.slot, s.plugin)),
    ($2 AND s.wal_status = 'lost',
     format('replication slot %s has lost its WAL, so the unpublished rows are unknown', plan.slot)),
    -- POLLING_V2 is the relay.
    ((SELECT authority <> 'POLLING_V2' FROM countersign.outbox_gate),
     'the relay is not the publication authority; see `countersign outbox status`')
 ) AS checked (is_obstacle, reason)
 WHERE is_obstacle
UNION ALL
SELECT format('contract %s must be published for topic %s, with format = "record" and without required tenants',
              contract, topic)
  FROM plan, jsonb_each_text(plan.topics) AS routed (topic, contract)
 WHERE NOT EXISTS (SELECT FROM countersign.outbox_contract c JOIN countersign.outbox_destination d USING (destination)
                    WHERE (c.contract_id, c.payload_version, d.topic, d.format) = (contract, 1, routed.topic, 'record')
                      AND d.tenants <> 'required')
UNION ALL
SELECT format('contract %s.v1 is retired; run `countersign contracts unretire %1$s.v1`', contract_id)
  FROM plan, jsonb_each_text(plan.topics) AS routed, countersign.outbox_route
 WHERE (contract_id, payload_version) = (routed.value, 1) AND retired_reason IS NOT NULL
