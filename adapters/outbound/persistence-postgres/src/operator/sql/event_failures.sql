-- The failures of the event at position $1, oldest first.
SELECT f.* FROM countersign.outbox_delivery d, jsonb_to_recordset(countersign.event_failures(d))
       AS f (generation bigint, failed_at bigint, state text, certainty text, failure_class text, reason text)
 WHERE d.position = $1 ORDER BY f.generation
