-- Makes the database's checkpoints authoritative, and lets a subscription follow its destination to a new topic.
SET LOCAL search_path = countersign, pg_temp;

-- Offsets that a consumer never read because another client, such as Kafka's tools, committed past them. `begin_offset`
-- is null if the partition had no checkpoint yet. `end_offset` is exclusive.
CREATE TABLE inbox_skipped_range (
    number       bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    consumer_id  text COLLATE "C" NOT NULL,
    topic        text COLLATE "C" NOT NULL,
    topic_id     text,
    partition    integer NOT NULL,
    begin_offset bigint,
    end_offset   bigint  NOT NULL,
    skipped_at   timestamptz NOT NULL DEFAULT clock_timestamp(),
    FOREIGN KEY (consumer_id, topic) REFERENCES inbox_subscription ON DELETE CASCADE ON UPDATE CASCADE
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);
CREATE INDEX inbox_skipped_range_partition ON inbox_skipped_range (consumer_id, topic, partition);

-- Whether a consumer that saves `next_offset` before each commit has owned the partition. Earlier releases copy it from
-- the committed offset, up to two seconds later.
ALTER TABLE inbox_partition ADD checkpointed boolean NOT NULL DEFAULT false;
-- A replay's checkpoints, as {partition: next offset}.
ALTER TABLE inbox_replay ADD checkpoints jsonb NOT NULL DEFAULT '{}';

-- `moved_to` is set once the consumer has read this topic to its end and continued in that one.
ALTER TABLE inbox_subscription ADD subscribed_at timestamptz NOT NULL DEFAULT now(), ADD moved_to text, ADD moved_at timestamptz;
-- The topic that a stored record was read from, if it has followed its subscription to another one.
ALTER TABLE inbox_hold ADD original_topic text;

-- A subscription that left a topic under an earlier release does not return to it: the topic may be long gone.
UPDATE inbox_subscription old SET moved_to = d.topic, moved_at = now()
  FROM outbox_destination d JOIN outbox_topic t USING (destination)
 WHERE t.topic = old.topic AND t.topic <> d.topic
   AND (SELECT max(reported_at) FROM inbox_partition p WHERE p.consumer_id = old.consumer_id AND p.topic = d.topic)
     > (SELECT coalesce(max(reported_at), '-infinity') + interval '1 minute' FROM inbox_partition p
         WHERE p.consumer_id = old.consumer_id AND p.topic = old.topic);
