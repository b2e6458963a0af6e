//! Tests `table_changes`, which compares the database's objects with those that the migrations
//! create. It reports a harmful manual change with a statement that undoes it, and ignores a
//! harmless one.

mod row_security;

use crate::test_db::{Login, TestDatabase, run};
use outbound_persistence_postgres::{PostgresStore, TableChange};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection};

/// Each change, and the start of its report.
const HARMFUL: &[(&str, &str)] = &[
    ("ALTER TABLE outbox_waiting_3 SET UNLOGGED", "table countersign.outbox_waiting_3 is unlogged"),
    (
        "ALTER TABLE outbox_aggregate_lock SET UNLOGGED",
        "table countersign.outbox_aggregate_lock is unlogged",
    ),
    ("ALTER TABLE inbox_lease SET UNLOGGED", "table countersign.inbox_lease is unlogged"),
    (
        "ALTER SEQUENCE outbox_position SET UNLOGGED",
        "sequence countersign.outbox_position is unlogged",
    ),
    ("ALTER SEQUENCE outbox_position CACHE 20", "sequence countersign.outbox_position has other"),
    (
        "ALTER TABLE inbox_hold ALTER came SET CYCLE",
        "sequence countersign.inbox_hold_came_seq has other",
    ),
    ("DROP TABLE inbox_receipt", "table countersign.inbox_receipt is missing"),
    ("DROP TABLE outbox_waiting_2", "table countersign.outbox_waiting_2 is missing"),
    (
        "ALTER TABLE outbox_waiting DETACH PARTITION outbox_waiting_1",
        "table countersign.outbox_waiting_1 is partitioned",
    ),
    (
        "CREATE TABLE public.archive () INHERITS (outbox_log)",
        "table countersign.outbox_log also returns",
    ),
    (
        "ALTER TABLE outbox_event DROP tracestate CASCADE",
        "column tracestate on countersign.outbox_event is missing",
    ),
    (
        "ALTER TABLE outbox_log RENAME position TO place",
        "column \"position\" on countersign.outbox_log was renamed",
    ),
    (
        "ALTER TABLE inbox_receipt ALTER event_id TYPE varchar(36)",
        "column event_id on countersign.inbox_receipt has another",
    ),
    (
        "ALTER TABLE inbox_lease ALTER group_id TYPE text COLLATE \"POSIX\"",
        "column group_id on countersign.inbox_lease has another",
    ),
    (
        "ALTER TABLE outbox_event ALTER traceparent SET NOT NULL",
        "column traceparent on countersign.outbox_event has another",
    ),
    ("ALTER TABLE outbox_event ALTER envelope_bytes DROP NOT NULL", "column envelope_bytes on"),
    ("ALTER TABLE outbox_event ALTER created_by DROP DEFAULT", "column created_by on"),
    ("ALTER TABLE outbox_event ALTER lane SET DEFAULT 0", "column lane on"),
    ("ALTER TABLE inbox_hold ALTER came DROP IDENTITY", "column came on"),
    ("ALTER TABLE outbox_adopted_row ALTER number SET GENERATED ALWAYS", "column number on"),
    (
        "ALTER TABLE outbox_event ADD tenant text NOT NULL",
        "column tenant on countersign.outbox_event is required",
    ),
    (
        "ALTER TABLE outbox_event DROP CONSTRAINT outbox_event_identity",
        "constraint outbox_event_identity on countersign.outbox_event is missing",
    ),
    (
        "ALTER TABLE outbox_event RENAME CONSTRAINT outbox_event_order TO uk_1",
        "constraint outbox_event_order on countersign.outbox_event was renamed",
    ),
    (
        "ALTER TABLE inbox_receipt DROP CONSTRAINT inbox_receipt_pkey, ADD PRIMARY KEY (event_id)",
        "constraint inbox_receipt_pkey on countersign.inbox_receipt has another",
    ),
    (
        "ALTER TABLE outbox_window ADD CONSTRAINT few CHECK (lane < 4)",
        "constraint few on countersign.outbox_window is not Countersign's",
    ),
    (
        "CREATE UNIQUE INDEX one_each ON outbox_event (contract_id)",
        "index one_each on countersign.outbox_event is not Countersign's",
    ),
    (
        "DROP INDEX command_admission",
        "index command_admission on countersign.command_update is missing",
    ),
    (
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'outbox_log_position'::regclass",
        "index outbox_log_position on countersign.outbox_log is invalid",
    ),
    (
        "ALTER TABLE outbox_audit DISABLE TRIGGER seal",
        "trigger seal on countersign.outbox_audit is disabled",
    ),
    (
        "ALTER TABLE outbox_gate ENABLE REPLICA TRIGGER route",
        "trigger route on countersign.outbox_gate is disabled",
    ),
    ("ALTER TABLE outbox_legal_hold DISABLE TRIGGER ALL", "trigger \"RI_ConstraintTrigger_"),
    (
        "CREATE OR REPLACE TRIGGER only_grows BEFORE UPDATE ON outbox_audit EXECUTE FUNCTION refuse_change()",
        "trigger only_grows on countersign.outbox_audit has another",
    ),
    (
        "CREATE TRIGGER discard BEFORE INSERT ON outbox_waiting FOR EACH ROW EXECUTE FUNCTION public.nothing()",
        "trigger discard on countersign.outbox_waiting is not Countersign's",
    ),
    (
        "CREATE RULE keep AS ON DELETE TO outbox_waiting DO INSTEAD NOTHING",
        "rule keep on countersign.outbox_waiting",
    ),
    (
        "ALTER VIEW outbox_status SET (security_invoker = on)",
        "view countersign.outbox_status runs with",
    ),
    (
        "CREATE PUBLICATION all_tables FOR ALL TABLES; ALTER TABLE outbox_waiting_0 REPLICA IDENTITY DEFAULT",
        "table countersign.outbox_waiting_0 is published without",
    ),
    (
        "ALTER TABLE outbox_event OWNER TO countersign_test_reader",
        "table countersign.outbox_event belongs to",
    ),
    (
        "ALTER VIEW outbox_status OWNER TO countersign_test_reader",
        "view countersign.outbox_status belongs to",
    ),
    (
        "ALTER FUNCTION append_many OWNER TO countersign_test_reader",
        "function countersign.append_many(json) runs as",
    ),
    (
        "REVOKE ALL ON outbox_route FROM countersign_test_owner",
        "table countersign.outbox_route cannot be read",
    ),
];

