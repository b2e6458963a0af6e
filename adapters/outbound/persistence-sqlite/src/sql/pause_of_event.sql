-- The widest pause (`fence`) that covers the event at position $1: that of the outbox, of its
-- destination, or of its ordering key (`SCOPE`).
SELECT f.kind, f.name
  FROM outbox_event e
  JOIN outbox_contract c USING (contract_id, payload_version)
  JOIN outbox_fence f ON (f.kind = 'EVERYTHING' AND f.name = '') OR (f.kind = 'DESTINATION' AND f.name = c.destination)
                      OR (f.kind = 'SCOPE' AND f.name = e.partition_key_text)
 WHERE e.position = $1
 ORDER BY f.kind = 'EVERYTHING' DESC, f.kind = 'DESTINATION' DESC LIMIT 1
