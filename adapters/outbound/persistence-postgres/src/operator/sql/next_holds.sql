-- The next records of a bulk decision, locked at their current offsets. The offset is null if the record is gone.
SELECT i.position, i.consumer_id, i.effect_generation, i.topic, i.row_version, h.partition, h.record_offset
  FROM (SELECT * FROM countersign.inbox_bulk_item WHERE bulk_id = $1 AND position > $2 ORDER BY position LIMIT $3) AS i
  LEFT JOIN LATERAL (
        SELECT partition, record_offset FROM countersign.inbox_hold
         WHERE (consumer_id, effect_generation, topic, scope, came)
             = (i.consumer_id, i.effect_generation, i.topic, i.scope, i.position)
           FOR UPDATE) AS h ON true
 ORDER BY i.position
