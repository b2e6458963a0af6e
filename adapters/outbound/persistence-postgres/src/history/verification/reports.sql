-- The latest 100 topic verifications with id $1 and a destination in $2. Null matches all. Times
-- are in Unix microseconds.
SELECT report_id, state, destination, topic, topic_exists, requested_by, error,
       (extract(epoch FROM since) * 1000000)::bigint AS since,
       (extract(epoch FROM requested_at) * 1000000)::bigint AS requested_at,
       (extract(epoch FROM finished_at) * 1000000)::bigint AS finished_at,
       events, records, found, missing, different, expired, compacted, other_topic
  FROM countersign.outbox_verification v
 WHERE ($1::text IS NULL OR report_id = $1) AND ($2::text[] IS NULL OR destination = ANY ($2))
 ORDER BY v.requested_at DESC LIMIT 100
