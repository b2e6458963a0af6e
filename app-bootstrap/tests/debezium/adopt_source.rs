//! After the relay has taken over (adopted) an outbox table from Debezium, two of the connector's
//! settings still apply. A new table that matches its table list is reported as unpublished, and
//! `adopt revert` recreates a failover slot as one.

use crate::EXIT_PROBLEM_FOUND;
use crate::adopt_fixture::{
    OUTBOX, adopt_command, count, empty_app, execute, output, router_config, run_expecting_exit,
};
use crate::app::{Serving, TestApp};
use serde_json::json;

const EXIT_SUCCESS: i32 = 0;

fn create_tenant_sql(schema: &str) -> String {
    format!("CREATE SCHEMA {schema}; {}", OUTBOX.replace("outbox", &format!("{schema}.outbox")))
}

fn plan(app: &TestApp, table: &str, options: &[&str]) -> String {
    let plan = ["adopt", "plan", table, "--topic", &app.topic, "--brokers", &app.brokers];
    run_expecting_exit(EXIT_SUCCESS, app.command(&plan).args(options))
}

/// Plans `shop_a.outbox` from the file of a stopped connector, and starts a relay. Returns the
/// relay and the plan's output. `slot_options` are further arguments for the slot's creation.
async fn plan_and_serve(app: &TestApp, slot_options: &str) -> (Serving, String) {
    let (database, name) = (&mut app.connect().await, &app.topic);
    execute(
        database,
        &format!("{}; CREATE PUBLICATION {name} FOR ALL TABLES", create_tenant_sql("shop_a")),
    )
    .await;

    execute(
        database,
        &format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{slot_options})"),
    )
    .await;

    // The explicit table list replaces the helper's single table.
    let no_table = "";
    let config = router_config(app, name, no_table, &[("table.include.list", r"shop_.*\.outbox")]);
    std::fs::write(app.path().join("c.json"), json!(config.0).to_string()).unwrap();
    let printed = plan(app, "shop_a.outbox", &["--connector", "c.json"]);
    app.run(&["migrate"]);
    (app.serve_fast(), printed)
}

/// The table list is `shop_.*\.outbox`, so a new table in `shop_b` is reported and one in `billing`
/// is not. The report ends when the table is adopted and its possibly missed rows are acknowledged,
/// or when the plan ignores the list.
#[tokio::test(flavor = "multi_thread")]
async fn reports_a_new_table_that_the_connector_would_have_read() {
    let app = &empty_app().await;
    let slot_options = "";
    let (_relay, warning) = plan_and_serve(app, slot_options).await;
    let apply =
        |table| run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", table]));
    let status = |code| run_expecting_exit(code, &mut app.command(&["adopt", "status"]));
    let database = &mut app.connect().await;
    apply("shop_a.outbox");
    execute(database, &create_tenant_sql("billing")).await;
    status(EXIT_SUCCESS);

    execute(database, &create_tenant_sql("shop_b")).await;
    // An unrelated change of the plan does not accept the table.
    plan(app, "shop_a.outbox", &[]);
    apply("shop_a.outbox");
    let printed = run_expecting_exit(EXIT_PROBLEM_FOUND, &mut app.command(&["status"]));
    assert!(printed.contains("shop_b.outbox"), "{printed}");
    assert!(warning.contains("? table.include.list"), "{warning}");

    plan(app, "shop_b.outbox", &[]);
    apply("shop_b.outbox");
    assert!(status(EXIT_PROBLEM_FOUND).contains("adopt acknowledge"));

    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["acknowledge", "shop_b.outbox"]));
    status(EXIT_SUCCESS);

    execute(database, &create_tenant_sql("shop_archive")).await;
    status(EXIT_PROBLEM_FOUND);
    plan(app, "shop_a.outbox", &["--connector", "c.json", "--ignore", "table.include.list"]);
    apply("shop_a.outbox");
    status(EXIT_SUCCESS);
}

/// PostgreSQL 16 has no failover slots. `cargo xtask matrix` runs this on the later versions too.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_slot_is_recreated_as_one() {
    let app = &empty_app().await;
    let database = &mut app.connect().await;
    let is_supported =
        count(database, "pg_settings WHERE name = 'sync_replication_slots'").await == 1;
    let _relay = plan_and_serve(app, if is_supported { ", failover => true" } else { "" }).await;

    // `adopt apply` and `adopt revert` run in steps, and the process kills itself after this one.
    let kill_after_step = |action, step| {
        output(
            adopt_command(app, &[action, "shop_a.outbox"]).env("COUNTERSIGN_TEST_KILL_AFTER", step),
        )
    };
    let drop_slot = "SELECT pg_drop_replication_slot(current_database())";

    // The takeover is interrupted, and the connector's slot is lost meanwhile.
    kill_after_step("apply", "stop-connector");
    execute(database, drop_slot).await;
    // The abort restores the slot from its copy.
    // SQL cannot set the failover option there, so it prints the command that can.
    let abort = run_expecting_exit(
        EXIT_SUCCESS,
        &mut app.command(&["cutover", "abort", "--reference", "CHG-1", "--reason", "test"]),
    );

    // After a complete takeover, the revert creates the slot with its failover option.
    run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(app, &["apply", "shop_a.outbox"]));
    kill_after_step("revert", "create-slot");
    let failover = "pg_replication_slots s WHERE slot_name = current_database() AND to_jsonb(s) -> 'failover' = 'true'";
    let has_failover = count(database, failover).await == 1;
    execute(database, drop_slot).await;
    assert_eq!(has_failover, is_supported);
    assert_eq!(abort.contains("ALTER_REPLICATION_SLOT"), is_supported, "{abort}");
}
