-- Remembers the settings under which topics deleted records, because brokers report only the current ones.
SET LOCAL search_path = countersign, pg_temp;

-- `setting` is the retention in milliseconds for AGE, identifies the limit for SIZE, and is `delete.retention.ms` for COMPACTION.
-- A rule can explain the deletions that had happened by `checked_at`, when the partitions began at `starts`. UNKNOWN stands for
-- the settings from before this table existed.
CREATE TABLE outbox_cleanup_rule (
    destination text COLLATE "C" NOT NULL,
    incarnation integer     NOT NULL,
    kind        text        NOT NULL CHECK (kind IN ('AGE', 'SIZE', 'COMPACTION', 'UNKNOWN')),
    setting     bigint      NOT NULL,
    in_force    boolean     NOT NULL DEFAULT true,
    starts      bigint[]    NOT NULL DEFAULT '{}',
    checked_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (destination, incarnation, kind, setting)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- A loss that is already being verified is not excused.
INSERT INTO outbox_cleanup_rule (destination, incarnation, kind, setting)
SELECT destination, max(incarnation), 'UNKNOWN', 0 FROM outbox_topic
 WHERE destination NOT IN (SELECT destination FROM outbox_account WHERE report_id IS NOT NULL AND log_starts <> '{}')
 GROUP BY destination;

-- In a development database, the events that were delivered before a relay first saw a topic went to the journal of `dev`.
UPDATE outbox_reconciliation SET start_position = greatest(start_position, (
    SELECT max(last_position) + 1 FROM outbox_window
     WHERE phase = 'SETTLED' AND written_at < coalesce((SELECT min(first_seen_at) FROM outbox_topic), 'infinity')))
 WHERE EXISTS (SELECT FROM outbox_development);
