-- The batch records that may have the event at position $2 of lane $1. Batch records outlive events, so only the first
-- thousands around it are read, and as many since it was last resent: such a batch can end at a much later position.
WITH around AS MATERIALIZED (
    SELECT * FROM (SELECT * FROM countersign.outbox_window
                    WHERE lane = $1 AND last_position >= $2 ORDER BY last_position LIMIT 10000) AS near
     WHERE first_position <= $2
     UNION
    SELECT * FROM (SELECT * FROM countersign.outbox_window
                    WHERE written_at >= (SELECT resent_at FROM countersign.outbox_delivery WHERE position = $2)
                    ORDER BY written_at LIMIT 10000) AS since
     WHERE $2 BETWEEN first_position AND last_position
)
