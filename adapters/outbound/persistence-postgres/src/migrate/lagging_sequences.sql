-- Returns the sequences that are behind the highest value `stored` from them. That happens after logical replication,
-- which copies rows but not sequences. A tick is a value of `logical_clock`.
SELECT sequence, stored FROM (VALUES
    ('countersign.outbox_position', greatest((SELECT max(position) FROM outbox_event), last_sent_position(),
                                             (SELECT max(number) FROM outbox_scheduled))),
    (pg_get_serial_sequence('outbox_worker', 'number'),
     greatest((SELECT max(number) FROM outbox_worker), (SELECT max(worker) FROM outbox_window WHERE sent IS NOT NULL))),
    (pg_get_serial_sequence('outbox_adopted_row', 'number'), (SELECT max(number) FROM outbox_adopted_row)),
    (pg_get_serial_sequence('inbox_hold', 'came'), (SELECT max(came) FROM inbox_hold)),
    (pg_get_serial_sequence('inbox_skipped_range', 'number'), (SELECT max(number) FROM inbox_skipped_range)),
    (pg_get_serial_sequence('outbox_cdc_connector', 'id'), (SELECT max(id) FROM outbox_cdc_connector)),
    (pg_get_serial_sequence('outbox_cdc_proof', 'id'), (SELECT max(id) FROM outbox_cdc_proof)),
    ('countersign.logical_clock', greatest(
        -- Ticks have no index, and the latest batches have the highest.
        (SELECT max(tick) FROM (SELECT tick FROM outbox_window ORDER BY written_at DESC LIMIT 10000) AS latest),
        (SELECT max((lane.value ->> 'tick')::bigint) FROM outbox_account, jsonb_each(lane_ends) AS lane),
        (SELECT max(greatest(first_seen_tick, last_seen_tick)) FROM outbox_topic),
        (SELECT max(greatest(first_seen_tick, last_seen_tick)) FROM inbox_filter),
        (SELECT max(greatest(subscribed_tick, moved_tick)) FROM inbox_subscription),
        (SELECT max(detached_tick) FROM outbox_former_store),
        (SELECT max(found_tick) FROM outbox_discrepancy),
        (SELECT max(requested_tick) FROM outbox_verification)))
) AS used (sequence, stored)
WHERE last_issued(sequence::regclass) < stored