/// Changes that must not be reported. They are applied in order, and none is undone.
const HARMLESS: &[&str] = &[
    "CREATE INDEX ON outbox_event (created_at); CREATE INDEX ON outbox_waiting (bytes)",
    "CREATE UNIQUE INDEX ON outbox_event (event_id, contract_id)",
    "CREATE UNIQUE INDEX ON command_update (command_id) WHERE kind = 'ACCEPTED'",
    "ALTER TABLE outbox_waiting ADD PRIMARY KEY (part, lane, position)",
    "ALTER INDEX outbox_window_age RENAME TO renamed",
    "REINDEX TABLE CONCURRENTLY command_update",
    "ALTER TABLE outbox_event SET (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.01), \
       ALTER envelope_bytes SET STORAGE EXTERNAL, ALTER envelope_bytes SET COMPRESSION pglz, \
       ALTER lane SET STATISTICS 500, CLUSTER ON outbox_event_pkey",
    "ALTER INDEX outbox_event_pkey SET (fillfactor = 100); ALTER INDEX outbox_window_sent SET (fillfactor = 70)",
    "ALTER TABLE inbox_hold REPLICA IDENTITY NOTHING",
    "ALTER TABLE inbox_hold REPLICA IDENTITY FULL; CREATE PUBLICATION all_tables FOR ALL TABLES; \
     CREATE PUBLICATION roots FOR TABLES IN SCHEMA countersign WITH (publish_via_partition_root)",
    "ALTER TABLE outbox_event ADD note text CHECK (note <> ''), ADD id bigserial UNIQUE, \
       ADD seen timestamptz NOT NULL DEFAULT now()",
    "CREATE TRIGGER audit AFTER INSERT ON outbox_event FOR EACH ROW EXECUTE FUNCTION public.nothing()",
    "ALTER TABLE outbox_audit ENABLE ALWAYS TRIGGER seal",
    "ALTER TABLE outbox_erasure VALIDATE CONSTRAINT erasure_needs_two_users",
    "CREATE UNLOGGED TABLE mine (id integer NOT NULL); ALTER TABLE mine ENABLE ROW LEVEL SECURITY; \
     GRANT SELECT ON mine TO countersign_relay",
    // What the guard for Citus adds, and the shard of a table that Citus manages.
    "CREATE TABLE citus_guard (only_row boolean PRIMARY KEY); \
     CREATE TABLE outbox_event_102008 (LIKE outbox_event INCLUDING ALL); \
     CREATE TRIGGER citus_guard BEFORE INSERT ON outbox_event EXECUTE FUNCTION public.nothing()",
];

