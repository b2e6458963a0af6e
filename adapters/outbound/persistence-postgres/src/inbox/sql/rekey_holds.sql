-- Moves a consumer's stored records to negative offsets, where they cannot collide with the records of a topic that has
-- been replaced or has fewer partitions. The `original_` columns remember where each was first read.
--
-- $1, $2: the subscription and its topic
-- $3: the topic's number of partitions
-- $4: true to move all records that are not moved yet. Those whose partition no longer exists are always moved.
-- $5, $6: the ids of the cluster and topic that they were read from
--
-- `came` numbers the records by arrival, and so gives each a unique offset. A record without a key has
-- `PARTITION/OFFSET` as its ordering key (`scope`), which must change with it.
UPDATE countersign.inbox_hold
   SET partition = partition % $3, record_offset = -came,
       scope = CASE WHEN record_key IS NULL THEN convert_to(partition % $3 || '/' || -came, 'UTF8') ELSE scope END,
       original_cluster_id = CASE WHEN original_offset IS NULL THEN $5 ELSE original_cluster_id END,
       original_topic_id = CASE WHEN original_offset IS NULL THEN $6 ELSE original_topic_id END,
       original_partition = coalesce(original_partition, partition),
       original_offset = coalesce(original_offset, record_offset)
 WHERE consumer_id = $1 AND topic = $2 AND (partition >= $3 OR $4 AND record_offset >= 0)
