//! The variables that xtask passes to tests and benchmarks.

use std::fs::File;
use std::path::Path;

/// Names a `countersign` binary to run instead of the one that Cargo built.
pub const BINARY: &str = "COUNTERSIGN_BENCHMARK_BINARY";

/// The servers' addresses, as `cargo xtask services up` writes them to `target/services/env`.
/// A file that their process has left behind does not count.
pub fn of_running_services(workspace: &Path) -> Option<Vec<(String, String)>> {
    let folder = workspace.join("target/services");
    // The file is read first, because touching the lock would disturb a process that is starting.
    let exports = std::fs::read_to_string(folder.join("env")).ok()?;

    // The services' process holds the lock, so they are running only if it cannot be taken.
    File::open(folder.join("lock")).ok()?.try_lock_shared().err()?;

    let variables = exports.lines().filter_map(|line| {
        let (name, value) = line.strip_prefix("export ")?.split_once('=')?;
        Some((name.to_owned(), value.trim_matches('\'').to_owned()))
    });
    Some(variables.collect())
}
