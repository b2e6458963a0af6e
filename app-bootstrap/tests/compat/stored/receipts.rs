//! A receipt records that a webhook receiver has seen an event, and `migrate --only receipts`
//! installs only their tables. A release's receipt must still deduplicate after that command and a
//! full migration, in either order.

use super::scenario;
use crate::app::TestApp;
use crate::postgres::execute;
use crate::release::read;
use crate::service::run_command;
use std::path::Path;
use testkit::releases::ROLES;

/// A whole dump, because it has little in common with that of the full schema.
const DUMP: &str = "receipts.sql";
const INSTALL: &str = "migrate --only receipts";

#[tokio::test(flavor = "multi_thread")]
async fn receipts_survive_an_upgrade_and_a_full_migration() {
    scenario("receipts", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::new().await;
    run_command(&app, INSTALL);
    assert!(is_new(&app, "released").await);
    std::fs::write(output.join(DUMP), crate::record::dump(&app)).unwrap();
}

async fn resume_after_upgrade(fixture: &Path) {
    for commands in [[INSTALL, "migrate"], ["migrate", INSTALL]] {
        let app = TestApp::new().await;
        execute(&app, ROLES).await;
        execute(&app, &read(fixture.join(DUMP))).await;
        for (number, command) in commands.into_iter().enumerate() {
            run_command(&app, command);
            assert!(!is_new(&app, "released").await, "{command}");
            assert!(is_new(&app, &format!("new-{number}")).await, "{command}");
        }
    }
}

async fn is_new(app: &TestApp, id: &str) -> bool {
    let mut database = app.connect().await;
    let mut tx = sqlx::Connection::begin(&mut database).await.unwrap();
    let receive = sqlx::query_scalar("SELECT countersign.receive('billing', $1, 'body')").bind(id);
    let is_new = receive.fetch_one(&mut *tx).await.unwrap();
    tx.commit().await.unwrap();
    is_new
}
