-- The status of the event with id $1, and the facts that an operator's decision is checked against.
-- `blocks` counts the events parked behind it, up to 1,000.
SELECT s.position, s.lane, s.head, s.partition_key_text, s.created_by,
       (SELECT partition FROM countersign.outbox_lane l WHERE l.lane = s.lane) AS partition,
       (extract(epoch FROM least(s.created_at, d.appended_at)) * 1000000)::bigint AS created_at,
       s.delivery_generation, s.row_version, s.state, s.certainty, s.failure_class, s.reason,
       (extract(epoch FROM s.in_flight_until) * 1000000)::bigint AS in_flight_until,
       -- The requeue horizon is how long after its append an event may be sent again without approval. A resend that
       -- was approved past the horizon starts a new one. `appended_at` is the original time of an event that was moved.
       clock_timestamp() >= c.requeue_horizon
           + CASE WHEN d.resent_at >= coalesce(d.appended_at, s.created_at) + c.requeue_horizon THEN d.resent_at
                  ELSE coalesce(d.appended_at, s.created_at) END AS horizon_passed,
       c.ordered, c.sensitivity,
       (SELECT count(*) FROM (
            SELECT FROM countersign.outbox_parked p
             WHERE p.partition_key_text = s.partition_key_text AND p.position > s.position
               AND s.state IN ('EXHAUSTED', 'HOLD') AND c.ordered
             LIMIT 1000) AS limited) AS blocks
  FROM countersign.outbox_status s JOIN countersign.outbox_contract c USING (contract_id, payload_version)
  LEFT JOIN countersign.outbox_delivery d ON d.position = s.position
 WHERE s.event_id = $1
