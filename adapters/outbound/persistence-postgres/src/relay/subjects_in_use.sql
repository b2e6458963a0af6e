-- The registry subjects that each destination can still send events under. No event is pending for a retired version,
-- or in a format that its destination has left.
SELECT DISTINCT destination, definition::json ->> 'subject' AS subject
  FROM countersign.outbox_schema_pin
  JOIN countersign.outbox_contract USING (contract_id, payload_version)
  JOIN countersign.outbox_destination USING (destination, format)
 -- The relay's role sees retirements only through this function.
 WHERE (contract_id, payload_version) NOT IN (
        SELECT name, version
          FROM json_to_recordset(countersign.deployment_inventory() -> 'contracts')
               AS (name text, version integer, retired boolean)
         WHERE retired)
