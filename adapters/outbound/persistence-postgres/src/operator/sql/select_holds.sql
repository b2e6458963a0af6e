-- Freezes the held records that match the filter $2, and counts their keys and the other records stored for those.
-- `listed` names records as `ListedSelection::targets` does. Released records match only if $3 is true.
WITH selected AS (
    INSERT INTO countersign.inbox_bulk_item (bulk_id, position, consumer_id, effect_generation, topic, scope, row_version)
    SELECT $1, came, consumer_id, effect_generation, topic, scope, row_version
      FROM countersign.inbox_failed_record, CAST($2 AS jsonb) AS f
     WHERE is_held AND (NOT released OR $3)
       AND (f->>'subscription' IS NULL OR consumer_id = f->>'subscription')
       AND (f->>'topic' IS NULL OR topic = f->>'topic')
       AND (f->>'failure' IS NULL OR trouble = f->>'failure')
       AND (f->>'contract' IS NULL OR contract_id = f->>'contract')
       AND (f->>'tenant' IS NULL OR tenant_scope = f->>'tenant')
       AND (f->>'before' IS NULL OR extract(epoch FROM stored_at) * 1000000 < (f->>'before')::bigint)
       AND (f->'listed' IS NULL OR f->'listed' ? format('%s%s:%s:%s:%s@%s', consumer_id, '@' || nullif(effect_generation, 0),
                                                        topic, partition, record_offset, row_version))
    RETURNING consumer_id, effect_generation, topic, scope
), keys AS MATERIALIZED (
    SELECT count(*) AS matched,
           (SELECT count(*) FROM countersign.inbox_hold h
             WHERE (h.consumer_id, h.effect_generation, h.topic, h.scope)
                 = (s.consumer_id, s.effect_generation, s.topic, s.scope)) AS stored
      FROM selected s GROUP BY s.consumer_id, s.effect_generation, s.topic, s.scope
)
UPDATE countersign.outbox_bulk
   SET (matched, scopes, waiting) = (SELECT coalesce(sum(k.matched), 0), count(*), coalesce(sum(k.stored - k.matched), 0) FROM keys k)
 WHERE bulk_id = $1
RETURNING matched, scopes, waiting
