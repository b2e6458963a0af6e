SELECT erasure_id, state, aggregate_id, encode(aggregate_sha256, 'hex') AS aggregate_sha256, aggregate_type, tenant_scope,
       requested_by, reference, approved_by, applied_by, waiting_for, matches::text, preview::text, erased::text, offsets, remaining,
       (extract(epoch FROM requested_at) * 1000000)::bigint AS requested_at,
       (extract(epoch FROM finished_at) * 1000000)::bigint AS finished_at
  FROM countersign.outbox_erasure x
 WHERE ($1::text IS NULL OR erasure_id = $1)
   AND ($2::text IS NULL OR x.aggregate_sha256 = sha256(convert_to($2, 'UTF8'))
        OR erasure_id = ANY (ARRAY(SELECT DISTINCT m.erasure_id FROM countersign.outbox_erased_event m
                                    WHERE m.aggregate_sha256 = sha256(convert_to($2, 'UTF8')))))
 ORDER BY x.requested_at DESC LIMIT 100
