//! Runs the `append_numbers` example as a child process and checks the file that it leaves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use outbound_journal::{OpenError, Schemas, export_valid};

use crate::numbered::{contents, open, registry, rejection};

/// The example's number of concurrent appends.
pub(crate) const AT_ONCE: u64 = 5;

/// An example program, which cargo builds beside the tests.
pub(crate) fn example(name: &str) -> PathBuf {
    let tests = std::env::current_exe().expect("this binary");
    let profile = tests.ancestors().nth(2).expect("the profile's folder");
    profile.join("examples").join(name)
}

/// The result of an appender that exited on its own.
pub(crate) struct Ended {
    /// The last acknowledged sequence number, or 0.
    pub(crate) acknowledged: u64,
    pub(crate) uncertain: usize,
    pub(crate) latched: usize,
    pub(crate) stderr_text: String,
}

/// Runs a command until its appender exits.
pub(crate) fn run(command: &mut Command) -> Ended {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().expect("it starts");
    let stderr_text = String::from_utf8(stderr).expect("text");
    assert!(
        !status.success(),
        "it ends when its journal fails: {stderr_text}"
    );
    let printed = String::from_utf8(stdout).expect("text");
    let count = |word| {
        stderr_text
            .lines()
            .filter(|line| line.starts_with(word))
            .count()
    };
    Ended {
        acknowledged: printed
            .lines()
            .last()
            .map_or(0, |line| line.parse().expect("a sequence")),
        uncertain: count("uncertain: "),
        latched: count("latched: "),
        stderr_text,
    }
}

/// Checks the file that a process left, and returns its record count. The file must open with every acknowledged record
/// and at most one round of unacknowledged ones. If its tail is torn, it is replaced by its export, which must satisfy
/// the same condition.
pub(crate) fn accounted_for(path: &Path, acknowledged: u64) -> u64 {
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
        (acknowledged..=acknowledged + AT_ONCE).contains(&count),
        "{count} records, {acknowledged} acknowledged"
    );
    count
}
