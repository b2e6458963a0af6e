-- Continues around.sql. The offset of the event's latest acknowledgement.
SELECT (countersign.numbers(offsets))[array_position(countersign.numbers(positions), $2)] AS at_offset
  FROM around WHERE phase <> 'OPENED' AND $2 = ANY (countersign.numbers(positions))
 ORDER BY written_at DESC LIMIT 1
