-- Returns the offsets from which to read each topic of the Debezium connector $1, to confirm that its events arrived.
--
-- Normally those are the offsets at which the last read ended. If $2 is true, it rewinds to before the oldest
-- unconfirmed event: to the offsets of the latest earlier read (`outbox_cdc_proof`) that was over a minute before that
-- event's append, or else to the offsets at the connector's start.
SELECT t.topic,
       CASE WHEN NOT $2 THEN t.offsets
            ELSE coalesce(
                (SELECT p.offsets FROM countersign.outbox_cdc_proof p
                  WHERE p.connector = t.connector AND p.topic = t.topic
                    AND p.seen_at < (SELECT created_at - interval '1 minute' FROM countersign.outbox_event
                                      WHERE position = (SELECT min(position) FROM countersign.outbox_cdc_pending
                                                         WHERE connector = $1))
                  ORDER BY p.seen_at DESC LIMIT 1),
                t.start_offsets)
       END::text AS offsets
  FROM countersign.outbox_cdc_topic t
 WHERE t.connector = $1 AND NOT countersign.is_retired(t.destination)
 ORDER BY t.topic
