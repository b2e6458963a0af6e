-- Restarts the subscription $1 after it has stopped because it found another Kafka cluster, or a truncated partition.
-- It accepts the cluster and discards the offsets of those partitions. The new revision makes running consumers notice.
--
-- Returns what was accepted as a JSON array, or null if nothing was stopped.
WITH stopped AS MATERIALIZED (
    SELECT s.topic, s.cluster_id, s.found_cluster_id, s.revision + 1 AS revision, p.partitions
      FROM countersign.inbox_subscription s
     CROSS JOIN LATERAL (
            SELECT json_agg(json_build_object('partition', partition, 'nextOffset', next_offset,
                                              'endOffset', end_offset)
                            ORDER BY partition) AS partitions
              FROM countersign.inbox_partition WHERE consumer_id = $1 AND topic = s.topic AND truncated) AS p
     WHERE s.consumer_id = $1 AND (s.found_cluster_id IS NOT NULL OR p.partitions IS NOT NULL)
), subscriptions AS (
    UPDATE countersign.inbox_subscription s
       SET revision = stopped.revision, accepted_cluster_id = s.found_cluster_id, found_cluster_id = NULL
      FROM stopped WHERE s.consumer_id = $1 AND s.topic = stopped.topic
), partitions AS (
    UPDATE countersign.inbox_partition p
       SET truncated = false, next_offset = NULL, reason = NULL, reset_revision = stopped.revision
      FROM stopped WHERE p.consumer_id = $1 AND p.topic = stopped.topic AND p.truncated
)
SELECT json_agg(json_build_object('topic', topic, 'clusterId', cluster_id, 'acceptedClusterId', found_cluster_id,
                                  'truncated', partitions))::text
  FROM stopped
