-- Runs after a destination was published that had topic $2 and $3 partitions. A move to another topic ends its handovers.
WITH bound AS MATERIALIZED (
    SELECT * FROM countersign.outbox_destination WHERE destination = $1
), obsolete AS (
    DELETE FROM countersign.outbox_handover h USING bound WHERE h.destination = $1 AND h.topic <> bound.topic
)
INSERT INTO countersign.outbox_handover (destination, binding_revision, topic, old_partitions, groups)
SELECT destination, binding_revision, topic, $3, $4 FROM bound WHERE topic = $2 AND partitions <> $3 AND cardinality($4) > 0
    ON CONFLICT DO NOTHING
