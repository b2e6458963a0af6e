//! The reports of `serve` and `preflight` after the outbox's schema was dropped.

use crate::app::{TestApp, eventually};
use crate::runtime::dev::execute;

/// Simulates an ORM's schema tool.
const DROP_TABLES: &str = "DO $$ BEGIN EXECUTE (
    SELECT 'DROP TABLE ' || string_agg('countersign.' || tablename, ', ') || ' CASCADE'
      FROM pg_tables WHERE schemaname = 'countersign'); END $$";

/// Repeats a statement that may deadlock with the relay.
async fn apply(app: &TestApp, sql: &str) {
    eventually(sql, async || execute(app, sql).await.ok()).await;
}

/// Waits until the process is not ready, and has the finding with this text.
async fn reports(app: &TestApp, text: &str) {
    eventually(text, async || {
        let process = app.described().pop()?;
        let all = process.to_string();
        let found = all.contains("SCHEMA_MISSING") && all.contains(text);
        (found && process["runtimeState"] == "ACTIVE_NOT_READY").then_some(())
    })
    .await;
}

async fn becomes_ready(app: &TestApp) {
    eventually("readiness", async || {
        let ready = app.output(&["describe"]).status.success();
        ready.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_vanished_schema_until_the_same_outbox_is_back() {
    let app = TestApp::ready().await;
    let relay = app.serve_fast();
    becomes_ready(&app).await;

    apply(&app, "ALTER SCHEMA countersign RENAME TO moved").await;
    reports(&app, "has vanished").await;
    relay.logged("has vanished").await;
    apply(&app, "ALTER SCHEMA moved RENAME TO countersign").await;
    becomes_ready(&app).await;

    apply(&app, DROP_TABLES).await;
    reports(&app, "were dropped").await;
    for command in ["serve", "preflight"] {
        let output = app.output(&[command]);
        assert!(!output.status.success(), "{command}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("were dropped"), "{command}: {text}");
        assert!(text.contains("also deletes the inboxes"), "{text}");
    }

    apply(&app, "DROP SCHEMA countersign CASCADE").await;
    app.run(&["migrate"]);
    reports(&app, "was created again").await;
}
