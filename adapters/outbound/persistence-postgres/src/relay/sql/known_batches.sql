-- The recorded phases of batches $1, which show whether a repeated write has already committed.
SELECT window_id, phase FROM countersign.outbox_window WHERE window_id = ANY ($1) AND phase IN ('OPENED', 'SETTLED')
