-- Whether another record of the same key is stored behind this one.
SELECT EXISTS (
    SELECT FROM countersign.inbox_hold h JOIN countersign.inbox_hold later USING (consumer_id, effect_generation, topic, scope)
     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND h.partition = $4 AND h.record_offset = $5 AND later.came > h.came)
