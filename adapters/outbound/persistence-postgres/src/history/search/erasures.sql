-- The erasures that removed events with an aggregate id or event id. $1 is a filter of `matching_events`.
SELECT erasure_id, count(*) AS events, (extract(epoch FROM max(erased_at)) * 1000000)::bigint AS erased_micros
  FROM (SELECT * FROM countersign.outbox_erased_event
         WHERE aggregate_sha256 = sha256(convert_to($1::jsonb ->> 'aggregate', 'UTF8'))
         UNION
        SELECT * FROM countersign.outbox_erased_event WHERE event_id = $1::jsonb ->> 'event') AS erased
 WHERE ($1::jsonb ->> 'destinations' IS NULL OR $1::jsonb -> 'destinations' ? destination)
   AND ($1::jsonb ->> 'tenants' IS NULL OR $1::jsonb -> 'tenants' ? tenant_scope)
 GROUP BY erasure_id ORDER BY erased_micros LIMIT 100
