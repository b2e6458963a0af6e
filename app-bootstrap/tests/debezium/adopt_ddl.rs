//! DDL on an adopted table is survived, or reported with a repair that works.

use crate::adopt_fixture::{
    Adopted, OUTBOX, audited, count, create_user, execute, exits, status_with,
};
use crate::app::eventually;
use outbound_persistence_postgres::PostgresStore;
use testkit::service::billing::texts;

const RUNBOOK: &str = include_str!("../../../runbooks/adoption.md");

impl Adopted {
    async fn alter(&self, sql: &str) {
        execute(&mut self.app.connect().await, sql).await;
    }

    /// Runs a command as an operator who owns the table, and checks that it wrote one audit row with this detail.
    async fn repair(&self, arguments: &[&str], detail: &str) {
        let grants = "GRANT countersign_operator TO {user}; ALTER TABLE outbox OWNER TO {user}";
        let operator = create_user(&self.app, "operator", grants).await;
        exits(
            0,
            audited(&self.app, arguments).env("DATABASE_URL", operator),
        );
        let audit = format!(
            "countersign.outbox_audit WHERE reference = 'CHG-1' AND details::jsonb ? '{detail}'"
        );
        assert_eq!(count(&mut self.app.connect().await, &audit).await, 1);
    }

    /// Applies the plan with the privileges that the guide lists.
    async fn apply_as_owner(&self, tables: &[&str]) -> String {
        let mut grants = vec!["GRANT countersign_operator TO {user}".to_owned()];
        grants.extend(
            tables
                .iter()
                .map(|table| format!("ALTER TABLE {table} OWNER TO {{user}}")),
        );
        let owner = create_user(&self.app, "owner", &grants.join(";")).await;
        exits(
            0,
            audited(&self.app, &["apply", "public.outbox"]).env("DATABASE_URL", owner),
        )
    }
}

