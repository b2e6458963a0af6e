-- Schedules the next attempt of a stored record whose handler has asked for it. Its failures stay as they are.
--
-- $1 to $5: the record's subscription, effect generation (0 except in a replay), topic, partition and offset
-- $6: the seconds until that attempt
-- $7: the seconds from its first postponement after which it is reported
UPDATE countersign.inbox_hold
   SET retry_at = statement_timestamp() + $6 * interval '1 second',
       postponed_until = statement_timestamp() + $6 * interval '1 second',
       postponement_limit = coalesce(postponement_limit, statement_timestamp() + $7 * interval '1 second')
 WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5