/// Gives the schema to an owner that is not a superuser, as in production.
const PLAIN_OWNER: &str = "
    DO $$ DECLARE statement text; BEGIN
        BEGIN CREATE ROLE countersign_test_owner; EXCEPTION WHEN duplicate_object OR unique_violation THEN END;
        FOR statement IN
            SELECT 'TABLE ' || oid::regclass FROM pg_class
             WHERE relnamespace = 'countersign'::regnamespace AND relkind IN ('r', 'p', 'v')
             UNION SELECT 'FUNCTION ' || oid::regprocedure FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace
             UNION VALUES ('SCHEMA countersign'), ('SEQUENCE outbox_position'), ('SEQUENCE logical_clock')
        LOOP
            EXECUTE format('ALTER %s OWNER TO countersign_test_owner', statement);
        END LOOP;
    END $$";

/// A superuser's session, and the store of the user with the fewest privileges.
struct Administrator {
    session: PgConnection,
    store: PostgresStore,
}

impl Administrator {
    async fn of(test_db: &TestDatabase) -> Self {
        let session = test_db.session(Login::Owner).await;
        let mut administrator = Self { session, store: test_db.store(Login::Reader) };

        let nothing = "CREATE FUNCTION public.nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'";
        for sql in ["SET search_path = countersign", PLAIN_OWNER, nothing] {
            administrator.execute(sql).await;
        }
        administrator
    }

    async fn execute(&mut self, sql: &str) {
        self.session.execute(AssertSqlSafe(sql)).await.expect(sql);
    }

    async fn changes(&self) -> Vec<TableChange> {
        self.store.table_changes().await.expect("a database response")
    }

    /// Runs the reported statements as the owner would, after which nothing may be left.
    async fn undo(&mut self, changes: Vec<TableChange>) {
        let statements = changes.iter().map(|change| change.statement.as_deref().expect("SQL"));
        let statements = Vec::from_iter(statements).join("; ");
        self.execute(&format!("RESET search_path; {statements}; SET search_path = countersign"))
            .await;

        // The superuser owns what it has just created, which would be reported as a change.
        if ["CREATE TABLE", "CREATE VIEW"].iter().any(|creation| statements.contains(creation)) {
            self.execute(PLAIN_OWNER).await;
        }
        assert_eq!(self.changes().await, [], "after {statements}");
    }
}

#[test]
fn names_each_harmful_change_with_the_statement_that_undoes_it() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        for (sql, report) in HARMFUL {
            administrator.execute(sql).await;

            let changes = administrator.changes().await;
            let first = changes.first().map(ToString::to_string).unwrap_or_default();
            assert!(first.starts_with(report), "{sql}: {changes:?}");
            administrator.undo(changes).await;
        }
    });
}

#[test]
fn accepts_harmless_changes() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        for sql in HARMLESS {
            administrator.execute(sql).await;
            assert_eq!(administrator.changes().await, [], "{sql}");
        }

        // The comparison did run: it notices the loss of the index that was renamed above.
        administrator.execute("DROP INDEX renamed").await;
        assert_eq!(administrator.changes().await.len(), 1);
    });
}

