-- The first $3 positions of events in the ranges from $1 to $2, which are ascending.
SELECT found.position FROM unnest($1::bigint[], $2::bigint[]) AS range (low, high)
 CROSS JOIN LATERAL (SELECT position FROM countersign.outbox_event
                      WHERE position BETWEEN low AND high ORDER BY position LIMIT $3) AS found
 ORDER BY found.position LIMIT $3
