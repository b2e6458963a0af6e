-- Current definitions of the functions that read a connector's replication slot during an adoption.
SET LOCAL search_path = countersign, pg_temp;

-- The name of the handover's copy of a slot. A connector may drop its own slot when it stops.
CREATE OR REPLACE FUNCTION slot_copy_name(slot text) RETURNS name LANGUAGE sql STABLE
AS $$
    SELECT ('countersign_adopt_' || left(encode(sha256(convert_to(slot, 'UTF8')), 'hex'), 12))::name
$$;

-- Whether a relation that has no trigger now was part of the adopted table when the slot recorded its rows; null if
-- that cannot be told. It may have been dropped, detached or renamed since, so `schema`, `name` and `columns` are the
-- slot's. `since` is the slot's `catalog_xmin`.
CREATE OR REPLACE FUNCTION was_adopted_relation(held outbox_adoption, relation oid, schema text, name text, columns text[], since xid)
    RETURNS boolean LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    qualified text := format('%I.%I', schema, name);
    root      text[] := parse_ident(held.name);
    parts     oid[] := ARRAY(SELECT relid FROM pg_partition_tree(held.name::regclass));
    decided   boolean := (SELECT publish FROM outbox_former_partition f WHERE (f.adoption, f.relation) = (held.name, qualified));
BEGIN
    IF decided IS NOT NULL OR qualified = held.name THEN
        RETURN coalesce(decided, true);
    -- One of the three columns may have been renamed. Detaching or renaming a table rewrites its catalog row.
    ELSIF (SELECT count(*) FROM unnest(ARRAY[held.mapping #>> '{key,column}', held.mapping #>> '{payload,column}',
                                             held.mapping #>> '{route,field,column}']) AS mapped WHERE mapped = ANY (columns)) < 2
       OR parts = '{}' AND NOT starts_with(name, root[2]) OR schema = 'countersign'
       OR EXISTS (SELECT FROM pg_class WHERE oid = relation AND age(xmin) NOT BETWEEN 0 AND age(since)) THEN
        RETURN false;
    -- It is named like a current partition, but for its numbers.
    ELSIF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                   WHERE c.oid = ANY (parts) AND n.nspname = schema AND starts_with(name, root[2])
                     AND regexp_replace(c.relname, '[0-9]+', '0', 'g') = regexp_replace(name, '[0-9]+', '0', 'g')) THEN
        RETURN true;
    END IF;

    -- It is named after the table, and came through a publication of this table alone.
    RETURN nullif(schema = root[1] AND starts_with(name, root[2]) AND EXISTS (
        SELECT FROM pg_publication p WHERE pubname = held.source ->> 'publication' AND NOT puballtables
           AND NOT EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid)
           AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid <> ALL (parts))), false);
END $$;

-- Queues the inserts that precede the barrier and that the connector has not published, in commit order and ahead of
-- all other rows. Returns their number. The slot is read but not advanced, which needs the REPLICATION attribute.
-- The connector has published the transactions that ended by `published_commit`, and in `published_xid` the rows before
-- `published_lsn`, plus `published_at_lsn` rows at it (a COPY writes several rows at one position).
-- Message formats: https://www.postgresql.org/docs/current/protocol-logicalrep-message-formats.html
CREATE OR REPLACE FUNCTION queue_unpublished_rows(
    adopted text, published_commit pg_lsn, published_xid bigint, published_lsn pg_lsn, published_at_lsn integer
) RETURNS bigint LANGUAGE plpgsql SET search_path FROM CURRENT SET DateStyle = 'ISO' SET TimeZone = 'UTC' SET bytea_output = 'hex'
AS $$
DECLARE
    held      outbox_adoption := (SELECT a FROM outbox_adoption a WHERE name = adopted AND state = 'HOLDING');
    tables    oid[] := ARRAY(SELECT relation FROM adoption_triggers(adopted));
    layouts   jsonb := '{}';
    queued    bigint := 0;
    slot      record;
    change    record;
    layout    jsonb;
    qualified text[];
    published boolean;
    relation  oid;
    at        integer;
    length    integer;
    names     text[];
    texts     text[];
    columns   jsonb;
