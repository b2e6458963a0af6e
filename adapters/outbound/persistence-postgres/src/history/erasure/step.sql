-- Moves an erasure to state $2 in the name of operator $3. With $4 it may discard undelivered events.
UPDATE countersign.outbox_erasure
   SET state = $2,
       approved_by = CASE $2 WHEN 'APPROVED' THEN $3 ELSE approved_by END,
       applied_by = CASE $2 WHEN 'RUNNING' THEN $3 END,
       discards_undelivered = $4,
       aggregate_id = CASE WHEN $2 <> 'CANCELLED' THEN aggregate_id END
 WHERE erasure_id = $1
