-- Tells whether a repair would deliver a missing event after a later one of its ordering key.
--
-- Entry point: `overtaken_keys`, which `repair_discrepancies` calls.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the delivered events that follow the `missing` ones in their keys. An unordered event has none.
CREATE OR REPLACE FUNCTION delivered_successors(missing bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT SET plan_cache_mode = force_custom_plan
AS $$
DECLARE
    candidates  bigint[] := key_successors(missing);
    first_event bigint := (SELECT min(position) FROM unnest(missing) AS position);
BEGIN
    RETURN ARRAY(
        SELECT e.position FROM outbox_event e
          JOIN (SELECT m.partition_key_text, min(m.position) AS first_position
                  FROM outbox_event m JOIN outbox_contract c USING (contract_id, payload_version)
                 WHERE m.position = ANY (missing) AND c.ordered GROUP BY 1) AS k USING (partition_key_text)
         WHERE e.position > first_event AND e.position > k.first_position
           AND (candidates IS NULL OR e.position = ANY (candidates))
        EXCEPT
        SELECT undelivered_positions());
END $$;

-- Returns the number of keys in which one of the `missing` events has been overtaken, or null if the statement timed
-- out. The reader is each subscription of the destination, or its topic if the database has none. A reader lacks the
-- event, and has a later one or will find that in the topic.
CREATE OR REPLACE FUNCTION overtaken_keys(missing bigint[]) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT SET jit = off
AS $$
DECLARE
    events bigint[];
BEGIN
    events := missing || delivered_successors(missing);
    RETURN (
        WITH event AS MATERIALIZED (
            SELECT e.position, e.partition_key_text, e.contract_id, c.destination,
                   e.position IN (SELECT unnest(missing)) AS is_missing
              FROM outbox_event e JOIN outbox_contract c USING (contract_id, payload_version)
             WHERE e.position = ANY (events) AND c.ordered
        ), reader AS MATERIALIZED (
            SELECT d.destination, s.consumer_id
              FROM (SELECT DISTINCT destination FROM event) AS d LEFT JOIN outbox_subscriber s USING (destination)
        ), lacked AS MATERIALIZED (
            SELECT consumer_id, unnest(positions_except(unconsumed_events(consumer_id, events),
                                                        stored_events(consumer_id, events))) AS position
              FROM reader WHERE consumer_id IS NOT NULL
        ), seen AS (
            -- `is_listed`: the event is missing from the topic, or for this reader.
            SELECT r.consumer_id, e.*, r.consumer_id IS NULL OR l.position IS NOT NULL AS is_lacked,
                   EXISTS (SELECT FROM outbox_discrepancy d
                            WHERE d.position = e.position AND d.consumer_id IN ('', r.consumer_id)
                           OFFSET 0) AS is_listed
              FROM event e JOIN reader r USING (destination) LEFT JOIN lacked l USING (consumer_id, position)
             WHERE (SELECT bool_or(filter_accepts(f.contracts, e.contract_id)) FROM inbox_filter f
                     WHERE f.consumer_id = r.consumer_id AND f.until_offsets IS NULL) IS NOT FALSE
        )
        SELECT count(DISTINCT partition_key_text)
          FROM (SELECT partition_key_text FROM seen GROUP BY consumer_id, partition_key_text
                HAVING min(position) FILTER (WHERE is_missing AND is_lacked)
                     < max(position) FILTER (WHERE NOT (is_lacked AND is_listed))) AS overtaken);
EXCEPTION WHEN query_canceled THEN
    RETURN NULL;
END $$;
