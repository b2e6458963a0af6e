-- One row for each given record, in order. A record that is no longer stored has no details.
SELECT d.aggregate, coalesce(d.in_outbox, false) AS in_outbox, coalesce(d.failures, '[]')::text AS failures
  FROM unnest($1::text[], $2::bigint[], $3::text[], $4::integer[], $5::bigint[])
       WITH ORDINALITY AS r (consumer, generation, topic, part, at, place)
  LEFT JOIN LATERAL countersign.retry_details(r.consumer, r.generation, r.topic, r.part, r.at) AS d ON true
 ORDER BY r.place
