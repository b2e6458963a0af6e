-- Lists the first 100 erasures that removed events which a search would have found, with the number of those events.
--
-- $1 is the search's filter, as JSON: an `aggregate` id or an `event` id, and optional arrays of `destinations` and
-- `tenants`. Each erased event has left a marker, which keeps only the hash of its aggregate id.
SELECT erasure_id, count(*) AS events, (extract(epoch FROM max(erased_at)) * 1000000)::bigint AS erased_micros
  FROM (SELECT * FROM countersign.outbox_erased_event
         WHERE aggregate_sha256 = sha256(convert_to($1::jsonb ->> 'aggregate', 'UTF8'))
         UNION
        SELECT * FROM countersign.outbox_erased_event WHERE event_id = $1::jsonb ->> 'event') AS erased
 WHERE ($1::jsonb ->> 'destinations' IS NULL OR $1::jsonb -> 'destinations' ? destination)
   AND ($1::jsonb ->> 'tenants' IS NULL OR $1::jsonb -> 'tenants' ? tenant_scope)
 GROUP BY erasure_id ORDER BY erased_micros LIMIT 100
