-- Each subscription's totals over all members, by minute of the last hour. Minute 59 ends now.
SELECT consumer_id, 59 - greatest(floor(extract(epoch FROM now() - started_at) / 60), 0)::integer AS minute,
       sum(applied)::bigint AS applied, sum(failed)::bigint AS failed
  FROM countersign.inbox_delivery_count
 WHERE started_at > now() - interval '1 hour'
 GROUP BY 1, 2
