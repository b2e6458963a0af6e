-- Returns, as JSON, a page of the events that are scheduled to enter the outbox later, and the number of matches.
--
-- $1: the filter, a JSON object whose members are all optional. `after` is [due time in microseconds, number].
-- $2, $3: the page size, and the limit of the count
WITH matching AS NOT MATERIALIZED (
    SELECT event_id, due_at, number, (extract(epoch FROM due_at) * 1000000)::bigint AS due_micros, failure,
           CASE WHEN attempt_at IS NULL THEN 'SUSPENDED' WHEN failure IS NOT NULL THEN 'FAILED'
                WHEN due_at <= statement_timestamp() THEN 'DUE' ELSE 'SCHEDULED' END AS state,
           contract_id || '.v' || payload_version AS contract, aggregate_type || ' ' || aggregate_id AS aggregate,
           nullif(tenant_scope, 'system') AS tenant, schedule_key, destination, created_by,
           (SELECT sensitivity FROM countersign.outbox_contract c
             WHERE (c.contract_id, c.payload_version) = (s.contract_id, s.payload_version)) AS sensitivity
      FROM countersign.outbox_scheduled s, (SELECT $1::jsonb) AS given (filter)
     WHERE (filter ->> 'event' IS NULL OR event_id = filter ->> 'event')
       AND (filter ->> 'key' IS NULL OR schedule_key = filter ->> 'key')
       AND (filter ->> 'aggregate' IS NULL OR aggregate_id = filter ->> 'aggregate')
       AND (filter ->> 'contract' IS NULL OR contract_id = filter ->> 'contract')
       AND (filter ->> 'destinations' IS NULL OR filter -> 'destinations' ? destination)
       AND (filter ->> 'tenants' IS NULL OR filter -> 'tenants' ? tenant_scope)
       AND (filter ->> 'after' IS NULL
            OR (due_at, number) > (timestamptz 'epoch' + (filter #>> '{after,0}' || ' us')::interval,
                                   (filter #>> '{after,1}')::bigint))
)
SELECT json_build_object('count', (SELECT count(*) FROM (SELECT FROM matching LIMIT $3) AS counted),
                         'events', coalesce(json_agg(page), '[]'))::text
  FROM (TABLE matching ORDER BY due_at, number LIMIT $2) AS page