/// The runbook's SQL block that contains this text.
fn repair(text: &str) -> &'static str {
    let mut blocks = RUNBOOK
        .split("```")
        .filter_map(|block| block.strip_prefix("sql\n"));
    blocks.find(|block| block.contains(text)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_repairs_a_replaced_table() {
    let mut table = Adopted::new(&format!(
        "{OUTBOX}; ALTER TABLE outbox ADD created_at timestamptz DEFAULT clock_timestamp()"
    ))
    .await;
    table.run("ROW(k, 1)").await;
    table.alter("ALTER TABLE outbox RENAME TO retired; CREATE TABLE outbox (LIKE retired INCLUDING ALL); \
         INSERT INTO outbox TABLE retired; GRANT ALL ON outbox TO PUBLIC").await;
    table.run("ROW(k, 2); ROW(k, 3)").await;
    let relay = "GRANT countersign_relay TO {user}; REVOKE ALL ON SCHEMA public FROM PUBLIC";
    let relay = create_user(&table.app, "relay", relay).await;
    for command in [&["adopt", "status"][..], &["preflight"], &["status"]] {
        let printed = exits(7, table.app.command(command).env("DATABASE_URL", &relay));
        assert!(printed.contains("the trigger is missing"), "{printed}");
    }
    table.alter("GRANT USAGE ON SCHEMA public TO PUBLIC").await;

    let printed = table.apply_as_owner(&["outbox", "retired"]).await;
    assert!(printed.contains("Up to 2 rows"), "{printed}");
    for command in [&["adopt", "status"][..], &["status"]] {
        let printed = exits(7, table.app.command(command).env("DATABASE_URL", &relay));
        assert!(printed.contains("adopt acknowledge"), "{printed}");
    }
    let reinsert = repair("WITH missed").replace(":'since'", "'-infinity'");
    table.alter(&reinsert).await;
    // Repeating it publishes nothing.
    table.alter(&reinsert).await;
    table
        .alter("INSERT INTO retired SELECT * FROM outbox WHERE payload = '2'")
        .await;
    table.run("ROW(k, 4)").await;
    assert_eq!(table.values("k", 4).await, ["1", "2", "3", "4"]);
    table
        .repair(&["acknowledge", "outbox"], "missedRowsAcknowledged")
        .await;
    table.app.run(&["adopt", "status"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_missed_rows_after_a_trigger_is_enabled_by_hand() {
    let table = Adopted::new(OUTBOX).await;
    let mut owner = table.app.connect().await;
    table
        .alter("ALTER TABLE outbox DISABLE TRIGGER countersign_adopt")
        .await;
    eventually("the relay has noticed", async || {
        let noted = "countersign.outbox_adoption WHERE missed_rows";
        (count(&mut owner, noted).await == 1).then_some(())
    })
    .await;
    let acknowledge =
        "SELECT countersign.acknowledge_missed_rows('public.outbox', reason => 'inserted again')";
    let early = sqlx::raw_sql(acknowledge).execute(&mut owner).await;
    assert!(early.unwrap_err().to_string().contains("needs repair"));

    table
        .alter("ALTER TABLE outbox ENABLE TRIGGER countersign_adopt")
        .await;
    let printed = exits(7, &mut table.app.command(&["status"]));
    assert!(printed.contains("may have unpublished rows"), "{printed}");
    execute(&mut owner, acknowledge).await;
    table.app.run(&["adopt", "status"]);
    let audit = "countersign.outbox_audit WHERE details::text LIKE '%missedRowsAcknowledged%'";
    assert_eq!(count(&mut owner, audit).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_missed_rows_whose_ids_were_used_before() {
    let create = "CREATE TABLE outbox (id serial, aggregatetype text DEFAULT current_database(), aggregateid text DEFAULT 'k', payload text)";
    let table = Adopted::new(create).await;
    let insert = "INSERT INTO outbox (payload) VALUES ('a'), ('b')";
    table.alter(insert).await;
    table.values("k", 2).await;
    table
        .alter(&format!("DROP TABLE outbox; {create}; {insert}"))
        .await;
    assert!(
        table
            .apply_as_owner(&["outbox"])
            .await
            .contains("Up to 2 rows")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_table_that_becomes_a_partition() {
    let mut table = Adopted::new(OUTBOX).await;
    table.alter("ALTER TABLE outbox RENAME TO first; CREATE TABLE outbox (LIKE first) PARTITION BY LIST (aggregateid); \
         ALTER TABLE outbox ATTACH PARTITION first FOR VALUES IN ('k'); CREATE TABLE rest PARTITION OF outbox DEFAULT; \
         GRANT ALL ON outbox TO PUBLIC").await;
    exits(7, &mut table.app.command(&["adopt", "status"]));
    table.apply_as_owner(&["outbox", "first", "rest"]).await;
    table.run("ROW(k, 1); ROW(other, 2)").await;
    assert_eq!(table.values("other", 2).await, ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_keeps_its_adoption() {
    let mut table = Adopted::new(OUTBOX).await;
    table
        .alter("ALTER TABLE outbox RENAME TO events; ALTER TABLE events RENAME aggregateid TO key")
        .await;
    table.app.run(&[
        "adopt",
        "plan",
        "public.outbox",
        "--rename-column",
        "aggregateid=key",
    ]);
    table
        .alter("CREATE VIEW outbox AS TABLE events; GRANT ALL ON outbox TO PUBLIC")
        .await;
    table.apply_as_owner(&["events"]).await;
    table.run("ROW(k, 1)").await;
    assert_eq!(table.values("k", 1).await, ["1"]);
    table.app.run(&["adopt", "status"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_the_order_across_a_renamed_key_column() {
    let mut table = Adopted::new(OUTBOX).await;
    let large = "00000000-0000-0000-0000-000000000001";
    table.run(&format!("INSERT INTO outbox VALUES ('{large}', current_database(), 'k', 'T', to_jsonb(repeat('x', 2000000))); ROW(k, 1)")).await;
    status_with(&table.app, [0, 1, 1]).await;
    let rename = |table: &Adopted, change| {
        table
            .app
            .run(&["adopt", "plan", "outbox", "--rename-column", change])
    };
    rename(&table, "aggregateid=type");
    assert!(
        exits(1, &mut audited(&table.app, &["apply", "outbox"]))
            .contains("the record key cannot change")
    );
    table
        .alter("ALTER TABLE outbox RENAME aggregateid TO aggregate_id")
        .await;
    table.run("ROW(k, 2); ROW(other, 1)").await;
    status_with(&table.app, [0, 3, 1]).await;
    rename(&table, "type=typo");
    assert!(
        exits(1, &mut audited(&table.app, &["apply", "outbox"]))
            .contains("typo, which does not exist")
    );
    rename(&table, "typo=aggregate_id");
    table.apply_as_owner(&["outbox"]).await;
    table.run("ROW(k, 3)").await;
    status_with(&table.app, [0, 1, 3]).await;
    exits(0, &mut audited(&table.app, &["discard", "outbox", large]));
    assert_eq!(table.values("k", 4).await, ["1", "2", "3"]);
    exits(0, &mut audited(&table.app, &["revert", "outbox"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_the_rows_of_a_rename_that_was_rolled_back() {
    let mut table = Adopted::new(OUTBOX).await;
    table
        .alter("ALTER TABLE outbox RENAME aggregateid TO aggregate_id")
        .await;
    table.run("ROW(k, 1); ROW(k, 2)").await;
    status_with(&table.app, [0, 2, 0]).await;
    table
        .alter("ALTER TABLE outbox RENAME aggregate_id TO aggregateid")
        .await;
    let undo = |from| {
        [
            "undo-rename",
            "outbox",
            "--from",
            from,
            "--to",
            "aggregateid",
        ]
    };
    exits(10, &mut audited(&table.app, &undo("typo")));
    table.repair(&undo("aggregate_id"), "renamedColumn").await;
    table.run("ROW(k, 3)").await;
    assert_eq!(table.values("k", 3).await, ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_generated_trigger_function_is_no_drift_in_either_capture_mode() {
    let table = Adopted::new(OUTBOX).await;
    let store = PostgresStore::at(&table.app.url, false, 1).unwrap();
    assert!(!store.has_drifted().await.unwrap());
    let installed = "SELECT xmin::text FROM countersign.installation";
    let before = texts(&table.app, installed).await;
    table.app.run(&["migrate"]);
    assert_eq!(texts(&table.app, installed).await, before);
    table
        .repair(&["capture-mode", "outbox", "inline"], "captureMode")
        .await;
    let inline = "pg_trigger WHERE tgfoid = 'countersign.capture_insert'::regproc";
    assert_eq!(count(&mut table.app.connect().await, inline).await, 1);
    assert!(!store.has_drifted().await.unwrap());

    // The same check notices a real change.
    let grant = "GRANT DELETE ON countersign.outbox_event TO countersign_reader";
    table.alter(grant).await;
    assert!(store.has_drifted().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_table_gets_a_topic_under_either_name() {
    let table = Adopted::new(OUTBOX).await;
    let app = &table.app;
    table.alter("ALTER TABLE outbox RENAME TO events").await;
    let route = ["--set", "route.topic.replacement=${routedByValue}"];
    for (name, options) in [
        ("outbox", &[][..]),
        ("events", &[]),
        ("public.outbox", &route),
    ] {
        let topic = format!("{}.{name}", app.topic);
        app.create_topic(&topic, 1).await;
        app.run(&[&["adopt", "plan", name, "--topic", &topic], options].concat());
        exits(0, &mut audited(app, &["apply", name]));
        let routed = format!(
            "countersign.outbox_adoption WHERE name = 'public.outbox' AND mapping -> 'topics' ? '{topic}'"
        );
        assert_eq!(count(&mut app.connect().await, &routed).await, 1);
    }
    app.run(&["adopt", "status"]);
}
