-- Tracks the floor of an adopted table's queue: the `number` from which it is read. An old snapshot keeps the deleted
-- rows below it from vacuum, and a read from the start would visit them all.
--
-- Invariant: no waiting row is or will be below the floor. It changes only under `lock_adopted_rows`.
--
-- Entry points, and their callers:
-- - `queue_floor`: every reader of a queue.
-- - `raise_queue_floor`: `release_adopted_rows`.
-- - `lower_queue_floor`: the functions that put a row ahead of the others, and the trigger `note_requeued_row`.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - `adopted` is an adopted table's name.
-- - Its queue is its rows in `outbox_adopted_row`, in the order of `number`. A row is WAITING, QUARANTINED because it
--   cannot become an event, or BLOCKED behind such a row of its key.
--
-- Writers commit out of the order of their numbers, so a row of `outbox_adopted_floor` also tracks which numbers can
-- still appear:
-- - `closed`: every transaction that drew a number up to this one has ended.
-- - `closing`: the next value of `closed`, once the transactions in `writers` have ended.
-- - `numbering`: the server's start time and the sequence's file. The row is valid only while both are unchanged.
--
-- For example, one check finds that 500 is the last number drawn, and that the writers A and B are open. It saves
-- `closing` = 500 and `writers` = {A, B}. Once a later check finds neither open, `closed` becomes 500, and the floor
-- can rise to 501 or to the first waiting row.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the current floor row, or one with the lowest possible floor after a restart, a restore or a reset of the
-- sequence. That floor is -2^62, because rows from before the adoption have negative numbers.
CREATE OR REPLACE FUNCTION read_queue_floor(adopted text) RETURNS outbox_adopted_floor LANGUAGE plpgsql STABLE
AS $$
DECLARE
    current_numbering text := extract(epoch FROM pg_postmaster_start_time()) || ' '
        || pg_relation_filepath('outbox_adopted_row_number_seq');
    stored            outbox_adopted_floor;
BEGIN
    SELECT * INTO stored FROM outbox_adopted_floor WHERE adoption = adopted ORDER BY revision DESC LIMIT 1;

    -- Start again if there is no row, it is from another numbering, or the sequence has gone back.
    IF (stored.numbering = current_numbering
        AND stored.closing <= (SELECT last_value FROM outbox_adopted_row_number_seq)) IS NOT TRUE THEN
        stored.adoption := adopted;
        stored.revision := coalesce(stored.revision, 0);
        stored.numbering := current_numbering;
        stored.floor := -(1::bigint << 62);
        stored.closed := 0;
        stored.closing := 0;
        stored.writers := '{}';
    END IF;
    RETURN stored;
END $$;

-- Saves a floor row under the next revision. It replaces the row instead of updating it, so that an old snapshot leaves
-- no chain of versions for readers to follow.
CREATE OR REPLACE FUNCTION write_queue_floor(changed outbox_adopted_floor) RETURNS void LANGUAGE plpgsql
AS $$
BEGIN
    DELETE FROM outbox_adopted_floor WHERE (adoption, revision) = (changed.adoption, changed.revision);
    changed.revision := changed.revision + 1;
    INSERT INTO outbox_adopted_floor SELECT changed.*;
END $$;

-- Returns the number from which a queue is read. The settings make the planner read the latest revision by index.
CREATE OR REPLACE FUNCTION queue_floor(adopted text) RETURNS bigint LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$ BEGIN RETURN (read_queue_floor(adopted)).floor; END $$;

-- Raises the floor once it is 256 numbers behind, and returns it. An insert locks the table before it draws its number,
-- and keeps that lock until its commit is visible. So the order of the reads matters, and each needs a new snapshot:
-- first the last number drawn, then the lock's holders, then the waiting rows.
CREATE OR REPLACE FUNCTION raise_queue_floor(adopted text) RETURNS bigint LANGUAGE plpgsql
AS $$
DECLARE
    -- A smaller step is not worth the lock and the write.
    min_step     CONSTANT bigint := 256;
    -- Until its first `nextval`, a sequence's `last_value` is the number that it will return.
    last_drawn   bigint := (SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END
                              FROM outbox_adopted_row_number_seq);
    stored       outbox_adopted_floor := read_queue_floor(adopted);
    updated      outbox_adopted_floor;
    open_writers text[];
BEGIN
    -- Only READ COMMITTED gives each read a new snapshot.
    IF stored.floor > last_drawn - min_step OR current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN stored.floor;
    END IF;

    PERFORM lock_adopted_rows();
    stored := read_queue_floor(adopted);
    updated := stored;
    -- The virtual ids of the other transactions that are writing to the queue.
    open_writers := lock_holders('outbox_adopted_row', 'RowExclusiveLock');

    -- Once the earlier writers have all ended, `closing` becomes `closed`; with no writers, so does `last_drawn`.
    -- A prepared transaction gets a new virtual id (-1/…) after a crash, so any such writer counts as an earlier one.
    IF NOT EXISTS (SELECT FROM unnest(open_writers) AS writer
                    WHERE writer = ANY (stored.writers) OR writer LIKE '-1/%') THEN
        updated.closing := greatest(last_drawn, stored.closing);
        updated.closed := CASE WHEN open_writers = '{}' THEN updated.closing ELSE stored.closing END;
        updated.writers := open_writers;
    END IF;

    -- The floor passes neither a number that may still appear nor a waiting row.
    updated.floor := least(updated.closed + 1,
                           (SELECT number FROM outbox_adopted_row
                             WHERE adoption = adopted AND state = 'WAITING' AND number >= stored.floor
                             ORDER BY number LIMIT 1));
    IF updated IS DISTINCT FROM stored THEN
        PERFORM write_queue_floor(updated);
    END IF;
    RETURN updated.floor;
END $$;

-- Lowers the floor to `number` if it is above, for a waiting row that has not just drawn its number.
CREATE OR REPLACE FUNCTION lower_queue_floor(adopted text, number bigint) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
    SET search_path FROM CURRENT SET enable_seqscan = off SET enable_sort = off SET jit = off
AS $$
DECLARE
    stored outbox_adopted_floor;
BEGIN
    PERFORM lock_adopted_rows();
    stored := read_queue_floor(adopted);
    IF number < stored.floor THEN
        stored.floor := number;
        PERFORM write_queue_floor(stored);
    END IF;
END $$;

-- Lowers the floor for a row that becomes WAITING again. It is a trigger, because the binary returns rows to the
-- queue with its own statements.
CREATE OR REPLACE FUNCTION note_requeued_row() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
BEGIN
    PERFORM lower_queue_floor(new.adoption, new.number);
    RETURN NULL;
END $$;

-- Creating a trigger blocks the table's writers, so it happens only once.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger
                    WHERE tgrelid = 'outbox_adopted_row'::regclass AND tgname = 'note_requeued_row') THEN
        CREATE TRIGGER note_requeued_row AFTER UPDATE OF state ON outbox_adopted_row FOR EACH ROW
            WHEN (new.state = 'WAITING') EXECUTE FUNCTION note_requeued_row();
    END IF;
END $$;
