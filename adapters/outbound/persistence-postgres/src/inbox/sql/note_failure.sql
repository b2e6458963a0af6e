-- Schedules the next attempt of a record that a consumer has stored, and logs the failure. The log keeps its first
-- entry and the latest 49: `failures - 1` removes the second.
--
-- $1 to $5: the record's subscription, effect generation (0 except in a replay), topic, partition and offset
-- $6, $7: the attempts so far, and the seconds until the next. They are 0 and null for a record that is now held.
-- $8 to $10: the HTTP status, the reason, and an excerpt of the response
-- $11: whether the handler has asked for no further attempt
UPDATE countersign.inbox_hold
   SET attempts = $6, retry_at = clock_timestamp() + $7 * interval '1 second',
       postponed_until = NULL, postponement_limit = CASE WHEN $7 IS NOT NULL THEN postponement_limit END,
       failures = CASE WHEN jsonb_array_length(failures) < 50 THEN failures ELSE failures - 1 END
           || jsonb_build_object('at', to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
                                 'status', $8, 'reason', $9, 'excerpt', $10, 'final', $11)
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5
