-- An approval names its author; whoever begins is the one who acts.
UPDATE countersign.outbox_bulk
   SET state = $2,
       approver = CASE WHEN $3 = 'APPROVE' THEN $4 ELSE approver END,
       operator = CASE WHEN $3 = 'APPLY' THEN $4 ELSE operator END,
       permission = CASE WHEN $3 = 'APPLY' THEN $5 ELSE permission END,
       reason_code = CASE WHEN $3 = 'APPLY' THEN $6 ELSE reason_code END,
       reason = CASE WHEN $3 = 'APPLY' THEN $7 ELSE reason END,
       reference = CASE WHEN $3 = 'APPLY' THEN $8 ELSE reference END,
       approval = CASE WHEN $3 = 'APPLY' THEN coalesce($9, approver) ELSE approval END,
       paced_to = clock_timestamp(),
       -- Who goes on after the first few has looked at them.
       canary = CASE WHEN $3 = 'RESUME' THEN 0 ELSE canary END
 WHERE bulk_id = $1
