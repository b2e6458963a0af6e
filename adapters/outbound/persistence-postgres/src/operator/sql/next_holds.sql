-- Returns the next $3 items of the bulk action $1 after the item $2, and locks their held records. An item's `position`
-- is its record's arrival number (`came`), which stays the same if the record moves to another offset. The partition
-- and offset are the current ones, and are null if the record is gone.
SELECT i.position, i.consumer_id, i.effect_generation, i.topic, i.row_version, h.partition, h.record_offset
  FROM (SELECT * FROM countersign.inbox_bulk_item WHERE bulk_id = $1 AND position > $2 ORDER BY position LIMIT $3) AS i
  LEFT JOIN LATERAL (
        SELECT partition, record_offset FROM countersign.inbox_hold
         WHERE (consumer_id, effect_generation, topic, scope, came)
             = (i.consumer_id, i.effect_generation, i.topic, i.scope, i.position)
           FOR UPDATE) AS h ON true
 ORDER BY i.position
