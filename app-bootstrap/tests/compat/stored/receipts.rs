//! A database from `migrate --only receipts`, with one receipt.

use super::scenario;
use crate::postgres::{ROLES, column, execute};
use crate::release::read;
use crate::scene::Scene;
use crate::service::words;
use std::path::Path;

/// A whole dump, because it has little in common with that of the full schema.
const DUMP: &str = "receipts.sql";
const INSTALL: &str = "migrate --only receipts";

#[tokio::test(flavor = "multi_thread")]
async fn receipts_survive_an_upgrade_and_a_full_migration() {
    scenario("receipts", record, resume).await;
}

async fn record(output: &Path) {
    let scene = Scene::new().await;
    words(&scene, INSTALL);
    assert!(is_new(&scene, "released").await);
    std::fs::write(output.join(DUMP), crate::record::dump(&scene)).unwrap();
}

async fn resume(fixture: &Path) {
    for commands in [[INSTALL, "migrate"], ["migrate", INSTALL]] {
        let scene = Scene::new().await;
        execute(&scene, ROLES).await;
        execute(&scene, &read(fixture.join(DUMP))).await;
        for (number, command) in commands.into_iter().enumerate() {
            words(&scene, command);
            assert!(!is_new(&scene, "released").await, "{command}");
            assert!(is_new(&scene, &format!("new-{number}")).await, "{command}");
        }
    }
}

async fn is_new(scene: &Scene, id: &str) -> bool {
    let receive = format!("SELECT countersign.receive('billing', '{id}', 'body')::text");
    column(scene, &receive).await == ["true"]
}
