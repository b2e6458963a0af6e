-- Schedules a stored record's next attempt and logs the failure. The log keeps the first entry and the latest 49.
UPDATE countersign.inbox_hold
   SET attempts = $6, retry_at = clock_timestamp() + $7 * interval '1 second',
       failures = CASE WHEN jsonb_array_length(failures) < 50 THEN failures ELSE failures - 1 END
           || jsonb_build_object('at', to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
                                 'status', $8, 'reason', $9, 'excerpt', $10)
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5
