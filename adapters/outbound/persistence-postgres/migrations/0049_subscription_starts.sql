-- Where a subscription began, and how it identifies other producers' records.
SET LOCAL search_path = countersign, pg_temp;

-- `start_offsets` has the first offset of each partition of the topic `start_topic_id`, and is null after a start at the earliest records.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS start_offsets bigint[], ADD IF NOT EXISTS start_topic_id text, ADD IF NOT EXISTS id_rule text;
