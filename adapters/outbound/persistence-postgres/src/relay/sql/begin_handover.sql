-- Starts a handover if a destination has kept its topic, but changed its number of partitions. Keys then map to other
-- partitions, so the handover keeps the new ones closed until the consumer groups have read what was sent before. A
-- move to another topic ends the destination's handovers instead.
--
-- $1: the destination, which has just been published with its new settings
-- $2, $3: its former topic and number of partitions
-- $4: the consumer groups to wait for
WITH bound AS MATERIALIZED (
    SELECT * FROM countersign.outbox_destination WHERE destination = $1
), obsolete AS (
    DELETE FROM countersign.outbox_handover h USING bound WHERE h.destination = $1 AND h.topic <> bound.topic
)
INSERT INTO countersign.outbox_handover (destination, binding_revision, topic, old_partitions, groups)
SELECT destination, binding_revision, topic, $3, $4 FROM bound
 WHERE topic = $2 AND partitions <> $3 AND cardinality($4) > 0
    ON CONFLICT DO NOTHING
