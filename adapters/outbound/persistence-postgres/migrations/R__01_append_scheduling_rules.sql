-- Checks a change to a destination's rules against its scheduled events, which must still be valid when due.
--
-- Entry point: `schedule_obstacle`, which the publication of a destination calls (R__02_catalog_bindings.sql).
--
-- Terms, besides the shared ones in migrations/README.md and docs/guides/concepts.md:
-- - A destination's rules say whether an event needs a tenant, how large its payload may be, and whether a client
--   library must have validated it, which `schema_sha256` shows.
-- - A scheduled event is suspended while its `attempt_at` is null. It is then never sent.
SET LOCAL search_path = countersign, pg_temp;

-- Returns why a destination's scheduled events would fail when due if its rules changed from the current ones
-- (`bound`) to `wanted`, or null if none would. It scans them only if a rule becomes stricter, and ignores
-- suspended ones.
CREATE OR REPLACE FUNCTION schedule_obstacle(bound outbox_destination, wanted outbox_destination) RETURNS text
    LANGUAGE plpgsql
AS $$
DECLARE
    -- Each variable is null or false unless its rule becomes stricter.
    tenants    text := nullif(nullif(wanted.tenants, bound.tenants), 'optional');
    size_limit integer := CASE WHEN wanted.maximum_payload_bytes < bound.maximum_payload_bytes
                               THEN wanted.maximum_payload_bytes END;
    validation boolean := wanted.requires_validation AND NOT bound.requires_validation;
BEGIN
    IF tenants IS NULL AND size_limit IS NULL AND validation IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    RETURN (
        SELECT format('%s of its scheduled events would fail when due, because they %s; wait until they are sent, '
                      'or cancel or replace them. One is %s, and `countersign scheduled list` shows the others',
                      count(*), string_agg(DISTINCT problem, ' or '), min(event_id))
          FROM (SELECT event_id, CASE
                       WHEN tenants = 'required' AND tenant_scope = 'system' THEN 'have no tenant'
                       WHEN tenants = 'forbidden' AND tenant_scope <> 'system' THEN 'have a tenant'
                       WHEN validation AND schema_sha256 IS NULL THEN 'were not validated by a client library'
                       -- The envelope's size comes first, because it is known without extracting the payload.
                       WHEN (octet_length(envelope_bytes) > size_limit) IS TRUE
                            AND octet_length(envelope_payload(envelope_bytes)) > size_limit
                       THEN format('have a payload of more than %s bytes', size_limit) END AS problem
                  FROM outbox_scheduled WHERE destination = bound.destination AND attempt_at IS NOT NULL) AS pending
         WHERE problem IS NOT NULL HAVING count(*) > 0);
END $$;
