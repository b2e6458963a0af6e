-- A step of a verification, which compares a topic with the delivered events that it should contain. It reads a page of
-- the batches that the broker has acknowledged, and notes for each expected event where and when it was last sent.
--
-- $1, $2: the verification and its run (attempt)
-- $3, $4: the time to start after, and the time to end at, in Unix microseconds
--
-- Returns the time of the page's last batch, which is the next $3, or null if no batch was left.
--
-- A lane stands for a partition, and an offset of -1 is unknown. `sent_tick` is the send's time on a logical clock.
-- `OFFSET 0` forces an index lookup for each row.
WITH page AS MATERIALIZED (
    SELECT after, countersign.batch_page_end(after, timestamptz 'epoch' + $4::bigint * interval '1 microsecond') AS last
      FROM (SELECT timestamptz 'epoch' + $3::bigint * interval '1 microsecond' AS after) AS given
), acknowledged AS MATERIALIZED (
    SELECT DISTINCT ON (sent.position) sent.position, l.partition, nullif(sent.record_offset, -1) AS record_offset,
           batch.sent_at, batch.sent_tick
      FROM page
     CROSS JOIN LATERAL (
            SELECT * FROM countersign.outbox_acknowledged_batch b
             WHERE b.acknowledged_at > page.after AND b.acknowledged_at <= page.last OFFSET 0) AS batch
      JOIN countersign.outbox_lane l ON l.lane = batch.lane
     CROSS JOIN LATERAL unnest(batch.positions, batch.offsets) AS sent (position, record_offset)
     WHERE l.destination = (SELECT destination FROM countersign.outbox_verification WHERE report_id = $1)
     ORDER BY sent.position, batch.sent_tick DESC
), located AS (
    UPDATE countersign.outbox_verification_expected expected
       SET partition = ack.partition, record_offset = ack.record_offset, sent_at = ack.sent_at,
           sent_tick = ack.sent_tick
      FROM acknowledged ack
     CROSS JOIN LATERAL (SELECT ctid FROM countersign.outbox_verification_expected
                          WHERE run = $2 AND position = ack.position OFFSET 0) AS found
     -- An earlier page may have had a later send of the event.
     WHERE expected.ctid = found.ctid AND (ack.sent_tick >= expected.sent_tick) IS NOT FALSE
)
SELECT (extract(epoch FROM last) * 1000000)::bigint AS last FROM page
