-- Queues a verification, which compares a destination's topic with the events that exist now. A concurrent duplicate
-- inserts nothing.
--
-- $1: the verification's id, which is the request's idempotency key
-- $2: the destination
-- $3: the time from which events are verified, in Unix microseconds, or null for all
-- $4: the operator
INSERT INTO countersign.outbox_verification (report_id, destination, topic, since, last_position, requested_by)
SELECT $1, destination, topic, timestamptz 'epoch' + $3::bigint * interval '1 microsecond',
       coalesce((SELECT max(position) FROM countersign.outbox_event), 0), $4
  FROM countersign.outbox_destination WHERE destination = $2
    ON CONFLICT DO NOTHING
