-- Remembers the topic settings that explain why records are gone, so that reconciliation does not report them as lost.
--
-- Entry points, and their callers:
-- - `record_cleanup_rules`: the relay, after it has read a topic's settings.
-- - `cleanup_rules` and `journal_end`: a verification.
-- - `explained_until`: the reconciliation job.
--
-- Terms:
-- - An incarnation (`outbox_topic`) is one lifetime of a topic, from its creation to its replacement.
-- - A verification reads a topic itself, compares it with the outbox, and produces a report.
-- - A position is an event's number in the outbox. Positions have gaps, and can commit out of order.
-- - A cleanup rule is a setting by which Kafka deletes records: retention by time or size, or compaction.
SET LOCAL search_path = countersign, pg_temp;

-- Takes the settings and start offsets of a destination's current topic. `settings` maps kinds of rule to their
-- setting, or to null if the topic has none; a kind that it leaves out is taken as unchanged. A rule that has ended is
-- credited with the deletions since the last call, because they may have preceded the change. A size limit explains
-- nothing in a partition that is not among `filled`, nor while it is in force and the topic is not full.
CREATE OR REPLACE FUNCTION record_cleanup_rules(
    name text, topic_name text, cluster text, id text, settings jsonb, log_starts bigint[], filled integer[],
    is_full boolean
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
AS $$
DECLARE
    latest  outbox_topic := (SELECT t FROM outbox_topic t WHERE t.destination = name
                              ORDER BY t.incarnation DESC LIMIT 1);
    rule    record;
    holds   boolean;
    reached bigint[];
BEGIN
    IF is_incarnation(latest, topic_name, cluster, id) IS NOT TRUE THEN
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock('outbox_cleanup_rule'::regclass::oid::integer, hashtext(name));
    INSERT INTO outbox_cleanup_rule (destination, incarnation, kind, setting)
    SELECT name, latest.incarnation, key, value::bigint FROM jsonb_each_text(settings)
     WHERE value IS NOT NULL ON CONFLICT DO NOTHING;

    FOR rule IN SELECT ctid AS place, * FROM outbox_cleanup_rule r
                 WHERE (r.destination, r.incarnation) = (name, latest.incarnation) LOOP
        holds := rule.kind <> 'UNKNOWN' AND coalesce(settings -> rule.kind = to_jsonb(rule.setting), rule.in_force);
        CONTINUE WHEN NOT (holds OR rule.in_force);
        reached := ARRAY(SELECT CASE WHEN rule.kind <> 'SIZE' OR (is_full OR NOT holds) AND number - 1 = ANY (filled)
                                     THEN start ELSE coalesce(rule.starts[number], 0) END
                           FROM unnest(log_starts) WITH ORDINALITY AS log (start, number));
        CONTINUE WHEN (holds, reached) = (rule.in_force, rule.starts);
        UPDATE outbox_cleanup_rule
           SET in_force = holds, starts = reached,
               checked_at = greatest(checked_at, CASE WHEN kind <> 'UNKNOWN' THEN clock_timestamp() END)
         WHERE ctid = rule.place;
    END LOOP;
END $$;

-- The rules of all incarnations of a destination's topic. `until` is in Unix milliseconds. Compaction moves no offset,
-- so its `checked_at` does not advance while it is in force.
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

-- The send time up to which a rule explains that a partition's records below `start` are gone; null if none does.
CREATE OR REPLACE FUNCTION explained_until(t outbox_topic, partition integer, start bigint) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path FROM CURRENT
AS $$
    SELECT max(r.checked_at - CASE r.kind WHEN 'AGE' THEN r.setting ELSE 0 END * interval '1 ms')
      FROM outbox_cleanup_rule r
     WHERE (r.destination, r.incarnation) = (t.destination, t.incarnation) AND r.kind IN ('AGE', 'SIZE')
       AND r.starts[$2 + 1] >= $3
$$;

-- The position after the events that `countersign dev` has kept from their topic; null unless this is a development
-- database.
CREATE OR REPLACE FUNCTION journal_end() RETURNS bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path FROM CURRENT
AS $$ SELECT start_position FROM outbox_reconciliation, outbox_development $$;
