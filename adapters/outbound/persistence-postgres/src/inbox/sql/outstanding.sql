-- Whether the last attempt of any retrying or released record of the partition got no response. Null if it has no such record.
SELECT bool_or(first_failed_at IS NOT NULL AND last_status IS NULL) FROM countersign.inbox_stored_record
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND (is_retrying OR is_held AND released)
