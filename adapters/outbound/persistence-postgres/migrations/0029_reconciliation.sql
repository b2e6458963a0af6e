-- Continuous reconciliation. It only creates tables.
SET LOCAL search_path = countersign, pg_temp;

-- One row. Events below `start_position` predate reconciliation and are not checked. A record written before
-- `expired_before` may belong to an event that retention has deleted.
CREATE TABLE IF NOT EXISTS outbox_reconciliation (
    only_row       boolean     NOT NULL DEFAULT true PRIMARY KEY CHECK (only_row),
    start_position bigint      NOT NULL DEFAULT 0,
    expired_before timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (vacuum_truncate = off);
INSERT INTO outbox_reconciliation (start_position)
SELECT least(coalesce(max(position) + 1, 0),
             (SELECT min((SELECT min(w.position) FROM outbox_waiting w WHERE w.lane = l.lane)) FROM outbox_lane l))
  FROM outbox_event
    ON CONFLICT DO NOTHING;

-- The progress of one check: a destination's publication if `consumer_id` is empty, otherwise a subscription to it.
-- Every event below `checked_below` has a result, except those in `in_transit`. The watermark is a position, not a time,
-- so a clock step does not affect it and a restore takes it back together with the evidence.
CREATE TABLE IF NOT EXISTS outbox_account (
    destination      text COLLATE "C" NOT NULL,
    consumer_id      text COLLATE "C" NOT NULL,
    checked_below    bigint   NOT NULL,
    in_transit       bigint[] NOT NULL DEFAULT '{}',
    -- The cursor of the pass that looks for late arrivals.
    rechecked_to     bigint   NOT NULL DEFAULT 0,
    -- Events without usable evidence, and events that retention deleted before they had a result.
    undecidable      bigint   NOT NULL DEFAULT 0,
    expired          bigint   NOT NULL DEFAULT 0,
    -- The remaining columns are used for publication only. No event can be added below `closed_below`, nor below
    -- `closing_below` once the transactions in `writers` have ended.
    closed_below     bigint   NOT NULL DEFAULT 0,
    closing_below    bigint   NOT NULL DEFAULT 0,
    writers          text[]   NOT NULL DEFAULT '{}',
    -- The server and the topic incarnation that were seen last, and the verification that their change started.
    server           text,
    incarnation      integer,
    report_id        text COLLATE "C",
    imported_to      bigint   NOT NULL DEFAULT 0,
    topic_checked_at timestamptz,
    -- By lane: the `position` up to which its batches were examined, and the `tick` and `highest` offset of the latest.
    lane_ends        jsonb    NOT NULL DEFAULT '{}',
    PRIMARY KEY (destination, consumer_id)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);

-- A missing event, or a record without an event, which has position 0. The row is deleted when the event arrives.
CREATE TABLE IF NOT EXISTS outbox_discrepancy (
    position        bigint NOT NULL,
    destination     text COLLATE "C" NOT NULL,
    consumer_id     text COLLATE "C" NOT NULL,
    kind            text COLLATE "C" NOT NULL CHECK (kind IN ('NOT_PUBLISHED', 'NOT_IN_TOPIC', 'NOT_CONSUMED', 'UNEXPLAINED')),
    event_id        text COLLATE "C" NOT NULL,
    topic           text,
    partition       integer,
    record_offset   bigint,
    -- For NOT_IN_TOPIC, the delivery generation that was lost.
    generation      bigint,
    found_at        timestamptz NOT NULL DEFAULT clock_timestamp(),
    resent_at       timestamptz,
    acknowledged_at timestamptz,
    PRIMARY KEY (position, destination, consumer_id, kind, event_id)
) WITH (vacuum_truncate = off, toast.vacuum_truncate = off);

-- The contracts that a subscription accepted, and the offsets to which that may have applied. The arrays have one
-- offset per partition; a partition that was added later starts at 0. During a rolling restart the ranges overlap.
CREATE TABLE IF NOT EXISTS inbox_filter (
    consumer_id   text COLLATE "C" NOT NULL,
    topic         text COLLATE "C" NOT NULL,
    number        integer  NOT NULL,
    cluster_id    text,
    topic_id      text,
    contracts     text[]   NOT NULL,
    from_offsets  bigint[] NOT NULL,
    until_offsets bigint[],
    first_seen_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    last_seen_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (consumer_id, topic, number)
) WITH (fillfactor = 50, vacuum_truncate = off, toast.vacuum_truncate = off);
