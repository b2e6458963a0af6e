-- Ends the holds that the receiver's failures caused in the last $4 seconds.
UPDATE countersign.inbox_hold SET trouble = NULL, reason = NULL, row_version = row_version + 1
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND trouble = 'HANDLER_FAILED' AND NOT released
   AND (failures -> -1 ->> 'at')::timestamptz >= clock_timestamp() - $4 * interval '1 second'
