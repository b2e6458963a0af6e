-- The latest 100 erasures with id $1, aggregate $2 and a tenant in $3, and as many that have not started. Null matches all.
WITH matching AS NOT MATERIALIZED (
    SELECT erasure_id, state, aggregate_id, encode(aggregate_sha256, 'hex') AS aggregate_sha256, aggregate_type, tenant_scope,
           requested_by, reference, approved_by, applied_by, waiting_for, matches::text, preview::text, erased::text, offsets, remaining,
           (extract(epoch FROM requested_at) * 1000000)::bigint AS requested_at,
           (extract(epoch FROM finished_at) * 1000000)::bigint AS finished_at, x.requested_at AS sort_key
      FROM countersign.outbox_erasure x
     WHERE ($1::text IS NULL OR erasure_id = $1) AND ($3::text[] IS NULL OR tenant_scope = ANY ($3))
       AND ($2::text IS NULL OR x.aggregate_sha256 = sha256(convert_to($2, 'UTF8'))
            OR erasure_id = ANY (ARRAY(SELECT DISTINCT m.erasure_id FROM countersign.outbox_erased_event m
                                        WHERE m.aggregate_sha256 = sha256(convert_to($2, 'UTF8')))))
)
(SELECT * FROM matching ORDER BY sort_key DESC LIMIT 100)
 UNION
(SELECT * FROM matching WHERE $1 IS NULL AND state IN ('PREVIEWED', 'APPROVED') ORDER BY sort_key DESC LIMIT 100)
 ORDER BY sort_key DESC
