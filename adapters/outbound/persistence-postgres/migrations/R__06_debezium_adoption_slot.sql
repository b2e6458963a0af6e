-- Reads a Debezium connector's replication slot during an adoption, to find the rows that it has not published.
--
-- Entry points, and their callers:
-- - `queue_unpublished_rows` and `slot_copy_name`: `countersign adopt`, during the handover.
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - The handover is the switch from the table's former publisher to the relay. Its barrier is the WAL position after
--   which our trigger sees every insert.
-- - An adopted table's queue is its rows in `outbox_adopted_row`, in the order of `number`. Readers start at the
--   queue's floor, a `number` below which no row is waiting (R__06_debezium_adoption_floor.sql).
-- - An adoption (`outbox_adoption`) is HOLDING during the handover. `held` is its row, whose `source` names the
--   connector's slot and publication.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the name of the handover's copy of a slot. A connector may drop its own slot when it stops.
CREATE OR REPLACE FUNCTION slot_copy_name(slot text) RETURNS name LANGUAGE sql STABLE
AS $$
    SELECT ('countersign_adopt_' || left(encode(sha256(convert_to(slot, 'UTF8')), 'hex'), 12))::name
$$;

-- Returns whether a relation that has no trigger now was part of the adopted table when the slot recorded its rows, or
-- null if that cannot be told. It may have been dropped, detached or renamed since, so `schema`, `name` and `columns`
-- are the slot's. `since` is the slot's `catalog_xmin`.
--
-- The tests are heuristics, and neither wrong answer is harmless: a wrong false skips unpublished events, and a wrong
-- true publishes another table's rows. Doubtful cases therefore return null, which stops the handover until an operator
-- decides, if the relation has unpublished rows. For a partitioned table `outbox`, and a dropped table in its schema:
-- - true: `outbox_old` has the mapped columns, and the connector's publication lists only `outbox`.
-- - null: the same table, but the publication is FOR ALL TABLES.
-- - false: `orders` has none of the mapped columns.
CREATE OR REPLACE FUNCTION was_adopted_relation(held outbox_adoption, relation oid, schema text, name text,
                                                columns text[], since xid)
    RETURNS boolean LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    qualified_name    text := format('%I.%I', schema, name);
    table_schema      text := (parse_ident(held.name))[1];
    table_name        text := (parse_ident(held.name))[2];
    partitions        oid[] := ARRAY(SELECT relid FROM pg_partition_tree(held.name::regclass));
    is_partitioned    boolean := partitions <> '{}';
    has_name_prefix   boolean := starts_with(name, table_name);
    mapped_columns    text[] := ARRAY[held.mapping #>> '{key,column}', held.mapping #>> '{payload,column}',
                                      held.mapping #>> '{route,field,column}'];
    operator_decision boolean := (SELECT publish FROM outbox_former_partition former
                                   WHERE (former.adoption, former.relation) = (held.name, qualified_name));

    has_mapped_columns           boolean;
    is_unchanged_since_slot      boolean;
    is_named_like_a_partition    boolean;
    is_only_table_in_publication boolean;
BEGIN
    IF operator_decision IS NOT NULL THEN
        RETURN operator_decision;
    ELSIF qualified_name = held.name THEN
        RETURN true;
    END IF;

    -- Signs of another table. A partition has its parent's columns; two of the three allow for a renamed one.
    has_mapped_columns := (SELECT count(*) FROM unnest(mapped_columns) AS mapped WHERE mapped = ANY (columns)) >= 2;
    -- Detaching or renaming a table rewrites its catalog row. A negative age is that of a frozen row, and so is old.
    is_unchanged_since_slot := EXISTS (
        SELECT FROM pg_class WHERE oid = relation AND age(xmin) NOT BETWEEN 0 AND age(since));
    IF schema = 'countersign' OR NOT has_mapped_columns OR is_unchanged_since_slot
       OR (NOT is_partitioned AND NOT has_name_prefix) THEN
        RETURN false;
    END IF;

    -- Signs of a former part. Partitions' names differ only in their numbers: `outbox_2026_01`, `outbox_2026_02`.
    is_named_like_a_partition := EXISTS (
        SELECT FROM pg_class partition JOIN pg_namespace ON pg_namespace.oid = partition.relnamespace
         WHERE partition.oid = ANY (partitions) AND nspname = schema
           AND regexp_replace(partition.relname, '[0-9]+', '0', 'g') = regexp_replace(name, '[0-9]+', '0', 'g'));
    IF has_name_prefix AND is_named_like_a_partition THEN
        RETURN true;
    END IF;

    is_only_table_in_publication := EXISTS (
        SELECT FROM pg_publication publication
         WHERE pubname = held.source ->> 'publication' AND NOT puballtables
           AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = publication.oid)
           AND NOT EXISTS (SELECT FROM pg_publication_rel
                            WHERE prpubid = publication.oid AND prrelid <> ALL (partitions)));
    IF has_name_prefix AND schema = table_schema AND is_only_table_in_publication THEN
        RETURN true;
    END IF;

    RETURN NULL;
