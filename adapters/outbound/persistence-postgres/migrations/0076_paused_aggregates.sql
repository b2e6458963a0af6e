-- Lets the status name a paused aggregate, and a bulk compensation take a filter. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- An event of the paused aggregate. The aggregate's id stays in the event, where an erasure finds it.
ALTER TABLE outbox_fence ADD IF NOT EXISTS event_position bigint;

-- Its successor has a further parameter, with a default.
DROP FUNCTION IF EXISTS compensation_candidates(text, integer, integer);
