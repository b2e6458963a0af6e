-- Tells whether a consumer has stored another record of the same ordering key (`scope`) behind this one. `came` numbers
-- the stored records by arrival.
--
-- $1 to $5: the record's subscription, effect generation (0 except in a replay), topic, partition and offset
SELECT EXISTS (
    SELECT FROM countersign.inbox_hold h
      JOIN countersign.inbox_hold later USING (consumer_id, effect_generation, topic, scope)
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND h.partition = $4 AND h.record_offset = $5
       AND later.came > h.came)
