-- Continues matching_records.sql. Returns the numbers of the matching records as the JSON of the Rust type
-- `RecordCounts`. Another producer can use any number of contract names, so only the 100 most frequent are listed.
, grouped AS MATERIALIZED (
    SELECT consumer_id, contract_id, cause, released, count(*) AS records FROM matching GROUP BY 1, 2, 3, 4
)
SELECT json_build_object(
    'total', (SELECT coalesce(sum(records), 0) FROM grouped),
    'released', (SELECT coalesce(sum(records), 0) FROM grouped WHERE released),
    'subscriptions', (SELECT coalesce(json_object_agg(consumer_id, sum), '{}')
                        FROM (SELECT consumer_id, sum(records) FROM grouped GROUP BY 1) AS g),
    'failures', (SELECT coalesce(json_object_agg(cause, sum), '{}')
                   FROM (SELECT cause, sum(records) FROM grouped GROUP BY 1) AS g),
    'contracts', (SELECT coalesce(json_object_agg(contract_id, sum), '{}')
                    FROM (SELECT contract_id, sum(records) FROM grouped WHERE contract_id IS NOT NULL GROUP BY 1
                           ORDER BY 2 DESC, 1 LIMIT 100) AS g))::text
