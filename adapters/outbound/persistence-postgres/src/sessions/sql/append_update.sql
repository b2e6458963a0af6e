-- Appends an update to a command session's history, and returns its sequence number. Returns no row if the session is
-- full, or if this is a command's second admission or outcome.
--
-- $1, $2: the session and the command
-- $3 to $5: the update's kind, name and data
-- $6: the capacity that it takes. An admission takes 2, which reserves a place for its outcome.
--
-- `head` is the session's last sequence number, and `taken` is the used part of its capacity.
WITH session AS (
    UPDATE countersign.command_session SET head = head + 1, taken = taken + $6
     WHERE session = $1 AND taken + $6 <= capacity RETURNING head
)
INSERT INTO countersign.command_update (session, sequence, command_id, kind, name, data)
SELECT $1, head, $2, $3, $4, $5 FROM session
ON CONFLICT DO NOTHING
RETURNING sequence
