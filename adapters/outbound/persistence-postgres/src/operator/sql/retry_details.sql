-- Returns the aggregate, tenant, failures and contract of records that consumers have stored, in the order given. A
-- record that is no longer stored has no details. One without a contract header has that of its event, if that is in
-- this outbox.
--
-- $1 to $5: parallel arrays of the records' subscriptions, effect generations, topics, partitions and offsets
SELECT details.aggregate, coalesce(details.in_outbox, false) AS in_outbox,
       coalesce(details.failures, '[]')::text AS failures,
       h.tenant_scope,
       coalesce(h.contract_id || coalesce('.v' || h.payload_version, ''),
                (SELECT s.contract_id || '.v' || s.payload_version FROM countersign.outbox_status s
                  WHERE s.event_id = h.event_id COLLATE "C")) AS contract
  FROM unnest($1::text[], $2::bigint[], $3::text[], $4::integer[], $5::bigint[])
       WITH ORDINALITY AS given (consumer, generation, topic, partition, record_offset, place)
  LEFT JOIN LATERAL (
        SELECT h.tenant_scope, h.contract_id, h.payload_version, h.event_id FROM countersign.inbox_hold h
         WHERE (h.consumer_id, h.effect_generation, h.topic, h.partition, h.record_offset)
             = (given.consumer, given.generation, given.topic, given.partition, given.record_offset)
         LIMIT 1) AS h ON true
  LEFT JOIN LATERAL countersign.retry_details(given.consumer, given.generation, given.topic, given.partition,
                                              given.record_offset) AS details ON true
 ORDER BY given.place
