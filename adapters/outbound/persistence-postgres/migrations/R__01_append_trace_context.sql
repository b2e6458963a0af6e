-- Normalizes the W3C Trace Context headers of an append. An unusable header becomes null, and is never an error.
-- domain-core/src/trace.rs applies the same rules.
--
-- Entry points, and their callers:
-- - `normalize_traceparent` and `normalize_tracestate`: `build_event`, for every append.
--
-- Terms:
-- - `traceparent` has a version, a trace id, a span id and flags. `tracestate` is a list of vendors' `key=value`
--   members.
SET LOCAL search_path = countersign, pg_temp;

-- Validates the shape of a `traceparent` header.
CREATE OR REPLACE FUNCTION is_traceparent(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN value LIKE '__-________________________________-________________-__'
        AND value ~ '^[0-9a-f]+-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+$' COLLATE "C";

-- Whether a header is worth parsing. The longest valid `tracestate` has 16,447 characters plus white space.
CREATE OR REPLACE FUNCTION is_trace_header(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 32768 AND value !~ E'[^\\t -~]' COLLATE "C";

-- A later version is downgraded to version 00, which keeps its ids and its sampled flag.
CREATE OR REPLACE FUNCTION normalize_traceparent(header text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
BEGIN
    IF NOT (header LIKE '00%' AND countersign.is_traceparent(header)) THEN
        IF NOT countersign.is_trace_header(header) THEN
            RETURN NULL;
        END IF;
        header := btrim(header, E' \t');
        IF NOT countersign.is_traceparent(left(header, 55)) OR header LIKE 'ff%'
           OR substr(header, 56, 1) NOT IN ('', '-')
           OR header LIKE '00%' AND length(header) > 55 THEN
            RETURN NULL;
        ELSIF header NOT LIKE '00%' THEN
            header := '00' || substr(header, 3, 51) || '0'
                || (('x' || substr(header, 55, 1))::bit(4)::integer & 1)::text;
        END IF;
    END IF;

    RETURN CASE WHEN header NOT LIKE '00-00000000000000000000000000000000-%' AND header NOT LIKE '%-0000000000000000-__'
                THEN header END;
END $$;

-- Up to 512 printable characters are kept as they are. Otherwise white space is removed, and then whole members until
-- the rest fits: those over 128 characters first, and always from the end.
CREATE OR REPLACE FUNCTION normalize_tracestate(header text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
DECLARE
    members   text[];
    threshold integer;
BEGIN
    IF octet_length(header) <= 512 AND header ~ '^[ -~]+$' COLLATE "C" THEN
        RETURN header;
    ELSIF NOT countersign.is_trace_header(header) THEN
        RETURN NULL;
    END IF;

    members := ARRAY(SELECT member FROM string_to_table(header, ',') WITH ORDINALITY AS list (item, place),
                                        btrim(item, E' \t') AS member
                      WHERE member <> '' AND strpos(member, E'\t') = 0 ORDER BY place LIMIT 32);

    FOREACH threshold IN ARRAY '{128,0}'::integer[] LOOP
        FOR place IN REVERSE cardinality(members)..1 LOOP
            -- `array_to_string` omits nulls.
            EXIT WHEN length(array_to_string(members, ',')) <= 512;
            IF length(members[place]) > threshold THEN
                members[place] := NULL;
            END IF;
        END LOOP;
    END LOOP;
    RETURN nullif(array_to_string(members, ','), '');
END $$;
