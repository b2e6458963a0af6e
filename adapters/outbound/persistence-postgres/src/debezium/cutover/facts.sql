-- Returns the facts that decide whether the system that publishes can be switched now. $1 is the destination of the
-- sentinel events, with which a cutover tests the new publisher.
--
-- `blocked` events are parked behind a failure; a parked row at position 0 is no event. `paused` means a pause
-- (`outbox_fence`) of the outbox or a destination, and not of a single ordering key (SCOPE).
SELECT EXISTS (SELECT FROM countersign.outbox_waiting) AS pending,
       EXISTS (SELECT FROM countersign.outbox_parked WHERE position > 0) AS blocked,
       EXISTS (SELECT FROM countersign.outbox_fence WHERE kind <> 'SCOPE') AS paused,
       EXISTS (SELECT FROM countersign.outbox_worker WHERE lease_until > clock_timestamp()) AS relay_running,
       ARRAY(SELECT DISTINCT topic FROM countersign.outbox_destination WHERE NOT countersign.is_retired(destination)
              ORDER BY topic) AS topics,
       (SELECT topic FROM countersign.outbox_destination WHERE destination = $1) AS sentinel_topic
