-- Returns up to 100 distinct prefixes of the logical decoding messages among the first 100,000 changes of a slot.
--
-- $1, $2: the slot, and the publication through which it is read
-- $3, $4: the regular expressions of the included and the excluded prefixes, or null
--
-- In pgoutput, such a message has the type 'M' (1 byte), flags (1 byte) and an LSN (8 bytes). Its null-terminated
-- prefix therefore starts at byte 11. `OFFSET 0` keeps the outer condition from seeing changes of other types.
SELECT DISTINCT prefix
  FROM (SELECT convert_from(substr(data, 11, position(E'\\000'::bytea IN substr(data, 11)) - 1), 'UTF8') AS prefix
          FROM pg_logical_slot_peek_binary_changes($1::name, NULL, 100000,
                   'proto_version', '1', 'publication_names', quote_ident($2), 'messages', 'true')
         WHERE get_byte(data, 0) = ascii('M') OFFSET 0) AS message
 WHERE coalesce(prefix ~* $3, prefix !~* $4, true)
 LIMIT 100
