WITH gone AS (
    DELETE FROM countersign.outbox_waiting WHERE lane = $1 AND position = ANY ($2) RETURNING position
)
INSERT INTO countersign.outbox_parked (partition_key_text, position, blocks)
SELECT e.partition_key_text, e.position, coalesce(c.ordered, true)
  FROM gone JOIN countersign.outbox_event e USING (position)
  LEFT JOIN countersign.outbox_contract c USING (contract_id, payload_version)
