-- Restores the rows that migrations insert and a schema-only dump omits. Returns a row if any was missing.
WITH gate AS (
    INSERT INTO outbox_gate (only_row) VALUES (true) ON CONFLICT DO NOTHING RETURNING 1
), parts AS (
    -- One row for each of the queue's eight table partitions.
    INSERT INTO outbox_part (part) SELECT generate_series(0, 7) ON CONFLICT DO NOTHING RETURNING 1
), sessions AS (
    -- The session that records operator actions. Its capacity, 2^53 - 1, is in effect unlimited.
    INSERT INTO command_session (session, actor, profile, capacity)
    VALUES ('operators', 'outbox', 'urn:countersign:operators#1', 9007199254740991) ON CONFLICT DO NOTHING RETURNING 1
), host AS (
    INSERT INTO command_host (only_row) VALUES (true) ON CONFLICT DO NOTHING RETURNING 1
)
SELECT 'restored the initial rows' WHERE EXISTS (TABLE gate UNION TABLE parts UNION TABLE sessions UNION TABLE host);

-- A contract that was published while the gate row was missing has no row in `outbox_route`, which appends read.
-- Any update of the gate fires the trigger that derives those rows.
DO $$
BEGIN
    IF (SELECT count(*) FROM outbox_route) < (SELECT count(*) FROM outbox_contract) THEN
        UPDATE outbox_gate SET epoch = epoch;
    END IF;
END $$
