//! An adopted table is an application's own outbox table, whose inserts a trigger queues for the
//! relay. After DDL on it, either its rows are still published, or the status reports a problem
//! whose documented repair works. A row that cannot become an event is quarantined, and blocks the
//! later rows of its key.
//!
//! In `execute_as_app`, `ROW(key, value)` inserts a row. `wait_for_values(key, total)` waits until
//! the topic has `total` records of all keys, and returns the values of that key. `wait_for_queue`
//! waits for the given numbers of queued rows. `Adopted::new(ddl)` creates the table `outbox`,
//! adopts it and starts a relay. The column `aggregatetype` has the topic, which is named like the
//! database.

use crate::adopt_fixture::{
    Adopted, OUTBOX, adopt_command, count, create_user, execute, run_expecting_exit,
    wait_for_queue, waiting,
};
use crate::app::eventually;
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED};
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use testkit::service::billing::query_column;

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

const RUNBOOK: &str = include_str!("../../../runbooks/adoption.md");

impl Adopted {
    /// Runs SQL as the database's administrator, instead of as the application.
    async fn execute_as_admin(&self, sql: &str) {
        execute(&mut self.app.connect().await, sql).await;
    }

    /// Runs a command as an operator who owns the table, and checks that it wrote one audit row
    /// with this detail.
    async fn run_audited_repair(&self, arguments: &[&str], detail: &str) {
        let grants = "GRANT countersign_operator TO {user}; ALTER TABLE outbox OWNER TO {user}";
        let operator = create_user(&self.app, "operator", grants).await;
        run_expecting_exit(
            EXIT_SUCCESS,
            adopt_command(&self.app, arguments).env("DATABASE_URL", operator),
        );
        let audit = format!(
            "countersign.outbox_audit WHERE reference = 'CHG-1' AND details::jsonb ? '{detail}'"
        );
        assert_eq!(count(&mut self.app.connect().await, &audit).await, 1);
    }

    /// Runs `adopt apply` with the privileges that the guide lists, as the new owner of `tables`.
    /// Returns its output.
    async fn apply_as_owner(&self, tables: &[&str]) -> String {
        let mut grants = vec!["GRANT countersign_operator TO {user}".to_owned()];
        grants.extend(tables.iter().map(|table| format!("ALTER TABLE {table} OWNER TO {{user}}")));
        let owner = create_user(&self.app, "owner", &grants.join(";")).await;
        run_expecting_exit(
            EXIT_SUCCESS,
            adopt_command(&self.app, &["apply", "public.outbox"]).env("DATABASE_URL", owner),
        )
    }
}

