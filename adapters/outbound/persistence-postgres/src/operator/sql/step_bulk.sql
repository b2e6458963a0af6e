-- Saves an operator's step on a bulk action, which applies one decision to many events or records.
-- The caller has checked that the step is allowed.
--
-- $1: the bulk action
-- $2: its new state
-- $3: the step, such as APPROVE, APPLY (start) or RESUME
-- $4: the operator who takes the step
-- $5 to $9: the request's permission, reason code, reason, reference and approval reference
WITH request AS (
    SELECT reason_code, reason, reference FROM countersign.outbox_audit
     WHERE subject = $1 AND substr(act, 1, 7) = 'select_' ORDER BY number LIMIT 1
)
UPDATE countersign.outbox_bulk
   SET state = $2,
       approver = CASE WHEN $3 = 'APPROVE' THEN $4 ELSE approver END,
       -- The items are audited with the name of the operator who starts the action, and with the
       -- reason and ticket of its request.
       operator = CASE WHEN $3 = 'APPLY' THEN $4 ELSE operator END,
       permission = CASE WHEN $3 = 'APPLY' THEN $5 ELSE permission END,
       reason_code = CASE WHEN $3 = 'APPLY' THEN coalesce((SELECT reason_code FROM request), $6)
            ELSE reason_code END,
       reason = CASE WHEN $3 = 'APPLY' THEN coalesce((SELECT reason FROM request), $7)
            ELSE reason END,
       reference = CASE WHEN $3 = 'APPLY' THEN coalesce((SELECT reference FROM request), $8)
            ELSE reference END,
       approval = CASE WHEN $3 = 'APPLY' THEN coalesce($9, approver) ELSE approval END,
       -- The rate limit counts from now, so that a pause is not followed by a burst.
       paced_to = clock_timestamp(),
       -- `canary` is the number of items after which the action pauses for review. Resuming
       -- ends that trial.
       canary = CASE WHEN $3 = 'RESUME' THEN 0 ELSE canary END
 WHERE bulk_id = $1
