-- What decides whether the publisher can be switched now.
SELECT EXISTS (SELECT FROM countersign.outbox_waiting) AS pending,
       EXISTS (SELECT FROM countersign.outbox_parked WHERE position > 0) AS blocked,
       EXISTS (SELECT FROM countersign.outbox_fence WHERE kind <> 'SCOPE') AS paused,
       EXISTS (SELECT FROM countersign.outbox_worker WHERE lease_until > clock_timestamp()) AS relay_running,
       ARRAY(SELECT DISTINCT topic FROM countersign.outbox_destination WHERE NOT countersign.is_retired(destination) ORDER BY topic) AS topics,
       (SELECT topic FROM countersign.outbox_destination WHERE destination = $1) AS sentinel_topic
