-- Makes a subscription's records that are in backoff due at once. Their schedule starts again, so that a premature
-- retry cannot use up a record's last attempt. A locked record is being attempted already.
--
-- $1: the subscription
-- $2 to $5: the effect generation, topic, partition and offset of a single record, or nulls for all
--
-- Returns the number of records, whether the subscription exists, and whether it has recently reported being throttled.
WITH due AS (
    UPDATE countersign.inbox_hold SET retry_at = least(retry_at, clock_timestamp()), attempts = 0
     WHERE (consumer_id, effect_generation, topic, partition, record_offset) IN (
            SELECT consumer_id, effect_generation, topic, partition, record_offset FROM countersign.inbox_stored_record
             WHERE consumer_id = $1 AND is_scheduled
               AND ((effect_generation, topic, partition, record_offset) = ($2, $3, $4, $5)) IS NOT FALSE
               FOR NO KEY UPDATE SKIP LOCKED)
    RETURNING 1
)
SELECT (SELECT count(*) FROM due) AS records,
       EXISTS (SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1) AS is_known,
       EXISTS (SELECT FROM countersign.inbox_partition
                WHERE consumer_id = $1 AND countersign.stall_kind(reason) = 'THROTTLED'
                  AND reported_at > clock_timestamp() - interval '1 minute') AS is_throttled
