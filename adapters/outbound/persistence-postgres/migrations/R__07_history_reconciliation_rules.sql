-- Remembers the topic settings that explain why records are gone, so that reconciliation does not report them as lost.
--
-- Entry points, and their callers:
-- - `record_cleanup_rules`: the relay, after it has read a topic's settings.
-- - `cleanup_rules` and `journal_end`: a verification.
-- - `explained_until`: the reconciliation job.
--
-- Terms:
-- - Reconciliation is the job that checks that every event reached its topic. A verification reads the topic for it.
-- - An incarnation (`outbox_topic`) is one lifetime of the topic of a destination (`name`), from its creation
--   to its replacement.
-- - A cleanup rule (`outbox_cleanup_rule`) is a setting by which the broker deletes an incarnation's records. Brokers
--   report only their current settings, so a rule is kept after it has ended, with `in_force` false. It can explain the
--   deletions that had happened by `checked_at`, when the partitions began at `starts` (partition N at index N + 1).
--
-- A rule's `kind` gives the meaning of its `setting`:
-- - AGE: the retention time in milliseconds.
-- - SIZE: a number that identifies the size limit.
-- - COMPACTION: `delete.retention.ms`.
-- - UNKNOWN: none. The rule stands for the settings from before rules were recorded, and ends at the first call.
SET LOCAL search_path = countersign, pg_temp;

-- Updates the rules of a destination's current topic from what the caller has read of it.
-- - `topic_name`, `cluster` and `id` identify the topic. It does nothing unless that is the latest incarnation.
-- - `settings` maps kinds to their setting, or to null if the topic has none. A kind that it leaves out is unchanged.
-- - `log_starts` has each partition's start offset, and `filled` the partitions that are known to have records.
-- - `is_full` says that the size limit may be deleting records.
--
-- A rule that has just ended is credited with the deletions since the last call, because they may have preceded the
-- change. A size limit explains nothing in an empty partition, nor while it is in force and the topic is not full.
CREATE OR REPLACE FUNCTION record_cleanup_rules(
    name text, topic_name text, cluster text, id text, settings jsonb, log_starts bigint[], filled integer[],
    is_full boolean
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    latest      outbox_topic := (SELECT t FROM outbox_topic t WHERE t.destination = name
                                  ORDER BY t.incarnation DESC LIMIT 1);
    rule        record;
    is_in_force boolean;
    new_starts  bigint[];
BEGIN
    IF is_incarnation(latest, topic_name, cluster, id) IS NOT TRUE THEN
        RETURN;
    END IF;

    -- The lock serializes the callers for this destination.
    PERFORM pg_advisory_xact_lock('outbox_cleanup_rule'::regclass::oid::integer, hashtext(name));

    -- Add the settings that are new.
    INSERT INTO outbox_cleanup_rule (destination, incarnation, kind, setting)
    SELECT name, latest.incarnation, key, value::bigint FROM jsonb_each_text(settings)
     WHERE value IS NOT NULL ON CONFLICT DO NOTHING;

    -- Advance the rules that are in force or have just ended. A rule that would not change is not written.
    FOR rule IN SELECT ctid AS row_id, * FROM outbox_cleanup_rule r
                 WHERE (r.destination, r.incarnation) = (name, latest.incarnation) LOOP
        -- The comparison is null for a kind that `settings` leaves out, which keeps its state.
        is_in_force := rule.kind <> 'UNKNOWN'
                       AND coalesce(settings -> rule.kind = to_jsonb(rule.setting), rule.in_force);
        CONTINUE WHEN NOT (is_in_force OR rule.in_force);

        -- Take each partition's current start if the rule can explain it, and otherwise keep the former one.
        new_starts := ARRAY(
            SELECT CASE WHEN rule.kind <> 'SIZE' OR (is_full OR NOT is_in_force) AND array_index - 1 = ANY (filled)
                        THEN log_start
                        ELSE coalesce(rule.starts[array_index], 0) END
              FROM unnest(log_starts) WITH ORDINALITY AS log (log_start, array_index));
        CONTINUE WHEN (is_in_force, new_starts) = (rule.in_force, rule.starts);

        UPDATE outbox_cleanup_rule
           SET in_force = is_in_force, starts = new_starts,
               checked_at = greatest(checked_at, CASE WHEN kind <> 'UNKNOWN' THEN clock_timestamp() END)
         WHERE ctid = rule.row_id;
    END LOOP;
END $$;

-- Returns the rules of all incarnations of a destination's topic. `until` is the time up to which a rule explains
-- deletions, in Unix milliseconds. Compaction moves no offset, so its `checked_at` does not advance. While it is in
-- force, it therefore counts until a relay last saw the topic.
CREATE OR REPLACE FUNCTION cleanup_rules(name text)
    RETURNS TABLE (kind text, setting bigint, starts bigint[], until bigint, cluster_id text, topic_id text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$
    SELECT r.kind, r.setting, r.starts,
           (extract(epoch FROM greatest(r.checked_at, CASE WHEN r.kind = 'COMPACTION' AND r.in_force
                                                           THEN t.last_seen_at END)) * 1000)::bigint,
           t.cluster_id, t.topic_id
      FROM outbox_cleanup_rule r JOIN outbox_topic t USING (destination, incarnation) WHERE r.destination = name
$$;

-- Returns the send time up to which a rule explains that a partition's records below `start` are gone; null if none
-- does. A rule counts if it has seen the partition begin at `start` or later. An AGE rule explains only
-- the records that had reached its age by then.
CREATE OR REPLACE FUNCTION explained_until(t outbox_topic, partition integer, start bigint) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(r.checked_at - CASE r.kind WHEN 'AGE' THEN r.setting ELSE 0 END * interval '1 ms')
      FROM outbox_cleanup_rule r
     WHERE (r.destination, r.incarnation) = (t.destination, t.incarnation) AND r.kind IN ('AGE', 'SIZE')
       AND r.starts[explained_until.partition + 1] >= explained_until.start
$$;

-- Returns the position (event number) below which a verification must not expect events in a development database,
-- because `countersign dev` did not send them to their topic. In any other database, `outbox_development` is empty and
-- the result is null.
CREATE OR REPLACE FUNCTION journal_end() RETURNS bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT start_position FROM outbox_reconciliation, outbox_development $$;
