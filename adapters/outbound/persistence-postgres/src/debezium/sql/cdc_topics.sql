-- Where to read each topic of connector $1. With $2, from offsets that precede its oldest unconfirmed event.
SELECT t.topic, CASE WHEN NOT $2 THEN t.offsets ELSE coalesce((
           SELECT p.offsets FROM countersign.outbox_cdc_proof p
            WHERE p.connector = t.connector AND p.topic = t.topic AND p.seen_at < (
                    SELECT created_at - interval '1 minute' FROM countersign.outbox_event
                     WHERE position = (SELECT min(position) FROM countersign.outbox_cdc_pending WHERE connector = $1))
            ORDER BY p.seen_at DESC LIMIT 1), t.start_offsets) END::text AS offsets
  FROM countersign.outbox_cdc_topic t WHERE t.connector = $1 AND NOT countersign.is_retired(t.destination) ORDER BY t.topic
