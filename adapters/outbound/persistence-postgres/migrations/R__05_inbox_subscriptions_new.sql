-- Tells a new subscription from one that the database has, and finds the one that it may be a new name for.
--
-- Entry points: both functions, which `preflight` and a starting subscription call.
SET LOCAL search_path = countersign, pg_temp;

-- Returns whether a subscription has run in this database. A retired one counts for as long as its inbox is kept.
CREATE OR REPLACE FUNCTION is_known_subscription(consumer text) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT SET enable_seqscan = off SET jit = off
AS $$
    SELECT EXISTS (SELECT FROM inbox_subscription WHERE consumer_id = consumer)
        OR EXISTS (SELECT FROM inbox_consumption WHERE consumer_id = consumer)
$$;

-- Returns a subscription that is not `configured`, but reads any of the `contracts` in this topic, with its group. It
-- returns no row if there is none, or in a development database.
CREATE OR REPLACE FUNCTION unconfigured_subscription(topic_name text, contracts text[], configured text[])
    RETURNS TABLE (name text, group_name text) LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT s.consumer_id, s.group_id FROM inbox_subscription s, outbox_gate g
     WHERE s.topic = topic_name AND s.moved_to IS NULL AND s.consumer_id <> ALL (configured)
       AND NOT EXISTS (TABLE outbox_development)
       AND EXISTS (SELECT FROM unnest(contracts) AS contract
                    WHERE contract = '*' OR accepts_now(s.consumer_id, topic_name, contract))
       -- A Rust consumer was never in a profile. Only a subscription's group ends with its name and the store id.
       AND (is_log(s.topic) OR s.group_id LIKE '%.' || s.consumer_id || '.' || left(g.store_id::text, 8))
     ORDER BY 1 LIMIT 1
$$;
