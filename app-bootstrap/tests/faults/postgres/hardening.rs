//! An administrator's hardening script or a changed server default must never leave the outbox
//! broken and reported as healthy. The tests enable row-level security, which hides rows from the
//! relay, drop a constraint, and change settings. `append_numbered(url, first, last)` appends those
//! numbered events of one aggregate.

use super::{
    app_on, append_numbered, assert_fails, assert_numbered_in_order, create_user, execute, value,
};
use crate::app::{TestApp, eventually};
use crate::server::Server;
use serde_json::Value;

const DISABLE_ROW_SECURITY: &str =
    "ALTER TABLE countersign.outbox_event DISABLE ROW LEVEL SECURITY";

/// Applies an action of `ALTER TABLE` to every table of the schema.
async fn alter_tables(url: &str, action: &str) {
    let each = format!(
        "DO $$ DECLARE name text; BEGIN
             FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'countersign' LOOP
                 EXECUTE format('ALTER TABLE countersign.%I {action}', name);
             END LOOP;
         END $$"
    );
    execute(url, &each).await;
}

fn status(app: &TestApp) -> Value {
    let output = app.output(&["status", "--json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

async fn await_health(app: &TestApp) {
    eventually("a healthy status", async || (status(app)["healthy"] == true).then_some(())).await;
}

/// Checks each command that must name the hidden events. `owner` is the database URL of the
/// schema's owner. `preflight` marks a failed check with `!`.
fn assert_hidden_events_are_reported(app: &TestApp, owner: &str) {
    let report = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert!(report.contains("! schema: table countersign.outbox_event has row-level"), "{report}");
    assert!(
        report.contains(DISABLE_ROW_SECURITY) && !report.contains("countersign migrate"),
        "{report}"
    );
    assert_fails(app, &["prepare", "--database", owner], DISABLE_ROW_SECURITY);
    assert_fails(app, &["outbox", "status"], "DISABLE ROW LEVEL SECURITY");
    assert_fails(app, &["status"], "SCHEMA_CHANGED");

    let status = status(app);
    assert_eq!(status["problems"][0]["code"], "SCHEMA_CHANGED", "{status}");
    assert_eq!(status["destinations"].as_array().unwrap().len(), 0, "{status}");

    let migrated = app.output(&["migrate", "--database", owner]);
    let warning = String::from_utf8(migrated.stderr).unwrap();
    assert!(migrated.status.success() && warning.contains("row-level security"), "{warning}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_row_security_until_the_relay_sees_every_row() {
    let mut server = Server::start("postgres", &[]);
    let mut app = app_on(&mut server).await;

    // The owner, the relay and the application each get a user, because row-level security does
    // not apply to a superuser or the owner. The database has the name of the app's topic.
    let admin = app.url.clone();
    let owner = create_user(&admin, "shop", "CREATEROLE").await;
    execute(&admin, &format!("ALTER DATABASE {} OWNER TO shop", app.topic)).await;

    app.url = create_user(&admin, "relay", "").await;
    app.run(&["prepare", "--database", &owner]);
    execute(&owner, "GRANT countersign_operator TO relay").await;
    let application = create_user(&admin, "application", "IN ROLE countersign_business").await;

    // A running relay notices it.
    let relay = app.serve_fast();
    await_health(&app).await;
    execute(&owner, "ALTER TABLE countersign.outbox_event ENABLE ROW LEVEL SECURITY").await;
    append_numbered(&application, 1, 3).await;
    assert_hidden_events_are_reported(&app, &owner);
    relay.logged("SCHEMA_CHANGED").await;
    assert_eq!(relay.stop().await, Some(0));

    // A relay starts although the schema's version is hidden too.
    alter_tables(&owner, "ENABLE ROW LEVEL SECURITY").await;
    assert_hidden_events_are_reported(&app, &owner);
    let relay = app.serve_fast();
    relay.logged("SCHEMA_CHANGED").await;

    // Once the relay's user bypasses it, the three events are delivered.
    execute(&admin, "ALTER ROLE relay BYPASSRLS").await;
    assert_numbered_in_order(&app, 3).await;
    await_health(&app).await;
    app.run(&["preflight"]);
    assert!(!relay.log().contains("countersign migrate"), "{}", relay.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_constraint_fails_the_checks_but_not_delivery() {
    let app = TestApp::ready().await;
    let restore = "ALTER TABLE countersign.outbox_event ADD CONSTRAINT outbox_event_identity UNIQUE (event_id)";
    execute(&app.url, "ALTER TABLE countersign.outbox_event DROP CONSTRAINT outbox_event_identity")
        .await;

    let _relay = app.serve_fast();
    append_numbered(&app.url, 1, 2).await;
    assert_numbered_in_order(&app, 2).await;
    for command in ["preflight", "prepare", "status"] {
        assert_fails(&app, &[command], restore);
    }

    execute(&app.url, restore).await;
    await_health(&app).await;
    app.run(&["prepare"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn installs_and_delivers_under_legacy_settings() {
    let app = TestApp::new().await;
    let settings = [
        "standard_conforming_strings = off",
        "backslash_quote = off",
        "quote_all_identifiers = on",
        "array_nulls = off",
        "transform_null_equals = on",
        "bytea_output = escape",
        "IntervalStyle = sql_standard",
        "plpgsql.extra_errors = 'all'",
    ];
    for setting in settings {
        execute(&app.url, &format!("ALTER DATABASE {} SET {setting}", app.topic)).await;
    }

    // The script restores its caller's setting. Otherwise, this check divides by zero.
    let script = app.run(&["migrate", "--sql"]);
    let is_off = "SELECT 1 / (current_setting('standard_conforming_strings') = 'off')::integer";
    execute(&app.url, &format!("BEGIN; {script}; {is_off}; ROLLBACK")).await;

    app.run(&["prepare"]);
    let relay = app.serve_fast();
    append_numbered(&app.url, 1, 3).await;
    assert_numbered_in_order(&app, 3).await;
    await_health(&app).await;
    assert_eq!(relay.warnings(), "");

    // The functions and their digest are those of any other database.
    let digest = "SELECT catalog_digest FROM countersign.installation";
    let usual = TestApp::migrated().await;
    assert_eq!(value(&app.url, digest).await, value(&usual.url, digest).await);
}
