-- Keeps erasures, replays and retention from losing or leaking events. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- An erasure that an earlier release has applied discards undelivered events. `request_timeout` is the longest time
-- limit of a request that may have one of its events, and `settles_at` is when all such requests have ended.
ALTER TABLE outbox_erasure
    ADD IF NOT EXISTS discards_undelivered boolean NOT NULL DEFAULT true,
    ADD IF NOT EXISTS request_timeout interval,
    ADD IF NOT EXISTS settles_at timestamptz;

-- How long an event can stay with the subscription's receiver or handler, once the inbox has let it through.
ALTER TABLE inbox_subscription ADD IF NOT EXISTS request_timeout interval;

-- `fates` is JSON that counts the selected events by what the replay will do, or has done, with them.
ALTER TABLE inbox_replay ADD IF NOT EXISTS started_at timestamptz, ADD IF NOT EXISTS fates text;

-- A replay's records can now wait for a retry, during which another replay may run.
CREATE OR REPLACE VIEW inbox_replay_hold AS
SELECT r.replay_id,
       NOT EXISTS (SELECT FROM inbox_hold t
                    WHERE t.consumer_id = h.consumer_id AND t.effect_generation = h.effect_generation
                      AND t.topic = h.topic AND t.scope = h.scope AND t.came <= h.came
                      AND (t.trouble IS NOT NULL AND NOT t.released OR t.retry_at > now())) AS goes_on
  FROM inbox_replay r
 CROSS JOIN LATERAL jsonb_array_elements(r.parts::jsonb) AS part (value)
  JOIN inbox_hold h
    ON h.consumer_id = r.consumer_id AND h.effect_generation = r.effect_generation AND h.topic = r.topic
   AND h.partition = (part.value ->> 0)::integer
   AND h.record_offset >= (part.value ->> 1)::bigint AND h.record_offset < (part.value ->> 2)::bigint
 WHERE (r.scope::jsonb -> 'events' = '[]'::jsonb OR r.scope::jsonb -> 'events' ? h.event_id)
   AND (r.scope::jsonb ->> 'contract' = h.contract_id) IS NOT FALSE
   AND (r.scope::jsonb ->> 'payloadVersion' = h.payload_version) IS NOT FALSE;

-- The `retention.period` of the profile that last served each destination.
CREATE TABLE IF NOT EXISTS outbox_destination_retention (
    destination text COLLATE "C" NOT NULL PRIMARY KEY,
    period      interval NOT NULL
) WITH (vacuum_truncate = off);
