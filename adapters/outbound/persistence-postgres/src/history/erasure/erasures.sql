-- Lists the latest 100 matching requests to erase an aggregate or a tenant, and the latest 100 that wait for an
-- operator. Times are in Unix microseconds. A null parameter matches all.
--
-- $1: the erasure's id
-- $2: an aggregate id. Only its hash is kept, in the request or in the markers of the erased events.
-- $3: the tenants
WITH matching AS NOT MATERIALIZED (
    SELECT erasure_id, state, aggregate_id, encode(aggregate_sha256, 'hex') AS aggregate_sha256, aggregate_type,
           tenant_scope, requested_by, reference, approved_by, applied_by, waiting_for,
           matches::text, preview::text, erased::text, offsets,
           -- Until the erasure is done, `remaining` has the preview's advice on how to apply it.
           CASE WHEN state IN ('RUNNING', 'CANCELLED') THEN '{}' ELSE remaining END AS remaining,
           (extract(epoch FROM requested_at) * 1000000)::bigint AS requested_at,
           (extract(epoch FROM finished_at) * 1000000)::bigint AS finished_at, erasure.requested_at AS sort_key
      FROM countersign.outbox_erasure erasure
     WHERE ($1::text IS NULL OR erasure_id = $1) AND ($3::text[] IS NULL OR tenant_scope = ANY ($3))
       AND ($2::text IS NULL OR erasure.aggregate_sha256 = sha256(convert_to($2, 'UTF8'))
            OR erasure_id = ANY (ARRAY(SELECT DISTINCT marker.erasure_id FROM countersign.outbox_erased_event marker
                                        WHERE marker.aggregate_sha256 = sha256(convert_to($2, 'UTF8')))))
)
(SELECT * FROM matching ORDER BY sort_key DESC LIMIT 100)
 UNION
(SELECT * FROM matching WHERE $1 IS NULL AND state IN ('PREVIEWED', 'APPROVED') ORDER BY sort_key DESC LIMIT 100)
 ORDER BY sort_key DESC
