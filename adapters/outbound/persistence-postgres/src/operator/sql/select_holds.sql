-- Selects consumers' held records for a bulk action, in their current versions, and stores and returns its preview: the
-- records (`matched`), their ordering keys (`scopes`), and the other records stored for those keys (`waiting`).
--
-- $1: the bulk action
-- $2: the filter, a JSON object whose members are all optional. `listed` names single records, each as
--   `SUBSCRIPTION[@GENERATION]:TOPIC:PARTITION:OFFSET@VERSION`.
-- $3: whether to include the records that an operator has already released for a retry
--
-- An item's `position` is its record's arrival number (`came`), and `trouble` is the class of a record's failure.
WITH selected AS (
    INSERT INTO countersign.inbox_bulk_item (bulk_id, position, consumer_id, effect_generation, topic, scope,
                                             row_version)
    SELECT $1, came, consumer_id, effect_generation, topic, scope, row_version
      FROM countersign.inbox_failed_record, CAST($2 AS jsonb) AS f
     WHERE is_held AND (NOT released OR $3)
       AND (f->>'subscription' IS NULL OR consumer_id = f->>'subscription')
       AND (f->>'topic' IS NULL OR topic = f->>'topic')
       AND (f->>'failure' IS NULL OR trouble = f->>'failure')
       AND (f->>'contract' IS NULL OR contract_id = f->>'contract')
       AND (f->>'tenant' IS NULL OR tenant_scope = f->>'tenant')
       AND (f->>'before' IS NULL OR extract(epoch FROM stored_at) * 1000000 < (f->>'before')::bigint)
       AND (f->'listed' IS NULL
            OR f->'listed' ? format('%s%s:%s:%s:%s@%s', consumer_id, '@' || nullif(effect_generation, 0),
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
   SET (matched, scopes, waiting) = (SELECT coalesce(sum(k.matched), 0), count(*),
                                            coalesce(sum(k.stored - k.matched), 0) FROM keys k)
 WHERE bulk_id = $1
RETURNING matched, scopes, waiting
