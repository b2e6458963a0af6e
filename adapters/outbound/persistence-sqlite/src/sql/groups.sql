-- Groups up to 10,000 failed events by cause, destination and contract, within destinations $1 and
-- tenants $2. Returns the 100 largest groups; `more` is true if there may be others.
WITH examined AS MATERIALIZED (
    SELECT * FROM outbox_delivery
     WHERE state IN ('EXHAUSTED', 'HOLD')
       AND ($1 IS NULL OR destination IN (SELECT value FROM json_each($1)))
       AND ($2 IS NULL OR tenant_scope IN (SELECT value FROM json_each($2)))
     LIMIT 10000
), failure_group AS MATERIALIZED (
    SELECT failure_class, destination, contract_id, count(*) AS events, min(written_at) AS first,
           max(written_at) AS last,
           json_group_array(position) AS positions
      FROM examined
     GROUP BY failure_class, destination, contract_id
)
-- `blocks` counts the later events of their ordering keys that are parked behind them, apart from the group's own.
SELECT *, (SELECT count(DISTINCT behind.position) FROM json_each(positions) AS failed
             JOIN outbox_event e ON e.position = failed.value
             JOIN outbox_parked own
               ON own.partition_key_text = e.partition_key_text AND own.position = e.position AND own.blocks
             JOIN outbox_parked behind
               ON behind.partition_key_text = e.partition_key_text AND behind.position > e.position
            WHERE behind.position NOT IN (SELECT value FROM json_each(positions))) AS blocks,
       (SELECT count(*) = 10000 FROM examined) OR (SELECT count(*) > 100 FROM failure_group) AS more
  FROM failure_group ORDER BY events DESC, failure_class, destination, contract_id LIMIT 100
