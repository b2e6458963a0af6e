-- Returns the handovers whose end offsets can now be measured. When a destination's number of partitions changes, it
-- gets a new `binding_revision` and new lanes (queues). A handover keeps those closed until the consumer groups have
-- read what the old lanes sent.
--
-- Only each destination's oldest handover is due, once the earlier lanes are empty. No event enters those again.
SELECT h.* FROM countersign.outbox_handover h
 WHERE NOT EXISTS (SELECT FROM countersign.outbox_handover earlier
                    WHERE earlier.destination = h.destination AND earlier.binding_revision < h.binding_revision)
   AND NOT EXISTS (SELECT FROM countersign.outbox_lane l
                    WHERE l.destination = h.destination AND l.binding_revision < h.binding_revision
                      AND EXISTS (SELECT FROM countersign.outbox_waiting w WHERE w.lane = l.lane OFFSET 0))
 ORDER BY h.destination
