-- Inserts the inbox rows of a batch, and returns the events that are new. It skips an event whose ordering key
-- (`scope`) has a record stored for a later attempt. Inserting before the handlers run makes two transactions with the
-- same new event wait for each other here.
--
-- $1 to $3: the subscription, its effect generation (0 except in a replay), and the topic
-- $4 to $7: parallel arrays of the events' tenants, ids, content hashes and ordering keys
-- $8: the database's epoch when the consumer resumed. After a restart, failover or restore, the statement fails.
-- $9: an array of the hashes that tell another producer's records with the same id and value apart
-- $10, $11: arrays of the partitions and offsets, by which `may_be_erased` flags the events that an erasure may cover
INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256,
                                           twin_hash)
SELECT $1, $2, given.tenant, given.event, given.sha256, given.twin
  FROM unnest($4::text[], $5::text[], $6::bytea[], $7::bytea[], $9::bytea[]) WITH ORDINALITY
           AS given (tenant, event, sha256, scope, twin, place)
 WHERE (SELECT countersign.require_inbox_epoch($8))
   AND NOT EXISTS (SELECT FROM countersign.inbox_hold h
                    WHERE h.consumer_id = $1 AND h.effect_generation = $2 AND h.topic = $3 AND h.scope = given.scope)
   -- Above READ COMMITTED, also look for the row in the snapshot. If the inbox's cleanup has deleted it since, the
   -- insert would succeed, and this transaction could not see the cutoff that warns of forgotten events.
   AND (current_setting('transaction_isolation') = 'read committed'
        OR NOT EXISTS (SELECT FROM countersign.inbox_consumption c
                        WHERE c.consumer_id = $1 AND c.effect_generation = $2 AND c.tenant_scope = given.tenant
                          AND c.event_id = given.event OFFSET 0))
 ORDER BY given.place
    ON CONFLICT DO NOTHING
RETURNING tenant_scope, event_id,
          event_id = ANY (ARRAY(SELECT ($5)[place] FROM unnest(countersign.erasure_suspects($5, $10, $11)) AS place))
              AS may_be_erased
