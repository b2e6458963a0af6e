-- Lists the latest $3 bulk actions, and the latest $3 that wait for a second operator. An action is visible only if its
-- filter stays within the destinations $1 and the tenants $2, where null allows all.
WITH visible AS NOT MATERIALIZED (
    SELECT * FROM countersign.outbox_bulk
     WHERE ($1::text[] IS NULL OR filter::jsonb -> 'destinations' <@ to_jsonb($1))
       AND ($2::text[] IS NULL OR filter::jsonb -> 'tenants' <@ to_jsonb($2))
)
(SELECT * FROM visible ORDER BY selected_at DESC LIMIT $3)
 UNION
(SELECT * FROM visible b
  WHERE (state = 'PREVIEWED' OR state = 'PAUSED' AND approver IS NULL)
    -- A requeue or hold needs no approval, unless it republishes events that are past their requeue horizon.
    AND (disposition NOT IN ('REMEDIATE_AND_REQUEUE', 'HOLD')
         OR EXISTS (SELECT FROM countersign.outbox_republish r
                     WHERE r.bulk_id = b.bulk_id AND r.horizon_at <= clock_timestamp()))
  ORDER BY selected_at DESC LIMIT $3)
 ORDER BY selected_at DESC
