-- Returns the name of a running relay that sends to a broker, if there is one. Such a relay lists its destinations,
-- while `countersign dev` serves them all and lists none.
SELECT worker FROM countersign.outbox_worker
 WHERE lease_until > clock_timestamp() AND destinations <> '{}'
 UNION ALL
-- A relay has no lease while it cannot reach its broker, but its events must wait for it. It then reports itself as
-- `blocked` every few seconds. A process that is only starting does not count.
SELECT name FROM countersign.outbox_process p LEFT JOIN countersign.outbox_worker w USING (token)
 WHERE p.blocked AND p.reported_at > clock_timestamp() - interval '15 seconds'
   AND (w.token IS NULL OR w.destinations IS NOT NULL)
   AND NOT p.findings @> '[{"code": "RELAY_STARTING"}]'
 LIMIT 1