BEGIN
    IF held.barrier IS NULL OR (SELECT bool_and(enabled) FROM adoption_triggers(adopted)) IS NOT TRUE THEN
        RAISE EXCEPTION 'the trigger on % was removed or disabled during the handover', adopted USING ERRCODE = 'CS001';
    ELSIF greatest(published_commit, published_lsn) > held.barrier THEN
        RAISE EXCEPTION 'the connector''s offset % is beyond the end of the WAL, %', greatest(published_commit, published_lsn), held.barrier
            USING ERRCODE = 'CS001', DETAIL = 'it belongs to another server or predates a restore. Delete the connector''s offsets and apply again';
    END IF;

    -- A handover that an earlier release began has no copy.
    SELECT slot_name, catalog_xmin INTO slot FROM pg_replication_slots
     WHERE slot_name IN (held.source ->> 'slot', slot_copy_name(held.source ->> 'slot')) AND database = current_database()
       AND wal_status <> 'lost' ORDER BY slot_name = held.source ->> 'slot';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'replication slot % was dropped or has lost its WAL, so the unpublished rows are unknown', held.source ->> 'slot'
            USING ERRCODE = 'CS001';
    END IF;

    -- Without an offset, the original shows what the connector has confirmed since the copy was made.
    IF published_commit IS NULL THEN
        SELECT confirmed_flush_lsn INTO published_commit FROM pg_replication_slots WHERE slot_name = held.source ->> 'slot';
    END IF;

    FOR change IN SELECT lsn, xid, data, chr(get_byte(data, 0)) AS kind
                    FROM pg_logical_slot_peek_binary_changes(slot.slot_name, held.barrier, NULL,
                             'proto_version', '1', 'publication_names', quote_ident(held.source ->> 'publication')) LOOP
        IF change.kind = 'B' THEN
            published := '0/0'::pg_lsn + ('x' || encode(substr(change.data, 2, 8), 'hex'))::bit(64)::bigint < published_commit;
        END IF;

        CONTINUE WHEN change.kind NOT IN ('R', 'I');
        relation := ('x' || encode(substr(change.data, 2, 4), 'hex'))::bit(32)::bigint;
        IF change.kind = 'R' THEN
            -- After the schema and table names: replica identity, column count, and flags, name, type and modifier of each.
            at := 6;
            FOR part IN 1..2 LOOP
                length := position(E'\\000'::bytea IN substr(change.data, at)) - 1;
                qualified[part] := convert_from(substr(change.data, at, length), 'UTF8');
                at := at + length + 1;
            END LOOP;

            at := at + 3;
            names := '{}';
            WHILE at < octet_length(change.data) LOOP
                length := position(E'\\000'::bytea IN substr(change.data, at + 1)) - 1;
                names := names || convert_from(substr(change.data, at + 1, length), 'UTF8');
                at := at + length + 10;
            END LOOP;

            layouts := layouts || jsonb_build_object(relation::text, jsonb_build_object(
                'name', format('%I.%I', VARIADIC qualified), 'columns', names,
                'adopted', relation = ANY (tables) OR was_adopted_relation(held, relation, qualified[1], qualified[2], names, slot.catalog_xmin)));
            CONTINUE;
        END IF;

        layout := layouts -> relation::text;
        CONTINUE WHEN published OR change.lsn >= held.barrier OR layout ->> 'adopted' = 'false';
        IF change.xid::text::bigint = published_xid % 4294967296 THEN
            CONTINUE WHEN change.lsn < published_lsn;
            IF change.lsn = published_lsn AND published_at_lsn > 0 THEN
                published_at_lsn := published_at_lsn - 1;
                CONTINUE;
            END IF;
        END IF;

        IF layout ->> 'adopted' IS NULL THEN
            RAISE EXCEPTION 'the slot has unpublished rows of %, which may be a former partition of %', layout ->> 'name', adopted
                USING ERRCODE = 'CS001', DETAIL = format(
                    'to publish them, run `INSERT INTO countersign.outbox_former_partition VALUES (%L, %L, true)` and apply again; '
                    'to skip them, insert false', adopted, layout ->> 'name');
        END IF;

        -- Each column is 'n' for null, or 't', a length and the text.
        at := 9;
        texts := '{}';

        WHILE at <= octet_length(change.data) LOOP
            IF get_byte(change.data, at - 1) = ascii('t') THEN
                length := ('x' || encode(substr(change.data, at + 1, 4), 'hex'))::bit(32)::integer;
                texts := texts || convert_from(substr(change.data, at + 5, length), 'UTF8');
                at := at + 5 + length;
            ELSE
                texts := texts || NULL::text;
                at := at + 1;
            END IF;
        END LOOP;

        columns := jsonb_object(ARRAY(SELECT jsonb_array_elements_text(layout -> 'columns')), texts);
        queued := queued + 1;
        INSERT INTO outbox_adopted_row (adoption, number, key_hash, columns)
        VALUES (adopted, queued - (1::bigint << 62), sha256(convert_to(columns ->> (held.mapping #>> '{key,column}'), 'UTF8')), columns);
    END LOOP;

    PERFORM lower_queue_floor(adopted, -(1::bigint << 62));
    DELETE FROM outbox_former_partition WHERE adoption = adopted;
    RETURN queued;
END $$;
