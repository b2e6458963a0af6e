-- Returns a page of the discrepancies that reconciliation has found: missing events, and records without an event.
--
-- $1: the filter of `matches_discrepancy`, as JSON
-- $2: true for those that an operator has acknowledged, and false for the open ones
-- $3, $4: the `cursor` to start after, split into its position and an array of its four other parts
-- $5: the page size
SELECT concat_ws('~', position, destination, consumer_id, kind, event_id) AS cursor, kind, event_id, destination,
       nullif(consumer_id, '') AS subscription, topic, partition, record_offset,
       (extract(epoch FROM found_at) * 1000000)::bigint AS found_at,
       (extract(epoch FROM resent_at) * 1000000)::bigint AS resent_at
  FROM countersign.outbox_discrepancy d
 WHERE countersign.matches_discrepancy(d, $1::jsonb) AND (acknowledged_at IS NOT NULL) = $2
   AND (position, destination, consumer_id, kind, event_id) > ($3, ($4::text[])[1], $4[2], $4[3], $4[4])
 ORDER BY position, destination, consumer_id, kind, event_id LIMIT $5
