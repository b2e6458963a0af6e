-- Returns the first $3 outbox positions that have an event and lie in one of the given ranges. $1 and $2 are parallel
-- arrays of the ranges' inclusive bounds, in ascending order.
SELECT found.position FROM unnest($1::bigint[], $2::bigint[]) AS range (low, high)
 CROSS JOIN LATERAL (SELECT position FROM countersign.outbox_event
                      WHERE position BETWEEN low AND high ORDER BY position LIMIT $3) AS found
 ORDER BY found.position LIMIT $3
