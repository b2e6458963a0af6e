-- Whoever may do everything can write an instant that is none, such as infinity: the first or last that a text can tell
-- stands for it.
SELECT *, least(greatest(extract(epoch FROM acted_at) * 1000000, -62135596800000000), 253402300799999999)::bigint
              AS acted_micros
  FROM countersign.outbox_audit
 WHERE number
