-- Inserts the inbox rows of a batch, and returns the events that are new. It skips an event whose
-- ordering key (`scope`) has a stored record. Inserting before the handlers run makes two
-- transactions with the same new event wait for each other here.
--
-- $1 and $2 are the consumer and its effect generation, $3 is the topic, and $8 is the database
-- epoch in which the consumer resumed. The arrays have one element per event.
INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256, twin_hash)
SELECT $1, $2, given.tenant, given.event, given.sha256, given.twin
  FROM unnest($4::text[], $5::text[], $6::bytea[], $7::bytea[], $9::bytea[]) WITH ORDINALITY AS given (tenant, event, sha256, scope, twin, place)
 WHERE (SELECT countersign.require_inbox_epoch($8))
   AND NOT EXISTS (SELECT FROM countersign.inbox_hold h
                    WHERE h.consumer_id = $1 AND h.effect_generation = $2 AND h.topic = $3 AND h.scope = given.scope)
   -- At a stricter level, a cleanup after the snapshot would let the insert succeed, and its cutoff would stay invisible.
   AND (current_setting('transaction_isolation') = 'read committed'
        OR NOT EXISTS (SELECT FROM countersign.inbox_consumption c
                        WHERE c.consumer_id = $1 AND c.effect_generation = $2 AND c.tenant_scope = given.tenant
                          AND c.event_id = given.event OFFSET 0))
 ORDER BY given.place
    ON CONFLICT DO NOTHING
RETURNING tenant_scope, event_id,
          event_id = ANY (ARRAY(SELECT ($5)[place] FROM unnest(countersign.erasure_suspects($5, $10, $11)) AS place)) AS may_be_erased
