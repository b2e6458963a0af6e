-- Parses the messages that a replication slot returns with the `pgoutput` plugin. A message's first byte is its kind.
-- https://www.postgresql.org/docs/current/protocol-logicalrep-message-formats.html has the formats.
--
-- R__06_debezium_adoption_slot.sql uses them to read a Debezium connector's slot.
SET LOCAL search_path = countersign, pg_temp;

-- Returns the big-endian integer of up to eight bytes that starts at byte `at`, counted from 1.
CREATE OR REPLACE FUNCTION message_integer(data bytea, at integer, bytes integer) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    RETURN ('x' || lpad(encode(substr(data, at, bytes), 'hex'), 16, '0'))::bit(64)::bigint;

-- Returns the names in a Relation message. Each ends with a zero byte.
CREATE OR REPLACE FUNCTION read_relation_message(data bytea, OUT schema text, OUT name text, OUT columns text[])
    LANGUAGE plpgsql STABLE
AS $$
DECLARE
    -- The next byte to read, counted from 1. It starts after the kind (one byte) and the relation's id (four).
    at     integer := 6;
    length integer;
BEGIN
    length := position(E'\\000'::bytea IN substr(data, at)) - 1;
    schema := convert_from(substr(data, at, length), 'UTF8');
    at := at + length + 1;

    length := position(E'\\000'::bytea IN substr(data, at)) - 1;
    name := convert_from(substr(data, at, length), 'UTF8');
    at := at + length + 1;

    -- Skip the replica identity (one byte) and the number of columns (two). Each column has a byte of flags, its name
    -- with the zero byte, and eight bytes for its type.
    at := at + 1 + 2;
    columns := '{}';
    WHILE at < octet_length(data) LOOP
        length := position(E'\\000'::bytea IN substr(data, at + 1)) - 1;
        columns := columns || convert_from(substr(data, at + 1, length), 'UTF8');
        at := at + 1 + length + 1 + 8;
    END LOOP;
END $$;

-- Returns the values in an Insert message, as text. Each is 'n' for null, or 't' followed by a length and the text.
CREATE OR REPLACE FUNCTION read_insert_message(data bytea) RETURNS text[]
    LANGUAGE plpgsql STABLE SET search_path FROM CURRENT
AS $$
DECLARE
    -- The next byte to read, counted from 1. It starts after the kind (one byte), the relation's id (four), the marker
    -- of a new row (one) and the number of columns (two).
    at     integer := 9;
    length integer;
    texts  text[] := '{}';
BEGIN
    WHILE at <= octet_length(data) LOOP
        -- `get_byte` counts from 0. A text starts five bytes on, after its tag and its four-byte length.
        IF get_byte(data, at - 1) = ascii('t') THEN
            length := message_integer(data, at + 1, bytes => 4);
            texts := texts || convert_from(substr(data, at + 5, length), 'UTF8');
            at := at + 5 + length;
        ELSE
            texts := texts || NULL::text;
            at := at + 1;
        END IF;
    END LOOP;
    RETURN texts;
END $$;
