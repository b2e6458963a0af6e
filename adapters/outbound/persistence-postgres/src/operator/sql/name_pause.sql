-- Remembers an event of the ordering key $1, which has just been paused, so that the status can name its aggregate.
-- Events have no index by key, so only the latest 100,000 are searched. `outbox_fence` has the pauses, and SCOPE is
-- the kind that pauses one key.
UPDATE countersign.outbox_fence
   SET event_position = (
       SELECT position
         FROM (SELECT position, partition_key_text FROM countersign.outbox_event
                ORDER BY position DESC LIMIT 100000) AS latest
        WHERE partition_key_text = $1 LIMIT 1)
 WHERE kind = 'SCOPE' AND name = $1
