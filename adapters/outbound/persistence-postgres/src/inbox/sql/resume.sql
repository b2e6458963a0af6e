-- Returns the offset at which to start reading each newly assigned partition.
--
-- $1 to $3: the subscription, its topic and its consumer group
-- $4: the id of a replay, which has its own offsets, or null
-- $5 to $7: parallel arrays of the partitions, the group's committed offsets, and the origin of each commit
SELECT partition,
       CASE WHEN $4::text IS NULL THEN countersign.resume_partition($1, $2, $3, partition, commit_offset, origin)
            ELSE countersign.resume_replay_partition($4, partition, commit_offset, origin) END AS next_offset
  FROM unnest($5::integer[], $6::bigint[], $7::text[]) AS given (partition, commit_offset, origin)
