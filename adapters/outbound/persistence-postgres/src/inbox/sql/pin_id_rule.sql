-- Stores a subscription's id rule, which says how a record's event id is derived. The inbox
-- deduplicates by that id, so a rule that has been used must not change. The statement then updates
-- nothing, and the caller reads back the rule in force.
--
-- $1, $2: the subscription and its topic
-- $3: the configured rule
-- $4: whether to mark the rule as used
-- $5: the suffix that makes a rule ignore the `id` header, which even a used rule may gain
UPDATE countersign.inbox_subscription
   SET id_rule = $3,
       -- The same rule keeps its mark, and a different one starts as unused.
       id_rule_used = $4 OR CASE WHEN $3 IN (id_rule, id_rule || $5) THEN id_rule_used
                                 ELSE false END
 WHERE (consumer_id, topic) = ($1, $2)
   AND (id_rule IS NULL
        OR $3 IN (id_rule, id_rule || $5)
        -- An unused rule may be replaced. The mark is null if an earlier release ran the
        -- subscription; any applied or stored record with an id then counts as a use.
        OR NOT coalesce(id_rule_used,
                        EXISTS (SELECT FROM countersign.inbox_consumption WHERE consumer_id = $1)
                        OR EXISTS (SELECT FROM countersign.inbox_hold
                                    WHERE consumer_id = $1 AND event_id IS NOT NULL)))
