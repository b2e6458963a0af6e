-- Continues around.sql. Returns the offset in the latest acknowledgement of the event at position $2. A batch's rows
-- after OPENED are its results, and `numbers` decodes their parallel lists of positions and offsets.
SELECT (countersign.numbers(offsets))[array_position(countersign.numbers(positions), $2)] AS at_offset
  FROM around WHERE phase <> 'OPENED' AND $2 = ANY (countersign.numbers(positions))
 ORDER BY written_at DESC LIMIT 1
