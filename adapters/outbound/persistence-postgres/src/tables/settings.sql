-- Fixes the settings that change how PostgreSQL prints a definition or a name, until the transaction ends.
SET LOCAL search_path = pg_catalog, pg_temp;
SET LOCAL standard_conforming_strings = on;
SET LOCAL quote_all_identifiers = off;
SET LOCAL DateStyle = ISO;
SET LOCAL IntervalStyle = postgres;
SET LOCAL TimeZone = UTC;
SET LOCAL bytea_output = hex;
-- Compiling a query on the catalog takes far longer than running it.
SET LOCAL jit = off;
