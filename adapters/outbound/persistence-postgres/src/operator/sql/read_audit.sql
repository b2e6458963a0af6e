-- Reads audit entries; the caller completes the condition on `number`. A superuser can store a time
-- such as infinity, so times are clamped to the years 1 to 9999.
SELECT *, least(greatest(extract(epoch FROM acted_at) * 1000000, -62135596800000000), 253402300799999999)::bigint
              AS acted_micros
  FROM countersign.outbox_audit
 WHERE number
