//! If the outbox's schema is renamed, dropped or recreated, a running relay reports
//! `SCHEMA_MISSING` with the cause. It becomes ready again only if the same outbox returns.

use crate::app::{TestApp, eventually};
use crate::runtime::dev::execute;

/// Simulates an ORM's schema tool.
const DROP_TABLES: &str = "DO $$ BEGIN EXECUTE (
    SELECT 'DROP TABLE ' || string_agg('countersign.' || tablename, ', ') || ' CASCADE'
      FROM pg_tables WHERE schemaname = 'countersign'); END $$";

/// Repeats a statement that may deadlock with the relay.
async fn execute_with_retry(app: &TestApp, sql: &str) {
    eventually(sql, async || execute(app, sql).await.ok()).await;
}

/// Waits until the process is not ready, and has the finding with this text.
async fn await_schema_missing(app: &TestApp, text: &str) {
    eventually(text, async || {
        let process = app.described().pop()?;
        let all = process.to_string();
        let found = all.contains("SCHEMA_MISSING") && all.contains(text);
        (found && process["runtimeState"] == "ACTIVE_NOT_READY").then_some(())
    })
    .await;
}

async fn await_ready(app: &TestApp) {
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
    await_ready(&app).await;

    execute_with_retry(&app, "ALTER SCHEMA countersign RENAME TO moved").await;
    await_schema_missing(&app, "has vanished").await;
    relay.logged("has vanished").await;
    execute_with_retry(&app, "ALTER SCHEMA moved RENAME TO countersign").await;
    await_ready(&app).await;

    execute_with_retry(&app, DROP_TABLES).await;
    await_schema_missing(&app, "were dropped").await;
    for command in ["serve", "preflight"] {
        let output = app.output(&[command]);
        assert!(!output.status.success(), "{command}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("were dropped"), "{command}: {text}");
        assert!(text.contains("also deletes the inboxes"), "{text}");
    }

    execute_with_retry(&app, "DROP SCHEMA countersign CASCADE").await;
    app.run(&["migrate"]);
    await_schema_missing(&app, "was created again").await;
}
