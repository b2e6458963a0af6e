//! An exclusive lock on one table, as `VACUUM FULL` takes, stops only the work that needs that table,
//! and is reported as a lock.
//!
//! `inbox_receipt` is the client libraries' deduplication table, which `status` does not need. It
//! does need `outbox_parked`, which has the blocked events.

use super::await_status_problems;
use crate::app::TestApp;
use sqlx::Executor as _;

#[tokio::test(flavor = "multi_thread")]
async fn status_and_preflight_pass_beside_a_lock_on_the_receipts() {
    let app = TestApp::ready().await;
    let mut vacuum = app.connect().await;
    vacuum.execute("BEGIN; LOCK TABLE countersign.inbox_receipt").await.unwrap();

    app.run(&["preflight"]);
    let _serving = app.serve();
    app.append(0..2).await;
    app.records(2).await;
    await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_the_lock_that_it_has_waited_for() {
    let app = TestApp::ready().await;
    let mut vacuum = app.connect().await;
    vacuum.execute("BEGIN; LOCK TABLE countersign.outbox_parked").await.unwrap();

    let message = String::from_utf8(app.output(&["status"]).stderr).unwrap();
    assert!(message.contains("waiting for a lock") && message.contains("pg_locks"), "{message}");
    assert!(!message.contains("unavailable"), "{message}");
}
