//! What `serve` and `preflight` report after the outbox's schema was dropped.

use crate::runtime::dev::execute;
use crate::scene::{Scene, eventually};

/// What an ORM's schema tool does.
const DROP_TABLES: &str = "DO $$ BEGIN EXECUTE (
    SELECT 'DROP TABLE ' || string_agg('countersign.' || tablename, ', ') || ' CASCADE'
      FROM pg_tables WHERE schemaname = 'countersign'); END $$";

/// Repeats a statement that may deadlock with the relay.
async fn apply(scene: &Scene, sql: &str) {
    eventually(sql, async || execute(scene, sql).await.ok()).await;
}

/// Waits until the process is not ready, and has the finding with this text.
async fn reports(scene: &Scene, text: &str) {
    eventually(text, async || {
        let process = scene.described().pop()?;
        let all = process.to_string();
        let found = all.contains("SCHEMA_MISSING") && all.contains(text);
        (found && process["runtimeState"] == "ACTIVE_NOT_READY").then_some(())
    })
    .await;
}

async fn becomes_ready(scene: &Scene) {
    eventually("readiness", async || {
        let ready = scene.output(&["describe"]).status.success();
        ready.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_vanished_schema_until_the_same_outbox_is_back() {
    let scene = Scene::ready().await;
    let relay = scene.serve_fast();
    becomes_ready(&scene).await;

    apply(&scene, "ALTER SCHEMA countersign RENAME TO moved").await;
    reports(&scene, "has vanished").await;
    relay.logged("has vanished").await;
    apply(&scene, "ALTER SCHEMA moved RENAME TO countersign").await;
    becomes_ready(&scene).await;

    apply(&scene, DROP_TABLES).await;
    reports(&scene, "were dropped").await;
    for command in ["serve", "preflight"] {
        let output = scene.output(&[command]);
        assert!(!output.status.success(), "{command}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("were dropped"), "{command}: {text}");
        assert!(text.contains("also deletes the inboxes"), "{text}");
    }

    apply(&scene, "DROP SCHEMA countersign CASCADE").await;
    scene.run(&["migrate"]);
    reports(&scene, "was created again").await;
}
