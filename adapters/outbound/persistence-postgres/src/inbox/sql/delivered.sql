-- Records in the inbox that a webhook accepted these events, and deletes the copies that were stored for a retry.
--
-- $1, $2: the subscription, and its effect generation, which is 0 unless a replay applies events again
-- $3 to $11: parallel arrays with one element for each event, as named in `sent`. `scope` is the ordering key, and
--   `epoch` is the database's when the event was sent. It changes with a restart, failover or restore.
--
-- Returns the 1-based places of the events that it has not recorded:
-- - They are `contested`: their id belongs to other content, or to a row that this statement cannot see yet.
-- - They are `outdated`: sent in another epoch. A receiver that shares the database may have lost their effects.
WITH sent AS MATERIALIZED (
    SELECT *, countersign.inbox_lost_progress(checkpoint => NULL, passed => NULL, epoch => epoch) AS outdated
      FROM unnest($3::text[], $4::text[], $5::bytea[], $6::text[], $7::integer[], $8::bigint[], $9::bytea[],
                  $10::bytea[], $11::text[])
           WITH ORDINALITY AS item (tenant, event, sha256, topic, partition, record_offset, scope, twin, epoch, place)
), given AS MATERIALIZED (
    SELECT * FROM sent WHERE NOT outdated
), consumed AS (
    INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256,
                                               twin_hash)
    SELECT $1, $2, tenant, event, sha256, twin FROM given ON CONFLICT DO NOTHING
    RETURNING tenant_scope, event_id, envelope_sha256
), contested AS MATERIALIZED (
    -- An event that was not inserted is a harmless duplicate only if the existing row has its hash, and is no twin: a
    -- different record of another producer that has the same id and value.
    SELECT place FROM given
     WHERE CASE WHEN (tenant, event, sha256) IN (SELECT * FROM consumed) THEN false
                ELSE sha256 IS DISTINCT FROM (SELECT envelope_sha256 FROM countersign.inbox_consumption
                                               WHERE consumer_id = $1 AND effect_generation = $2
                                                 AND tenant_scope = given.tenant AND event_id = given.event
                                                 AND NOT countersign.are_twins(twin_hash, given.twin)) END
), deleted AS (
    DELETE FROM countersign.inbox_hold WHERE ctid = ANY (ARRAY(
        -- A subquery per event, so that a plan made while the table was empty still probes an index. The
        -- range and the order make that the primary key, and not the index by ordering key, which it would read whole.
        SELECT (SELECT ctid FROM countersign.inbox_hold h
                 WHERE consumer_id = $1 AND effect_generation = $2 AND h.topic = given.topic
                   AND h.partition = given.partition
                   AND h.record_offset BETWEEN given.record_offset AND given.record_offset
                   AND h.envelope_sha256 = given.sha256
                 ORDER BY h.record_offset LIMIT 1)
          FROM given WHERE place NOT IN (SELECT place FROM contested)))
)
SELECT place, false AS outdated FROM contested UNION ALL SELECT place, true FROM sent WHERE outdated
