-- Returns the id of the event that was acknowledged at offset $3 of partition $2 of topic $1. `@DESTINATION` names a
-- topic that is kept in PostgreSQL.
--
-- A lane is the queue of one partition, and `outbox_window` is the history of its batches. `numbers` decodes a batch's
-- parallel lists of offsets and event positions. They have no index by offset, so only the latest 10,000 rows of each
-- of the partition's lanes are searched.
SELECT e.event_id
  FROM countersign.outbox_destination d
  JOIN countersign.outbox_lane l ON l.destination = d.destination AND l.partition = $2
 CROSS JOIN LATERAL (
       SELECT written_at, (countersign.numbers(positions))[place] AS position
         FROM (SELECT * FROM countersign.outbox_window w WHERE w.lane = l.lane AND w.last_position IS NOT NULL
                ORDER BY w.last_position DESC LIMIT 10000) AS latest,
              array_position(countersign.numbers(offsets), $3) AS place
        WHERE place IS NOT NULL LIMIT 1) AS batch
  JOIN countersign.outbox_event e USING (position)
 WHERE $1 IN (d.topic, '@' || d.destination)
 ORDER BY batch.written_at DESC LIMIT 1
