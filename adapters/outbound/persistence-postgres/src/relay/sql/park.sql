-- Parks the events at positions $2: moves them out of lane $1's queue, because their ordering key
-- has a failed event or is paused. An event of an ordered or deleted contract `blocks` the later
-- events of its key.
WITH gone AS (
    DELETE FROM countersign.outbox_waiting WHERE lane = $1 AND position = ANY ($2) RETURNING position
)
INSERT INTO countersign.outbox_parked (partition_key_text, position, blocks)
SELECT e.partition_key_text, e.position, coalesce(c.ordered, true)
  FROM gone JOIN countersign.outbox_event e USING (position)
  LEFT JOIN countersign.outbox_contract c USING (contract_id, payload_version)
