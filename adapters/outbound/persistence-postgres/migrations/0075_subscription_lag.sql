-- Lets the status tell a lagging subscription from a new one, and keeps reconciliation cheap while one is paused. No
-- table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- Each partition's end offset when the subscription first read the topic. An existing subscription is not new.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS initial_ends bigint[] DEFAULT '{}';
ALTER TABLE inbox_subscription ALTER initial_ends DROP DEFAULT;

-- `progress` changes whenever the subscription finishes or stores records, and `unmoved` counts the events in transit
-- that have been examined since then.
ALTER TABLE outbox_account
    ADD IF NOT EXISTS progress numeric,
    ADD IF NOT EXISTS unmoved integer NOT NULL DEFAULT 0;
