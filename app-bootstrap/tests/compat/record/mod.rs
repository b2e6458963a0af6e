//! Every command, flag, JSON field, route and SQL object of a release must still exist. The test
//! runs a fixed scenario on the current build, and compares the interface that it captures with
//! each release's. With `COUNTERSIGN_RECORD_RELEASE`, it also saves that interface and the data as
//! a new release's fixtures.
//!
//! Invariant: the same code records a release and inspects later builds, so every test run
//! exercises it.

mod declared;
mod postgres;
mod sqlite;

use crate::interface::Interface;
use crate::release::{read, recording, releases};
use outbound_persistence_postgres::{SCHEMA_VERSION, migration_script};
pub(crate) use postgres::dump;

#[tokio::test(flavor = "multi_thread")]
async fn released_interface_still_exists() {
    let scratch = tempfile::tempdir().unwrap();
    let recording = recording();
    let mut interface = Interface::default();
    declared::record(&mut interface);
    sqlite::record(&scratch.path().join("sqlite"), &mut interface).await;

    let app = postgres::record(&scratch.path().join("postgres"), &mut interface).await;
    if let Some(release) = recording {
        std::fs::write(scratch.path().join("postgres/dump.sql"), postgres::dump(&app)).unwrap();
        std::fs::write(scratch.path().join("interface.txt"), interface.to_string()).unwrap();
        crate::release::copy_directory(scratch.path(), &release.fixtures);
        // Applications' migrations will keep asking the client packages for this version.
        let script =
            format!("adapters/outbound/persistence-postgres/packaged/{SCHEMA_VERSION:04}.sql");
        std::fs::write(crate::release::root().join(script), migration_script()).unwrap();
    }

    for release in releases() {
        let missing = interface.missing(&read(release.fixtures.join("interface.txt")));
        assert!(
            missing.is_empty(),
            "removed or changed since {}:\n{}",
            release.commit,
            missing.join("\n")
        );
    }
}
