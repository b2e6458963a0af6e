-- One row for each given record, in order. A record that is no longer stored has no details. A record without a contract header
-- has the contract of its event, if that is in this outbox.
SELECT d.aggregate, coalesce(d.in_outbox, false) AS in_outbox, coalesce(d.failures, '[]')::text AS failures,
       (SELECT coalesce(h.contract_id || coalesce('.v' || h.payload_version, ''),
                        (SELECT s.contract_id || '.v' || s.payload_version FROM countersign.outbox_status s
                          WHERE s.event_id = h.event_id COLLATE "C"))
          FROM countersign.inbox_hold h
         WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
             = (r.consumer, r.generation, r.topic, r.part, r.at)) AS contract
  FROM unnest($1::text[], $2::bigint[], $3::text[], $4::integer[], $5::bigint[])
       WITH ORDINALITY AS r (consumer, generation, topic, part, at, place)
  LEFT JOIN LATERAL countersign.retry_details(r.consumer, r.generation, r.topic, r.part, r.at) AS d ON true
 ORDER BY r.place
