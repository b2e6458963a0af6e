-- A step of a verification, which compares a topic with the delivered events that it should
-- contain. $1 is the report and $2 the run. `OFFSET 0` forces an index lookup per row.
--
-- Applies the acknowledgements of the next batches after time $3, and returns the time of the last;
-- null if there is none before the time $4. The latest send of each event remains.
WITH page AS MATERIALIZED (
    SELECT after, countersign.batch_page_end(after, timestamptz 'epoch' + $4::bigint * interval '1 microsecond') AS last
      FROM (SELECT timestamptz 'epoch' + $3::bigint * interval '1 microsecond' AS after) AS given
), acknowledged AS MATERIALIZED (
    SELECT DISTINCT ON (sent.position) sent.position, l.partition, nullif(sent.record_offset, -1) AS record_offset, w.sent_at, w.sent_tick
      FROM page
     CROSS JOIN LATERAL (
            SELECT * FROM countersign.outbox_acknowledged_batch b
             WHERE b.acknowledged_at > page.after AND b.acknowledged_at <= page.last OFFSET 0) AS w
      JOIN countersign.outbox_lane l ON l.lane = w.lane
     CROSS JOIN LATERAL unnest(w.positions, w.offsets) AS sent (position, record_offset)
     WHERE l.destination = (SELECT destination FROM countersign.outbox_verification WHERE report_id = $1)
     ORDER BY sent.position, w.sent_tick DESC
), located AS (
    UPDATE countersign.outbox_verification_expected x
       SET partition = a.partition, record_offset = a.record_offset, sent_at = a.sent_at, sent_tick = a.sent_tick
      FROM acknowledged a
     CROSS JOIN LATERAL (SELECT ctid FROM countersign.outbox_verification_expected
                          WHERE run = $2 AND position = a.position OFFSET 0) AS found
     WHERE x.ctid = found.ctid AND (a.sent_tick >= x.sent_tick) IS NOT FALSE
)
SELECT (extract(epoch FROM last) * 1000000)::bigint AS last FROM page
