-- The prefixes of the logical decoding messages at the start of slot $1, read through publication $2, that pass the
-- include and exclude expressions $3 and $4. The prefix follows the type, the flags and the LSN.
SELECT DISTINCT prefix
  FROM (SELECT convert_from(substr(data, 11, position(E'\\000'::bytea IN substr(data, 11)) - 1), 'UTF8') AS prefix
          FROM pg_logical_slot_peek_binary_changes($1::name, NULL, 100000,
                   'proto_version', '1', 'publication_names', quote_ident($2), 'messages', 'true')
         WHERE get_byte(data, 0) = ascii('M') OFFSET 0) AS message
 WHERE coalesce(prefix ~* $3, prefix !~* $4, true)
 LIMIT 100
