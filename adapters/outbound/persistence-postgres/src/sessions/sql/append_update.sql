-- Appends an update to session $1, if its capacity has room for $6 more, and returns the update's
-- sequence number. A command's second admission or outcome inserts nothing.
WITH session AS (
    UPDATE countersign.command_session SET head = head + 1, taken = taken + $6
     WHERE session = $1 AND taken + $6 <= capacity RETURNING head
)
INSERT INTO countersign.command_update (session, sequence, command_id, kind, name, data)
SELECT $1, head, $2, $3, $4, $5 FROM session
ON CONFLICT DO NOTHING
RETURNING sequence
