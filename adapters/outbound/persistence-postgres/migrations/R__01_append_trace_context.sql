-- Normalizes the W3C Trace Context headers of an append. An unusable header becomes null, and is never an error.
-- domain-core/src/trace.rs applies the same rules.
--
-- Entry points, and their callers:
-- - `normalize_traceparent` and `normalize_tracestate`: `build_event`, for every append.
--
-- Terms:
-- - `traceparent` has 55 characters: a version (2 hexadecimal digits), a trace id (32), a span id (16) and flags (2),
--   separated by hyphens. A version after 00 may add more fields. The version ff and ids of all zeros are invalid.
-- - `tracestate` is a list of up to 32 `key=value` members of vendors, separated by commas.
SET LOCAL search_path = countersign, pg_temp;

-- Validates the shape of a `traceparent` header.
CREATE OR REPLACE FUNCTION is_traceparent(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN value LIKE '__-________________________________-________________-__'
        AND value ~ '^[0-9a-f]+-[0-9a-f]+-[0-9a-f]+-[0-9a-f]+$' COLLATE "C";

-- Returns whether a header is worth parsing: it has only printable ASCII and tabs, and is not too long. The longest
-- valid `tracestate` has 16,447 characters plus white space.
CREATE OR REPLACE FUNCTION is_trace_header(value text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN octet_length(value) <= 32768 AND value !~ E'[^\\t -~]' COLLATE "C";

-- Returns a `traceparent` of version 00, or null if the header is invalid. A later version is downgraded, which keeps
-- its ids and its sampled flag.
CREATE OR REPLACE FUNCTION normalize_traceparent(header text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE
AS $$
BEGIN
    -- A well-formed header of version 00, the usual case, skips this block.
    IF NOT (header LIKE '00%' AND countersign.is_traceparent(header)) THEN
        IF NOT countersign.is_trace_header(header) THEN
            RETURN NULL;
        END IF;
        header := btrim(header, E' \t');
        IF NOT countersign.is_traceparent(left(header, 55))
           OR header LIKE 'ff%'
           -- Further fields must follow a hyphen, and version 00 has none.
           OR substr(header, 56, 1) NOT IN ('', '-')
           OR (header LIKE '00%' AND length(header) > 55) THEN
            RETURN NULL;
        ELSIF header NOT LIKE '00%' THEN
            -- Characters 3 to 53 are the ids with their hyphens. The sampled flag is the lowest bit of the last digit.
            header := '00' || substr(header, 3, 51) || '0'
                || (('x' || substr(header, 55, 1))::bit(4)::integer & 1)::text;
        END IF;
    END IF;

    -- Neither the trace id nor the span id may be all zeros.
    RETURN CASE WHEN header NOT LIKE '00-00000000000000000000000000000000-%' AND header NOT LIKE '%-0000000000000000-__'
                THEN header END;
END $$;

-- Returns a `tracestate` of at most 512 characters, or null if nothing usable remains. Up to 512 printable characters
-- are kept as they are. Otherwise white space is removed, and then whole members until the rest fits: those over 128
-- characters first, and always from the end. W3C Trace Context recommends both limits.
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

    -- The first 32 members, trimmed, without empty ones and those that contain a tab.
    members := ARRAY(SELECT member FROM string_to_table(header, ',') WITH ORDINALITY AS list (item, place),
                                        btrim(item, E' \t') AS member
                      WHERE member <> '' AND strpos(member, E'\t') = 0 ORDER BY place LIMIT 32);

    -- The first pass removes only members over 128 characters, and the second any member.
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