END $$;

-- Raises CS001 unless the trigger has seen every insert since the barrier, and the connector's offset is before it.
CREATE OR REPLACE FUNCTION require_valid_handover(adopted text, barrier pg_lsn, connector_offset pg_lsn) RETURNS void
    LANGUAGE plpgsql
AS $$
BEGIN
    IF barrier IS NULL OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the handover', adopted USING ERRCODE = 'CS001';
    ELSIF connector_offset > barrier THEN
        RAISE EXCEPTION 'the connector''s offset % is beyond the end of the WAL, %', connector_offset, barrier
            USING ERRCODE = 'CS001',
                  DETAIL = 'it belongs to another server or predates a restore. '
                           'Delete the connector''s offsets and apply again';
    END IF;
END $$;

-- Returns the slot to read in place of the connector's slot `original`, or raises CS001 if there is none.
CREATE OR REPLACE FUNCTION handover_slot(original text, OUT slot_name name, OUT catalog_xmin xid) LANGUAGE plpgsql
AS $$
BEGIN
    -- Prefer our copy (false sorts first). A handover that an earlier release began has no copy.
    SELECT s.slot_name, s.catalog_xmin INTO slot_name, catalog_xmin FROM pg_replication_slots s
     WHERE s.slot_name IN (original, slot_copy_name(original))
       AND s.database = current_database() AND s.wal_status <> 'lost'
     ORDER BY s.slot_name = original;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'replication slot % was dropped or has lost its WAL, so the unpublished rows are unknown',
            original USING ERRCODE = 'CS001';
    END IF;
END $$;

