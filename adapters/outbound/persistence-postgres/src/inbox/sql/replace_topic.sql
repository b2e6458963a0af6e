-- Moves a subscription to a topic that has replaced its former one under the same name. It discards the old offsets,
-- cancels the replays that depend on them, and audits how far the old topic had been read.
--
-- $1, $2: the subscription and the topic's name
-- $3, $4: the ids of the new topic's cluster, and of the new topic
-- $5: the name of the audited action, such as 'topic_recreated'
WITH previous AS MATERIALIZED (
    SELECT * FROM countersign.inbox_subscription WHERE consumer_id = $1 AND topic = $2
), discarded AS (
    DELETE FROM countersign.inbox_partition WHERE consumer_id = $1 AND topic = $2 RETURNING *
), loss AS MATERIALIZED (
    SELECT sum(greatest(end_offset - next_offset, 0)) AS unread,
           to_char(min(measured_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"') AS measured_at,
           json_agg(json_build_object('partition', partition, 'nextOffset', next_offset, 'endOffset', end_offset)
                    ORDER BY partition) AS partitions
      FROM discarded WHERE measured_at IS NOT NULL
), cancelled AS (
    -- `parts` is set once a replay has counted its offsets. `trouble` is the message for the operator.
    UPDATE countersign.inbox_replay
       SET state = 'CANCELLED',
           trouble = 'the topic was replaced, so the counted offsets are lost; request a new replay'
     WHERE consumer_id = $1 AND topic = $2 AND parts IS NOT NULL AND state NOT IN ('DONE', 'CANCELLED')
       AND (cluster_id, topic_id) IS DISTINCT FROM ($3, $4)
    RETURNING replay_id
), replaced AS (
    -- The new revision invalidates what running consumers know about their offsets.
    UPDATE countersign.inbox_subscription s
       SET cluster_id = coalesce($3, s.cluster_id), topic_id = $4, revision = s.revision + 1,
           reset_revision = s.revision + 1,
           replaced_topic_ids = CASE WHEN $5 = 'topic_recreated' THEN s.replaced_topic_ids || s.topic_id ELSE '{}' END,
           recreated_at = CASE WHEN $5 = 'topic_recreated' THEN clock_timestamp() END,
           accepted_cluster_id = NULL, initial_partitions = NULL,
           loss = coalesce('events written to the old topic after ' || loss.measured_at
                             || ' may be lost, in addition to ' || loss.unread
                             || ' records that were unread then; see `countersign reconciliation list`',
                           'the position in the old topic is unknown; any of its records may be lost')
      FROM loss WHERE s.consumer_id = $1 AND s.topic = $2
)
SELECT countersign.audit_offset_change($5, $1, json_build_object(
           'topic', $2, 'oldClusterId', previous.cluster_id, 'oldTopicId', previous.topic_id,
           'clusterId', $3, 'topicId', $4,
           'unread', loss.unread, 'measuredAt', loss.measured_at, 'partitions', loss.partitions,
           'cancelledReplays', ARRAY(SELECT replay_id FROM cancelled)))
  FROM previous, loss
