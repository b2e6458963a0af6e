//! Upgrade tests, with one scenario per feature. A scenario's `record` runs on a release, and saves
//! unfinished work as a fixture. Its `resume` must open and continue that work on the current code.
//!
//! Invariant: a scenario's `record` runs only on the release's commit, and its `resume` sees only
//! the fixture.

mod adoption;
mod cdc;
mod consumers;
mod cursors;
mod decisions;
mod decoded_keys;
mod erasure;
mod external;
mod formats;
mod identities;
mod log;
mod missed_rows;
mod nats;
mod paused;
mod receipts;
mod reconciliation;
mod schedule_keys;
mod scheduling;
mod snapshot;
mod unions;
mod workers;

use crate::app::TestApp;
use crate::interface::Interface;
use crate::release::{newest, read, recording, releases};
use crate::service::parse;
use std::fs;
use std::path::Path;

/// Records the scenario if asked to, then resumes it for the releases that have the feature.
async fn scenario(name: &str, record: impl AsyncFn(&Path), resume: impl AsyncFn(&Path)) {
    if let Some(release) = recording() {
        let scratch = tempfile::tempdir().unwrap();
        record(scratch.path()).await;
        if scratch.path().join("dump.sql").exists() {
            snapshot::replace_dump_with_patch(scratch.path(), &release.folder);
        }
        release.add(name, scratch.path());
    }

    let fixtures = releases().into_iter().map(|release| release.fixtures().join(name));
    let fixtures: Vec<_> = fixtures.filter(|fixture| fixture.exists()).collect();
    assert!(!fixtures.is_empty(), "no release has recorded {name}");

    for fixture in newest(fixtures) {
        resume(&fixture).await;
    }
}

/// The JSON fields that commands print, whatever their exit codes.
fn reports(app: &TestApp, commands: &[&str]) -> Interface {
    let mut interface = Interface::default();
    for command in commands {
        let arguments: Vec<_> = command.split(' ').chain(["--json"]).collect();
        let output = String::from_utf8(app.output(&arguments).stdout).unwrap();
        // Some objects are keyed by topic.
        let output = output.replace(&app.topic, "TOPIC");
        interface.add_json(command, &parse(&output));
    }
    interface
}

fn save_fields(interface: &Interface, output: &Path) {
    fs::write(output.join("interface.txt"), interface.to_string()).unwrap();
}

#[track_caller]
fn assert_fields_remain(interface: &Interface, fixture: &Path) {
    let missing = interface.missing(&read(fixture.join("interface.txt")));
    assert!(missing.is_empty(), "{}: {missing:#?}", fixture.display());
}
