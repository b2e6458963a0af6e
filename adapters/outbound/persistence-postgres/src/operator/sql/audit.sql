-- Appends an entry to the audit log. `act` is the action's name, and `command_id` its idempotency
-- key.
INSERT INTO countersign.outbox_audit (operator, permission, reason_code, reason, reference, approval, command_id, act,
                                      subject, details)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)
