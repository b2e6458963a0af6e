-- Moves stored records to negative offsets in one of the topic's $3 partitions: all of them if $4, otherwise those whose
-- partition no longer exists. `came` keeps their order. The scope of a record without a key is its place.
UPDATE countersign.inbox_hold
   SET partition = partition % $3, record_offset = -came,
       scope = CASE WHEN record_key IS NULL THEN convert_to(partition % $3 || '/' || -came, 'UTF8') ELSE scope END,
       original_cluster_id = CASE WHEN original_offset IS NULL THEN $5 ELSE original_cluster_id END,
       original_topic_id = CASE WHEN original_offset IS NULL THEN $6 ELSE original_topic_id END,
       original_partition = coalesce(original_partition, partition),
       original_offset = coalesce(original_offset, record_offset)
 WHERE consumer_id = $1 AND topic = $2 AND (partition >= $3 OR $4 AND record_offset >= 0)
