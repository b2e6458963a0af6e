-- Returns the facts that decide whether the subscription $1 can be retired, and its stored records transferred to the
-- successor $2, which may be null.
--
-- - `served`: a process still runs it.
-- - `abandoned`: the events that it has not read, and that the successor will not read either.
-- - `discarded`: its stored records if there is no successor, and otherwise those of its replays.
-- - `unread_topic`: a topic of its stored records that the successor does not read, if any. Replays do not count.
SELECT EXISTS (SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1)
       OR EXISTS (SELECT FROM countersign.inbox_hold WHERE consumer_id = $1) AS known,
       countersign.is_served($1) AS served,
       (SELECT coalesce(sum(countersign.abandoned_events($1, topic, $2)), 0)::bigint FROM countersign.inbox_subscription
         WHERE consumer_id = $1 AND moved_to IS NULL) AS abandoned,
       (SELECT count(*) FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND ($2::text IS NULL OR effect_generation <> 0)) AS discarded,
       EXISTS (SELECT FROM countersign.inbox_subscription WHERE consumer_id = $2) AS successor_known,
       (SELECT min(topic) FROM countersign.inbox_hold
         WHERE consumer_id = $1 AND effect_generation = 0
           AND topic NOT IN (SELECT topic FROM countersign.inbox_subscription WHERE consumer_id = $2)) AS unread_topic
