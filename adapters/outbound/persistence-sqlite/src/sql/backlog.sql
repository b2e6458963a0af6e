-- The outbox's backlog: its unresolved and failed events, each counted up to $1, and its blocked
-- ordering keys, oldest event and size on disk. Unresolved events are queued, parked behind a failure, or without
-- proof that another system published them. A parked row at position 0 only marks a paused key.
SELECT (SELECT now FROM outbox_clock) AS at,
       (SELECT count(*) FROM (SELECT position FROM outbox_waiting
                               UNION ALL SELECT position FROM outbox_parked WHERE position > 0
                               UNION ALL SELECT position FROM outbox_delivery WHERE state = 'LEGACY_RECORDED_UNVERIFIED'
                               LIMIT $1)) AS unresolved,
       (SELECT count(*) FROM (SELECT 1 FROM outbox_delivery WHERE state = 'EXHAUSTED' LIMIT $1)) AS exhausted,
       (SELECT count(*) FROM (SELECT 1 FROM outbox_delivery WHERE state = 'HOLD' LIMIT $1)) AS held,
       (SELECT count(*) FROM (SELECT DISTINCT partition_key_text FROM outbox_parked WHERE position > 0 LIMIT 1000))
           AS scopes,
       (SELECT created_at FROM outbox_event WHERE position = (
            SELECT min(position) FROM (SELECT min(position) AS position FROM outbox_waiting
                                        UNION ALL SELECT min(position) FROM outbox_parked WHERE position > 0
                                        UNION ALL SELECT min(position) FROM outbox_delivery
                                                   WHERE state = 'LEGACY_RECORDED_UNVERIFIED'))) AS oldest,
       (SELECT page_count * page_size FROM pragma_page_count, pragma_page_size) AS store_bytes
