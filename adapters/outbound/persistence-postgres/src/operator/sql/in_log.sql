-- Continues around.sql. Finds a row if the latest acknowledgement of the event at position $2 came from a log, which is
-- a topic that is kept in PostgreSQL. `numbers` decodes a batch's list of positions.
--
-- Up to release 0.1.8, `countersign dev` published as 'journal', and a migration added those events to the log.
SELECT FROM (SELECT producer FROM around WHERE phase <> 'OPENED' AND $2 = ANY (countersign.numbers(positions))
              ORDER BY written_at DESC LIMIT 1) AS latest
 WHERE producer IN ('postgresql', 'journal')
