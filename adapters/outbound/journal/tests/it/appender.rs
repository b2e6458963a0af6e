//! Helpers for the tests that crash a journal's writer. The appender is the `append_numbers`
//! example, run as a child process: it appends in rounds, prints each committed (acknowledged)
//! sequence number, and exits when a write or sync fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use outbound_journal::{OpenError, Schemas, export_valid};

use crate::numbered::{contents, open, registry, rejection};

/// The example's number of concurrent appends.
pub(crate) const CONCURRENT_APPENDS: u64 = 5;

/// An example program, which cargo builds beside the tests.
pub(crate) fn example_path(name: &str) -> PathBuf {
    let tests = std::env::current_exe().expect("this binary");
    let build = tests.ancestors().find(|folder| folder.ends_with("build"));
    build.expect("the profile's `build` folder").with_file_name("examples").join(name)
}

/// The result of an appender that exited on its own.
pub(crate) struct AppenderExit {
    /// The last acknowledged sequence number, or 0.
    pub(crate) acknowledged: u64,
    /// Appends whose write or sync failed, so that they may or may not be in the file.
    pub(crate) uncertain: usize,
    /// Appends that were not written, because that failure had stopped (latched) the journal.
    pub(crate) latched: usize,
    pub(crate) stderr_text: String,
}

/// Runs a command until its appender exits.
pub(crate) fn run_until_failure(command: &mut Command) -> AppenderExit {
    let Output { status, stdout, stderr } = command.output().expect("it starts");
    let stderr_text = String::from_utf8(stderr).expect("text");
    assert!(!status.success(), "the appender should have failed: {stderr_text}");

    let printed = String::from_utf8(stdout).expect("text");
    let count = |word| stderr_text.lines().filter(|line| line.starts_with(word)).count();
    AppenderExit {
        acknowledged: printed.lines().last().map_or(0, |line| line.parse().expect("a sequence")),
        uncertain: count("uncertain: "),
        latched: count("latched: "),
        stderr_text,
    }
}

/// Checks the file that a process left, and returns its record count. The file must open with every
/// acknowledged record and at most one round of unacknowledged ones. If its last record is
/// incomplete, the file is first replaced by an export of its valid records.
pub(crate) fn assert_acknowledged_records_survive(path: &Path, acknowledged: u64) -> u64 {
    if let Err(OpenError::History { .. }) = open(path) {
        let torn = rejection(open(path));
        assert!(torn.is_truncated_tail(), "{torn:?}");
        assert!(torn.sequence > acknowledged, "{torn:?}");
        let valid = path.with_extension("valid");
        let schemas = Schemas::Registry(registry());
        let exported = export_valid(path, &valid, schemas, |_, _| {}).expect("exported");
        assert_eq!(exported.head.end_offset(), torn.offset);
        fs::rename(&valid, path).expect("adopted");
    }

    let records = contents(path);
    let count = records.len() as u64;
    assert!(records.iter().map(|(sequence, _)| *sequence).eq(1..=count));
    assert!(
        (acknowledged..=acknowledged + CONCURRENT_APPENDS).contains(&count),
        "{count} records, {acknowledged} acknowledged"
    );

    count
}
