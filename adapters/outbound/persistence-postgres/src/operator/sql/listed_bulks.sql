-- Of the bulk actions within destinations $1 and tenants $2, the latest $3, and as many that wait for a second operator.
WITH visible AS NOT MATERIALIZED (
    SELECT * FROM countersign.outbox_bulk
     WHERE ($1::text[] IS NULL OR filter::jsonb -> 'destinations' <@ to_jsonb($1)) AND ($2::text[] IS NULL OR filter::jsonb -> 'tenants' <@ to_jsonb($2))
)
(SELECT * FROM visible ORDER BY selected_at DESC LIMIT $3)
 UNION
(SELECT * FROM visible b
  WHERE (state = 'PREVIEWED' OR state = 'PAUSED' AND approver IS NULL)
    AND (disposition NOT IN ('REMEDIATE_AND_REQUEUE', 'HOLD')
         OR EXISTS (SELECT FROM countersign.outbox_republish r WHERE r.bulk_id = b.bulk_id AND r.horizon_at <= clock_timestamp()))
  ORDER BY selected_at DESC LIMIT $3)
 ORDER BY selected_at DESC
