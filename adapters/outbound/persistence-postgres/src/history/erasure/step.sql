-- Moves the erasure $1 to the state $2 (APPROVED, RUNNING or CANCELLED) in the name of the operator $3. With $4 it may
-- discard undelivered events. A cancelled erasure forgets its aggregate id, which may be personal data.
UPDATE countersign.outbox_erasure
   SET state = $2,
       approved_by = CASE $2 WHEN 'APPROVED' THEN $3 ELSE approved_by END,
       applied_by = CASE $2 WHEN 'RUNNING' THEN $3 END,
       discards_undelivered = $4,
       aggregate_id = CASE WHEN $2 <> 'CANCELLED' THEN aggregate_id END
 WHERE erasure_id = $1
