-- Ends the holds that a webhook receiver's outage has caused, so that those records are attempted again. They are the
-- ones whose handler last failed (`trouble`) within the outage, and that no operator has released. A `final`
-- failure was the handler's own decision.
--
-- $1 to $3: the subscription, its effect generation (0 except in a replay), and the topic
-- $4: the length of the outage, in seconds
UPDATE countersign.inbox_hold SET trouble = NULL, reason = NULL, row_version = row_version + 1
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND trouble = 'HANDLER_FAILED' AND NOT released
   AND (failures -> -1 ->> 'at')::timestamptz >= clock_timestamp() - $4 * interval '1 second'
   AND failures -> -1 ->> 'final' IS DISTINCT FROM 'true'
