-- The first offset of each assigned partition, for the subscription or for replay $4.
SELECT partition,
       CASE WHEN $4::text IS NULL THEN countersign.resume_partition($1, $2, $3, partition, commit_offset, origin)
            ELSE countersign.resume_replay_partition($4, partition, commit_offset, origin) END AS next_offset
  FROM unnest($5::integer[], $6::bigint[], $7::text[]) AS given (partition, commit_offset, origin)
