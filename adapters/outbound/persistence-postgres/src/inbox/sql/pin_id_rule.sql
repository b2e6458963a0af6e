-- Stores id rule $3, and with $4 makes it permanent. A rule that has been used can only gain the suffix $5. If an earlier
-- release ran the subscription, any record with an id counts as a use.
UPDATE countersign.inbox_subscription
   SET id_rule = $3, id_rule_used = $4 OR CASE WHEN $3 IN (id_rule, id_rule || $5) THEN id_rule_used ELSE false END
 WHERE (consumer_id, topic) = ($1, $2)
   AND (id_rule IS NULL OR $3 IN (id_rule, id_rule || $5)
        OR NOT coalesce(id_rule_used,
                        EXISTS (SELECT FROM countersign.inbox_consumption WHERE consumer_id = $1)
                        OR EXISTS (SELECT FROM countersign.inbox_hold WHERE consumer_id = $1 AND event_id IS NOT NULL)))
