-- Each destination's oldest handover, once the lanes before it are empty. No event enters those lanes again.
SELECT h.* FROM countersign.outbox_handover h
 WHERE NOT EXISTS (SELECT FROM countersign.outbox_handover earlier
                    WHERE earlier.destination = h.destination AND earlier.binding_revision < h.binding_revision)
   AND NOT EXISTS (SELECT FROM countersign.outbox_lane l
                    WHERE l.destination = h.destination AND l.binding_revision < h.binding_revision
                      AND EXISTS (SELECT FROM countersign.outbox_waiting w WHERE w.lane = l.lane OFFSET 0))
 ORDER BY h.destination
