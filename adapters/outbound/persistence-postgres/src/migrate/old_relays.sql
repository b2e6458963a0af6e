-- Raises CS001 if a relay of 0.1.9 or older is running and migration 78, which drops what it needs, is still to come.
--
-- An unexpired lease may belong to a relay that was killed, or come from a dump, so only a new sign of life counts.
-- A relay renews its lease every second. While it cannot reach its broker it has none, and reports every five seconds.
DO $relays$
DECLARE
    -- Longer than either interval.
    patience        CONSTANT interval := '7 seconds';
    deadline        timestamptz := clock_timestamp() + patience;
    applied_version bigint := (SELECT coalesce(max(version), 0) FROM countersign.migration);
    reports         jsonb := '[]';
    -- A sign of life is a relay's name with its expiry time, so a renewal makes a new one.
    signs           text[];
    previous_signs  text[];
    running_relays  text;
BEGIN
    IF applied_version >= 78 OR to_regclass('countersign.outbox_worker') IS NULL THEN
        RETURN;
    END IF;

    LOOP
        -- Old schemas lack this table, and the column `lease_duration`.
        IF to_regclass('countersign.outbox_process') IS NOT NULL THEN
            SELECT jsonb_agg(p) INTO reports FROM countersign.outbox_process p;
        END IF;

        WITH report AS (
            SELECT * FROM jsonb_to_recordset(reports)
                AS p (token bytea, name text, version text, blocked boolean, reported_at timestamptz)
        ), relay AS (
            SELECT coalesce(w.worker, p.name) || coalesce(' (' || p.version || ')', '') AS name,
                   greatest(w.lease_until, CASE WHEN p.blocked THEN p.reported_at + patience END) AS alive_until
              FROM countersign.outbox_worker w FULL JOIN report p USING (token)
             -- 0.1.0 and 0.1.1 report no version, and store no lease duration.
             WHERE coalesce(p.version ~ '^0[.]1[.]', to_jsonb(w) ->> 'lease_duration' IS NULL)
        )
        -- A relay is running if its sign is new since the last round. In the first round the comparison is null. Above
        -- READ COMMITTED no renewal would become visible, so an unexpired lease has to be enough.
        SELECT array_agg(sign), string_agg(DISTINCT name, ', ') FILTER (
                   WHERE sign <> ALL (previous_signs) OR current_setting('transaction_isolation') <> 'read committed')
          INTO signs, running_relays
          FROM relay, concat(name, alive_until) AS sign WHERE alive_until > clock_timestamp();

        IF running_relays IS NOT NULL THEN
            RAISE EXCEPTION 'cannot migrate while a relay of 0.1.9 or older is running: %. Stop all relays, consumers '
                            'and session hosts of those versions first, or upgrade them to 0.2.0', running_relays
                USING ERRCODE = 'CS001';
        END IF;
        EXIT WHEN signs IS NULL OR clock_timestamp() > deadline;

        previous_signs := signs;
        PERFORM pg_sleep(0.1);
    END LOOP;
END $relays$