/// The runbook's SQL block that contains this text.
fn runbook_sql(text: &str) -> &'static str {
    let mut blocks = RUNBOOK.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    blocks.find(|block| block.contains(text)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_repairs_a_replaced_table() {
    let mut table = Adopted::new(&format!(
        "{OUTBOX}; ALTER TABLE outbox ADD created_at timestamptz DEFAULT clock_timestamp()"
    ))
    .await;
    table.execute_as_app("ROW(k, 1)").await;

    // The trigger stays on the old table, so the next two rows are missed.
    table.execute_as_admin("ALTER TABLE outbox RENAME TO retired; CREATE TABLE outbox (LIKE retired INCLUDING ALL); \
         INSERT INTO outbox TABLE retired; GRANT ALL ON outbox TO PUBLIC").await;
    table.execute_as_app("ROW(k, 2); ROW(k, 3)").await;

    // The relay's user must see the problem, even without access to the table's schema.
    let grants = "GRANT countersign_relay TO {user}; REVOKE ALL ON SCHEMA public FROM PUBLIC";
    let relay_url = create_user(&table.app, "relay", grants).await;
    for command in [&["adopt", "status"][..], &["preflight"], &["status"]] {
        let printed = run_expecting_exit(
            EXIT_PROBLEM_FOUND,
            table.app.command(command).env("DATABASE_URL", &relay_url),
        );
        assert!(printed.contains("the trigger is missing"), "{printed}");
    }
    table.execute_as_admin("GRANT USAGE ON SCHEMA public TO PUBLIC").await;

    // Applying the plan again moves the trigger. The missed rows remain a problem.
    let printed = table.apply_as_owner(&["outbox", "retired"]).await;
    assert!(printed.contains("Up to 2 rows"), "{printed}");
    for command in [&["adopt", "status"][..], &["status"]] {
        let printed = run_expecting_exit(
            EXIT_PROBLEM_FOUND,
            table.app.command(command).env("DATABASE_URL", &relay_url),
        );
        assert!(printed.contains("adopt acknowledge"), "{printed}");
    }

    // The runbook's statement inserts the missed rows again, here without a lower time limit.
    let reinsert = runbook_sql("WITH missed").replace(":'since'", "'-infinity'");
    table.execute_as_admin(&reinsert).await;
    // Repeating it publishes nothing.
    table.execute_as_admin(&reinsert).await;

    // The old table no longer publishes its inserts.
    table.execute_as_admin("INSERT INTO retired SELECT * FROM outbox WHERE payload = '2'").await;
    table.execute_as_app("ROW(k, 4)").await;
    assert_eq!(table.wait_for_values("k", 4).await, ["1", "2", "3", "4"]);

    table.run_audited_repair(&["acknowledge", "outbox"], "missedRowsAcknowledged").await;
    table.app.run(&["adopt", "status"]);
}

/// Enabling the trigger again does not publish the rows that it may have missed, so the problem
/// stays until an operator acknowledges it. That is refused while the trigger is still disabled.
#[tokio::test(flavor = "multi_thread")]
async fn reports_missed_rows_after_a_trigger_is_enabled_by_hand() {
    let table = Adopted::new(OUTBOX).await;
    let mut owner = table.app.connect().await;
    table.execute_as_admin("ALTER TABLE outbox DISABLE TRIGGER countersign_adopt").await;
    eventually("the relay has noticed", async || {
        let noted = "countersign.outbox_adoption WHERE missed_rows";
        (count(&mut owner, noted).await == 1).then_some(())
    })
    .await;

    let acknowledge =
        "SELECT countersign.acknowledge_missed_rows('public.outbox', reason => 'inserted again')";
    let early = sqlx::raw_sql(acknowledge).execute(&mut owner).await;
    assert!(early.unwrap_err().to_string().contains("needs repair"));

    table.execute_as_admin("ALTER TABLE outbox ENABLE TRIGGER countersign_adopt").await;
    let printed = run_expecting_exit(EXIT_PROBLEM_FOUND, &mut table.app.command(&["status"]));
    assert!(printed.contains("may have unpublished rows"), "{printed}");

    execute(&mut owner, acknowledge).await;
    table.app.run(&["adopt", "status"]);
    let audit = "countersign.outbox_audit WHERE details::text LIKE '%missedRowsAcknowledged%'";
    assert_eq!(count(&mut owner, audit).await, 1);
}

/// The recreated table has no trigger, and its two rows reuse the ids 1 and 2 of published events.
/// They must still count as possibly missed.
#[tokio::test(flavor = "multi_thread")]
async fn counts_missed_rows_whose_ids_were_used_before() {
    let create = "CREATE TABLE outbox (id serial, aggregatetype text DEFAULT current_database(), aggregateid text DEFAULT 'k', payload text)";
    let table = Adopted::new(create).await;
    let insert = "INSERT INTO outbox (payload) VALUES ('a'), ('b')";
    table.execute_as_admin(insert).await;
    table.wait_for_values("k", 2).await;
    table.execute_as_admin(&format!("DROP TABLE outbox; {create}; {insert}")).await;
    assert!(table.apply_as_owner(&["outbox"]).await.contains("Up to 2 rows"));
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_table_that_becomes_a_partition() {
    let mut table = Adopted::new(OUTBOX).await;
    // The new parent table has no trigger until the plan is applied again.
    table.execute_as_admin("ALTER TABLE outbox RENAME TO first; CREATE TABLE outbox (LIKE first) PARTITION BY LIST (aggregateid); \
         ALTER TABLE outbox ATTACH PARTITION first FOR VALUES IN ('k'); CREATE TABLE rest PARTITION OF outbox DEFAULT; \
         GRANT ALL ON outbox TO PUBLIC").await;
    run_expecting_exit(EXIT_PROBLEM_FOUND, &mut table.app.command(&["adopt", "status"]));
    table.apply_as_owner(&["outbox", "first", "rest"]).await;
    table.execute_as_app("ROW(k, 1); ROW(other, 2)").await;
    assert_eq!(table.wait_for_values("other", 2).await, ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_keeps_its_adoption() {
    let mut table = Adopted::new(OUTBOX).await;
    table
        .execute_as_admin(
            "ALTER TABLE outbox RENAME TO events; ALTER TABLE events RENAME aggregateid TO key",
        )
        .await;
    table.app.run(&["adopt", "plan", "public.outbox", "--rename-column", "aggregateid=key"]);
    table
        .execute_as_admin("CREATE VIEW outbox AS TABLE events; GRANT ALL ON outbox TO PUBLIC")
        .await;
    table.apply_as_owner(&["events"]).await;
    table.execute_as_app("ROW(k, 1)").await;
    assert_eq!(table.wait_for_values("k", 1).await, ["1"]);
    table.app.run(&["adopt", "status"]);
}

/// The plan can follow a renamed key column, but cannot switch to another column (`type`) or a
/// missing one (`typo`). Rows that the rename quarantined then take their place behind the earlier
/// rows of their key.
#[tokio::test(flavor = "multi_thread")]
async fn keeps_the_order_across_a_renamed_key_column() {
    let mut table = Adopted::new(OUTBOX).await;
    let oversized_row_id = "00000000-0000-0000-0000-000000000001";
    // The first row exceeds the record size limit, and blocks key `k` until it is discarded.
    table.execute_as_app(&format!("INSERT INTO outbox VALUES ('{oversized_row_id}', current_database(), 'k', 'T', to_jsonb(repeat('x', 2000000))); ROW(k, 1)")).await;
    wait_for_queue(&table.app, waiting(0).quarantined(1).blocked(1)).await;

    let rename = |table: &Adopted, change| {
        table.app.run(&["adopt", "plan", "outbox", "--rename-column", change])
    };
    rename(&table, "aggregateid=type");
    assert!(
        run_expecting_exit(EXIT_FAILURE, &mut adopt_command(&table.app, &["apply", "outbox"]))
            .contains("the record key cannot change")
    );

    table.execute_as_admin("ALTER TABLE outbox RENAME aggregateid TO aggregate_id").await;
    table.execute_as_app("ROW(k, 2); ROW(other, 1)").await;
    wait_for_queue(&table.app, waiting(0).quarantined(3).blocked(1)).await;
    rename(&table, "type=typo");
    assert!(
        run_expecting_exit(EXIT_FAILURE, &mut adopt_command(&table.app, &["apply", "outbox"]))
            .contains("typo, which does not exist")
    );

    rename(&table, "typo=aggregate_id");
    table.apply_as_owner(&["outbox"]).await;
    table.execute_as_app("ROW(k, 3)").await;
    wait_for_queue(&table.app, waiting(0).quarantined(1).blocked(3)).await;
    run_expecting_exit(
        EXIT_SUCCESS,
        &mut adopt_command(&table.app, &["discard", "outbox", oversized_row_id]),
    );
    assert_eq!(table.wait_for_values("k", 4).await, ["1", "2", "3"]);

    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&table.app, &["revert", "outbox"]));
}

/// The quarantined rows were queued with the temporary column name, so renaming the column back
/// does not repair them. `adopt undo-rename` renames it in the queued rows.
#[tokio::test(flavor = "multi_thread")]
async fn repairs_the_rows_of_a_rename_that_was_rolled_back() {
    let mut table = Adopted::new(OUTBOX).await;
    table.execute_as_admin("ALTER TABLE outbox RENAME aggregateid TO aggregate_id").await;
    table.execute_as_app("ROW(k, 1); ROW(k, 2)").await;
    wait_for_queue(&table.app, waiting(0).quarantined(2)).await;
    table.execute_as_admin("ALTER TABLE outbox RENAME aggregate_id TO aggregateid").await;
    let undo = |from| ["undo-rename", "outbox", "--from", from, "--to", "aggregateid"];
    run_expecting_exit(EXIT_REJECTED, &mut adopt_command(&table.app, &undo("typo")));
    table.run_audited_repair(&undo("aggregate_id"), "renamedColumn").await;
    table.execute_as_app("ROW(k, 3)").await;
    assert_eq!(table.wait_for_values("k", 3).await, ["1", "2", "3"]);
}

/// Drift is a difference between the database's catalog and the schema that `migrate` installed.
#[tokio::test(flavor = "multi_thread")]
async fn a_generated_trigger_function_is_no_drift_in_either_capture_mode() {
    let table = Adopted::new(OUTBOX).await;
    let store = PostgresStore::at(&table.app.url, TlsPolicy::Optional, 1).unwrap();
    assert!(!store.has_drifted().await.unwrap());

    // An unchanged `xmin` shows that `migrate` did not reinstall anything.
    let installed = "SELECT xmin::text FROM countersign.installation";
    let before = query_column(&table.app, installed).await;
    table.app.run(&["migrate"]);
    assert_eq!(query_column(&table.app, installed).await, before);

    table.run_audited_repair(&["capture-mode", "outbox", "inline"], "captureMode").await;
    let inline = "pg_trigger WHERE tgfoid = 'countersign.capture_insert'::regproc";
    assert_eq!(count(&mut table.app.connect().await, inline).await, 1);
    assert!(!store.has_drifted().await.unwrap());

    // The same check notices a real change.
    let grant = "GRANT DELETE ON countersign.outbox_event TO countersign_reader";
    table.execute_as_admin(grant).await;
    assert!(store.has_drifted().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_gets_a_topic_under_either_name() {
    let table = Adopted::new(OUTBOX).await;
    let app = &table.app;
    table.execute_as_admin("ALTER TABLE outbox RENAME TO events").await;

    // Plans name the table by its old, its new and its qualified name. All update one adoption.
    let route = ["--set", "route.topic.replacement=${routedByValue}"];
    for (name, options) in [("outbox", &[][..]), ("events", &[]), ("public.outbox", &route)] {
        let topic = format!("{}.{name}", app.topic);
        app.create_topic(&topic, 1).await;
        app.run(&[&["adopt", "plan", name, "--topic", &topic], options].concat());
        run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", name]));
        let routed = format!(
            "countersign.outbox_adoption WHERE name = 'public.outbox' AND mapping -> 'topics' ? '{topic}'"
        );
        assert_eq!(count(&mut app.connect().await, &routed).await, 1);
    }
    app.run(&["adopt", "status"]);
}
