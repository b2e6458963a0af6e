-- Tells whether the last attempt of any of a partition's stored records got no response. It considers those that are
-- retrying, and the held ones that an operator has released, but no postponed one. Returns null if there is none.
--
-- $1 to $4: the subscription, its effect generation (0 except in a replay), the topic and the partition
SELECT bool_or(first_failed_at IS NOT NULL AND last_status IS NULL) FROM countersign.inbox_stored_record
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4
   AND (is_retrying OR is_held AND released) AND NOT is_postponed
