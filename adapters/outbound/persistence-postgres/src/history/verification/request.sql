-- Creates a verification of the events that exist now. A concurrent duplicate is recognized at admission.
INSERT INTO countersign.outbox_verification (report_id, destination, topic, since, last_position, requested_by)
SELECT $1, destination, topic, timestamptz 'epoch' + $3::bigint * interval '1 microsecond',
       coalesce((SELECT max(position) FROM countersign.outbox_event), 0), $4
  FROM countersign.outbox_destination WHERE destination = $2
    ON CONFLICT DO NOTHING
