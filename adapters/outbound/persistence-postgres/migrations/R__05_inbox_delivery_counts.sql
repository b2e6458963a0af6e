-- Keeps each member's number of applied and failed deliveries per minute, from which the status computes rates.
--
-- Entry points, and their callers:
-- - `save_delivery_counts`: a member, with its status report.
-- - `prune_delivery_counts`: that function, and the relay's maintenance.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A row of `inbox_delivery_count` is one minute of one member. Each member numbers its own minutes, so a repeated
--   write finds the same row, and the member's clock does not matter.
SET LOCAL search_path = countersign, pg_temp;

-- Deletes the counts that are over an hour old. Relays call it for idle subscriptions, and members for databases
-- without a relay. It skips locked rows, so no caller waits for another.
CREATE OR REPLACE FUNCTION prune_delivery_counts() RETURNS void LANGUAGE sql SET search_path FROM CURRENT
AS $$
    DELETE FROM inbox_delivery_count
     WHERE ctid = ANY (ARRAY(SELECT ctid FROM inbox_delivery_count
                              WHERE started_at < now() - interval '1 hour' FOR UPDATE SKIP LOCKED))
$$;

-- Saves a member's totals. The arrays have one element for each minute, and `ages` has the seconds since it started. A
-- total only grows, so a repeated or late write does no harm. The timeout keeps a lock on the table from delaying the
-- member's status reports.
CREATE OR REPLACE FUNCTION save_delivery_counts(consumer text, member bigint, minutes bigint[], ages float8[],
                                                applied bigint[], failed bigint[])
    RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path FROM CURRENT SET lock_timeout = '1s'
AS $$
    INSERT INTO inbox_delivery_count AS c (consumer_id, member, minute, started_at, applied, failed)
    SELECT consumer, member, m.minute, now() - m.age * interval '1 second', m.applied, m.failed
      FROM unnest(minutes, ages, applied, failed) AS m (minute, age, applied, failed)
        ON CONFLICT (consumer_id, member, minute) DO UPDATE
       SET applied = greatest(c.applied, excluded.applied), failed = greatest(c.failed, excluded.failed);
    SELECT prune_delivery_counts();
$$;