#[test]
fn restores_every_constraint_index_trigger_and_view() {
    const DROP_ALL: &str = "
        DO $$ DECLARE statement text; BEGIN
            FOR statement IN
                SELECT format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I', conrelid::regclass, conname)
                  FROM pg_constraint WHERE connamespace = 'countersign'::regnamespace AND contype NOT IN ('n', 't')
                 UNION ALL
                SELECT format('DROP INDEX IF EXISTS %I', indexname) FROM pg_indexes WHERE schemaname = 'countersign'
                 UNION ALL
                SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger WHERE NOT tgisinternal
                 UNION ALL
                SELECT format('DROP VIEW IF EXISTS %I', viewname) FROM pg_views WHERE schemaname = 'countersign'
                 UNION ALL
                SELECT 'DROP SEQUENCE logical_clock'
            LOOP
                EXECUTE statement || ' CASCADE';
            END LOOP;
        END $$";

    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        administrator.execute(DROP_ALL).await;

        let changes = administrator.changes().await;
        assert!(changes.len() > 200, "{}", changes.len());
        administrator.undo(changes).await;
    });
}

/// `receive` inserts by position, so a column that is added again would get another one's value.
#[test]
fn offers_no_statement_that_would_reorder_positional_columns() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        for (sql, object) in [
            ("DROP content_sha256", "column content_sha256 on countersign.inbox_receipt"),
            ("ADD content_sha256 bytea NOT NULL", "table countersign.inbox_receipt"),
        ] {
            administrator.execute(&format!("ALTER TABLE inbox_receipt {sql}")).await;

            let changes = administrator.changes().await;
            assert_eq!((&*changes[0].object, &changes[0].statement), (object, &None));
        }
    });
}

#[test]
fn compares_only_this_releases_schema() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        administrator.execute("DROP INDEX outbox_window_age").await;

        // The missing index is not reported while the schema is newer, older, or from other
        // sources. The last two statements undo themselves.
        for (other_version, undo) in [
            (
                "INSERT INTO migration VALUES (1000, 'later', now(), true, '', 0)",
                "DELETE FROM migration WHERE version = 1000",
            ),
            ("UPDATE migration SET version = -version", "UPDATE migration SET version = -version"),
            (
                "UPDATE installation SET source_digest = reverse(source_digest)",
                "UPDATE installation SET source_digest = reverse(source_digest)",
            ),
        ] {
            administrator.execute(other_version).await;
            assert_eq!(administrator.changes().await, [], "{other_version}");

            administrator.execute(undo).await;
            assert_eq!(administrator.changes().await.len(), 1, "{undo}");
        }
    });
}

/// PostgreSQL itself decides which publications are harmful.
#[test]
fn names_a_publication_exactly_if_it_makes_deletes_fail() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        let mut harmful = 0;
        for identity in ["DEFAULT", "FULL"] {
            for published in [
                "WHERE (contract_id = 'a.b')",
                "WHERE (position > 5)",
                "(event_id, envelope_bytes)",
                "(position, event_id)",
                "(event_id) WHERE (contract_id = 'a.b') WITH (publish = 'insert')",
            ] {
                let create = format!(
                    "ALTER TABLE outbox_event REPLICA IDENTITY {identity};
                     CREATE PUBLICATION theirs FOR TABLE outbox_event {published}"
                );
                administrator.execute(&create).await;

                let delete = administrator.session.execute("DELETE FROM outbox_event").await;
                let changes = administrator.changes().await;
                let is_named =
                    changes.iter().any(|change| change.to_string().contains("publication theirs"));
                assert_eq!(is_named, delete.is_err(), "{create}: {changes:?}");

                if is_named {
                    harmful += 1;
                }
                administrator.undo(changes).await;
                administrator.execute("DELETE FROM outbox_event; DROP PUBLICATION theirs").await;
            }
        }

        // With the primary key as the identity, the filter on `contract_id` and the column list
        // without `position` are harmful. With `FULL`, both column lists are.
        assert_eq!(harmful, 4);
    });
}

#[test]
fn checks_the_other_tables_while_one_is_locked() {
    run(async |test_db| {
        let mut administrator = Administrator::of(test_db).await;
        administrator.execute("DROP INDEX outbox_window_age").await;

        for table in ["inbox_receipt", "inbox_hold", "outbox_event", "outbox_waiting_1"] {
            administrator.execute(&format!("BEGIN; LOCK TABLE {table}")).await;
            let changes = administrator.changes().await;
            assert_eq!(changes.len(), 1, "{table}: {changes:?}");
            administrator.execute("ROLLBACK").await;
        }
    });
}