-- Queues the inserts that precede the barrier and that the connector has not published, in commit order and ahead of
-- all other rows. Returns their number. The slot is read but not advanced, which needs the REPLICATION attribute.
--
-- The `published_` parameters come from the connector's Debezium offset (`Published::from_offset`):
-- - `published_commit` (`lsn_commit`): the transactions that ended at or before this position are published.
-- - `published_xid` (`txId`): the next transaction, which may be published in part.
-- - `published_lsn` (`lsn`): that transaction's rows before this position are published.
-- - `published_at_lsn`: so are this many rows at that position (a COPY writes several rows at one position). It is
--   `lsn_events_processed`, by default 1, if `messageType` is INSERT, and otherwise 0.
-- The first three are null if the offset lacks the field, if it marks the end of a snapshot, or if there is no offset.
--
-- It is not idempotent, so the caller makes the adoption ACTIVE in the same transaction. A retry after a rollback is
-- safe, because the slot has not moved. A call after the commit finds no HOLDING adoption, and fails with CS001.
CREATE OR REPLACE FUNCTION queue_unpublished_rows(
    adopted text, published_commit pg_lsn, published_xid bigint, published_lsn pg_lsn, published_at_lsn integer
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT SET DateStyle = 'ISO' SET TimeZone = 'UTC'
    SET bytea_output = 'hex'
AS $$
DECLARE
    begin_message    CONSTANT text := 'B';
    relation_message CONSTANT text := 'R';
    insert_message   CONSTANT text := 'I';
    no_limit         CONSTANT integer := NULL;
    -- The slot's transaction ids have only 32 bits.
    partly_published CONSTANT bigint := published_xid % (1::bigint << 32);
    -- Numbers from here on put the rows ahead of those that the trigger has queued, which are positive.
    front_of_queue   CONSTANT bigint := -(1::bigint << 62);

    held             outbox_adoption := (SELECT a FROM outbox_adoption a WHERE name = adopted AND state = 'HOLDING');
    triggered_tables oid[] := ARRAY(SELECT relation FROM adoption_triggers(adopted));
    -- By relation id: its name, its columns' names, and whether it is the adopted table (null if that is unknown).
    layouts          jsonb := '{}';
    queued           bigint := 0;
    slot             record;
    change           record;
    described        record;
    layout           jsonb;
    is_adopted       boolean;
    commit_lsn       pg_lsn;
    relation         oid;
    columns          jsonb;
BEGIN
    PERFORM require_valid_handover(adopted, held.barrier, greatest(published_commit, published_lsn));
    slot := handover_slot(held.source ->> 'slot');

    -- Without an offset, the connector's original slot shows what it has confirmed since our copy was made. If that
    -- slot is gone, `published_commit` stays null and no transaction counts as wholly published.
    IF published_commit IS NULL THEN
        SELECT confirmed_flush_lsn INTO published_commit FROM pg_replication_slots
         WHERE slot_name = held.source ->> 'slot';
    END IF;

    FOR change IN SELECT lsn, xid, data, chr(get_byte(data, 0)) AS kind
                    FROM pg_logical_slot_peek_binary_changes(slot.slot_name, held.barrier, no_limit,
                             'proto_version', '1', 'publication_names', quote_ident(held.source ->> 'publication')) LOOP
        -- After its kind, a Begin message has the position of its commit, and the other two have the relation's id.
        IF change.kind = begin_message THEN
            commit_lsn := '0/0'::pg_lsn + message_integer(change.data, at => 2, bytes => 8);
        END IF;

        CONTINUE WHEN change.kind NOT IN (relation_message, insert_message);
        relation := message_integer(change.data, at => 2, bytes => 4);

        -- A relation is described before its first row.
        IF change.kind = relation_message THEN
            described := read_relation_message(change.data);
            layouts := layouts || jsonb_build_object(relation::text, jsonb_build_object(
                'name', format('%I.%I', described.schema, described.name),
                'columns', described.columns,
                'adopted', relation = ANY (triggered_tables) OR was_adopted_relation(
                    held, relation, described.schema, described.name, described.columns, slot.catalog_xmin)));
            CONTINUE;
        END IF;

        -- An Insert message. Skip it if it is another table's, or is published or queued already.
        layout := layouts -> relation::text;
        is_adopted := layout ->> 'adopted';
        CONTINUE WHEN is_adopted IS FALSE;
        -- The trigger has queued the rows from the barrier on.
        CONTINUE WHEN change.lsn >= held.barrier;
        -- `commit_lsn` is where a commit record starts and `published_commit` is where one ends, so this is strict.
        CONTINUE WHEN commit_lsn < published_commit;

        -- In the partly published transaction, `published_at_lsn` counts down the rows that are left to skip.
        IF change.xid::text::bigint = partly_published THEN
            CONTINUE WHEN change.lsn < published_lsn;
            IF change.lsn = published_lsn AND published_at_lsn > 0 THEN
                published_at_lsn := published_at_lsn - 1;
                CONTINUE;
            END IF;
        END IF;

        IF is_adopted IS NULL THEN
            RAISE EXCEPTION 'the slot has unpublished rows of %, which may be a former partition of %',
                layout ->> 'name', adopted
                USING ERRCODE = 'CS001', DETAIL = format(
                    'to publish them, run `INSERT INTO countersign.outbox_former_partition VALUES (%L, %L, true)` '
                    'and apply again; to skip them, insert false', adopted, layout ->> 'name');
        END IF;

        -- Queue the row, as {column: text or null}.
        columns := jsonb_object(ARRAY(SELECT jsonb_array_elements_text(layout -> 'columns')),
                                read_insert_message(change.data));

        queued := queued + 1;
        INSERT INTO outbox_adopted_row (adoption, number, key_hash, columns)
        VALUES (adopted, front_of_queue + queued,
                sha256(convert_to(columns ->> (held.mapping #>> '{key,column}'), 'UTF8')), columns);
    END LOOP;

    -- The queue is read from its floor, which must not be above the new rows. The operator's decisions are used up.
    PERFORM lower_queue_floor(adopted, front_of_queue);
    DELETE FROM outbox_former_partition WHERE adoption = adopted;
    RETURN queued;
END $$;
