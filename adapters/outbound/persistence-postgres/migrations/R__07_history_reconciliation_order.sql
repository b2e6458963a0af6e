-- Tells whether a repair would deliver a missing event after a later one of its ordering key.
--
-- Entry point: `overtaken_keys`, which `repair_discrepancies` calls.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the delivered events that follow the `missing` ones in their keys. An unordered event has none. It may scan
-- much of the outbox, so it joins by hash.
CREATE OR REPLACE FUNCTION delivered_successors(missing bigint[], candidates bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET plan_cache_mode = force_custom_plan SET enable_nestloop = off SET enable_hashjoin = on
AS $$
DECLARE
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

-- Returns the ordering keys in which a reader lacks one of the `missing` events, and has one of their `successors` or
-- will find that in the topic. The reader is the subscription `consumer` of the destination `name`, or else its topic.
CREATE OR REPLACE FUNCTION keys_overtaken_at(name text, consumer text, missing bigint[], successors bigint[])
    RETURNS SETOF text LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
    SET plan_cache_mode = force_custom_plan SET enable_seqscan = off
AS $$
DECLARE
    -- A reader without a filter accepts every contract.
    accepted text[] := ARRAY(
        SELECT c.contract_id FROM outbox_contract c
         WHERE c.destination = name AND c.ordered
           AND (SELECT bool_or(filter_accepts(f.contracts, c.contract_id)) FROM inbox_filter f
                 WHERE f.consumer_id = consumer AND f.until_offsets IS NULL) IS NOT FALSE);
    events   bigint[] := missing || successors;
    lacked   bigint[] := events;
    -- Those that it lacks, and that reconciliation lists as missing for it or from the topic.
    lost     bigint[];
BEGIN
    IF consumer IS NOT NULL THEN
        lacked := positions_except(unconsumed_events(consumer, events), stored_events(consumer, events));
    END IF;
    lost := ARRAY(SELECT position FROM outbox_discrepancy
                   WHERE position = ANY (lacked) AND consumer_id IN ('', consumer));

    RETURN QUERY
    SELECT e.partition_key_text::text COLLATE "default" FROM outbox_event e
     WHERE e.position = ANY (events) AND e.contract_id = ANY (accepted)
     GROUP BY 1
    HAVING min(e.position) FILTER (WHERE e.position = ANY (missing) AND e.position = ANY (lacked))
         < max(e.position) FILTER (WHERE e.position <> ALL (lost));
END $$;

-- Returns the number of keys in which one of the `missing` events has been overtaken, or null if the statement timed
-- out. It asks each subscription of their destinations, and the topic of a destination that has none.
CREATE OR REPLACE FUNCTION overtaken_keys(missing bigint[]) RETURNS bigint
    LANGUAGE plpgsql SET search_path FROM CURRENT SET jit = off
AS $$
DECLARE
    successors bigint[];
BEGIN
    successors := delivered_successors(missing, candidates => key_successors(missing));
    RETURN (SELECT count(DISTINCT key)
              FROM (SELECT DISTINCT destination FROM outbox_contract
                     WHERE contract_id = ANY (ARRAY(SELECT DISTINCT contract_id FROM outbox_event
                                                     WHERE position = ANY (missing)))) AS affected
              LEFT JOIN outbox_subscriber s USING (destination),
                   keys_overtaken_at(destination, s.consumer_id, missing, successors) AS key);
EXCEPTION WHEN query_canceled THEN
    RETURN NULL;
END $$;
