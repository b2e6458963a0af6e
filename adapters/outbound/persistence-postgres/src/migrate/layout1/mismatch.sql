-- The first few reasons why importing would need a guess. A corrupt event that is failed or abandoned is imported as it
-- is: the relay validates it again before any send.
(SELECT format('event %s %s', event_id, problem) FROM (
    SELECT s.event_id, CASE
        WHEN s.state IS NULL THEN 'has no current delivery; restore its outbox_delivery row from a backup'
        WHEN own.envelope_sha256 <> s.envelope_sha256 THEN 'exists in schema countersign with different content; one of the two must be removed'
        WHEN (c.destination, c.aggregate_type, c.ordered) <> (s.logical_destination_id, s.aggregate_type, s.ordering_required)
            THEN format('has another destination, aggregate type or ordering than the published contract %s.v%s', s.contract_id, s.payload_version)
        WHEN s.state IN ('EXHAUSTED', 'HOLD', 'SKIPPED', 'COMPENSATED') THEN NULL
        WHEN s.envelope_sha256 <> sha256(E'ca-skeleton.messaging.envelope.v1\\000'::bytea || int4send(octet_length(s.envelope_bytes)) || s.envelope_bytes)
            THEN 'does not match its SHA-256 hash; restore the row from a backup'
        WHEN s.partition_key_text <> encode(sha256(E'ca-skeleton.messaging.partition-key.v1\\000'::bytea
                || int4send(octet_length(s.tenant_scope)) || convert_to(s.tenant_scope, 'UTF8')
                || int4send(octet_length(s.logical_destination_id)) || convert_to(s.logical_destination_id, 'UTF8')
                || int4send(octet_length(s.aggregate_type)) || convert_to(s.aggregate_type, 'UTF8')
                || int4send(octet_length(s.aggregate_id)) || convert_to(s.aggregate_id, 'UTF8')), 'hex')
            THEN 'has a key that does not match its aggregate; restore the row from a backup' END AS problem
      FROM ({source}) AS s
      LEFT JOIN outbox_event own ON own.event_id = s.event_id
      LEFT JOIN outbox_contract c ON c.contract_id = s.contract_id AND c.payload_version = s.payload_version
) AS checked WHERE problem IS NOT NULL LIMIT 5)
UNION ALL
(SELECT format('consumer %s applied event %s with different content in each layout; one of the two inbox rows must be removed',
               consumer_id, event_id)
   FROM {old}.inbox_consumption old JOIN inbox_consumption own USING (consumer_id, effect_generation, tenant_scope, event_id)
  WHERE old.document_sha256 <> own.envelope_sha256 LIMIT 5)
UNION ALL
SELECT format('its publication authority is %s, but that of schema countersign is %s; make them equal with `countersign outbox epoch`',
              old.authority, own.authority)
  FROM {old}.outbox_publication_epoch old, outbox_gate own
 WHERE old.state = 'ACTIVE' AND old.authority <> own.authority
UNION ALL
SELECT format('it sent envelopes with the hashed key to destination %s, which now has format %s and key %s; change those after the import',
              destination, format, key_source)
  FROM outbox_destination
 WHERE (format, key_source) <> ('envelope', 'hash')
   AND destination IN (SELECT logical_destination_id FROM {old}.outbox_event)
