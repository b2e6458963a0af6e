//! `countersign demo` delivers and applies every event, even after a kill. It runs a writer, a
//! relay and a consumer in one process, by default on SQLite with a journal file as the broker.

use crate::app::{LIMIT, TestApp};
use serde_json::Value;
use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// The counts in the demo's summary.
#[derive(Debug, PartialEq, Eq, serde::Deserialize)]
struct Counts {
    committed: u32,
    /// Events that were recorded as delivered.
    recorded: u32,
    /// Events that were sent more than once.
    retried: u32,
    /// Events that failed with the state `EXHAUSTED`.
    exhausted: u32,
    /// Events that failed with the state `HOLD`.
    held: u32,
    applied: u32,
    /// Rejected input lines.
    refused: u32,
}

/// The counts of the built-in input, for which the demo sends one event twice.
const DEFAULT_COUNTS: Counts = Counts {
    committed: 12,
    recorded: 12,
    retried: 1,
    exhausted: 0,
    held: 0,
    applied: 12,
    refused: 0,
};

fn demo(folder: &Path, input: Option<&Path>) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
    command.args(["demo", "--json", "--data-dir"]).arg(folder).env_remove("COUNTERSIGN_PROFILE");
    if let Some(input) = input {
        command.arg("--input").arg(input);
    }
    command
}

fn run_for_summary(command: &mut Command) -> Value {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn counts(summary: &Value) -> Counts {
    serde_json::from_value(summary.clone()).unwrap()
}

#[test]
fn delivers_twelve_events_and_stores_no_rejected_input() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(counts(&run_for_summary(&mut demo(folder.path(), None))), DEFAULT_COUNTS);
    let refusals = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../examples/portfolio/data/portfolio-with-refusals.ndjson");
    let summary = run_for_summary(&mut demo(folder.path(), Some(&refusals)));
    // The file adds three events to the first run's twelve, and 15 of its lines are rejected.
    assert_eq!(
        counts(&summary),
        Counts {
            committed: 15,
            recorded: 15,
            retried: 2,
            exhausted: 0,
            held: 0,
            applied: 15,
            refused: 15
        }
    );

    // The second line's title exceeds the limit of 80 characters.
    let refusal = summary["refusals"][0].as_str().unwrap();
    assert!(refusal.starts_with("line 2: /title: ") && refusal.contains("80"), "{refusal}");
}

#[test]
fn fails_if_every_line_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("input.ndjson");
    let line = |minutes| {
        format!(
            r#"{{"kind":"reserve-work-log","workLogId":"w","title":"T","minutes":{minutes},"occurredAt":"2026-07-28T05:10:30Z","correlationId":"c"}}"#
        )
    };
    std::fs::write(&input, [line("90.0"), String::new(), line("9e1")].join("\n")).unwrap();

    let output = demo(folder.path(), Some(&input)).output().unwrap();

    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("every line of --input was rejected"));
    let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
    let cause = "/minutes: must be an integer; write it without a decimal point or an exponent";
    let expected = [1, 3].map(|number| format!("line {number}: {cause}"));
    assert_eq!(summary["refusals"], Value::from_iter(expected));
}

#[test]
fn resumes_in_the_same_folder_after_a_kill() {
    const LINES: usize = 100;
    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("input.ndjson");

    let mut lines = String::new();
    for number in 0..LINES {
        let id = number % 40;
        let line = format!(
            r#"{{"kind":"reserve-work-log","workLogId":"w-{id}","title":"Part {number}","minutes":5,"#
        );
        writeln!(lines, r#"{line}"occurredAt":"2026-07-28T05:10:30Z","correlationId":"c-1"}}"#)
            .unwrap();
    }

    std::fs::write(&input, lines).unwrap();
    // Kill it twice: while the writer commits and SQLite's log grows, and once the relay has begun
    // the journal.
    for (file, bytes) in [("countersign.db-wal", 500_000), ("events.journal", 1)] {
        let mut killed = demo(folder.path(), Some(&input)).stdout(Stdio::null()).spawn().unwrap();
        let since = Instant::now();
        while std::fs::metadata(folder.path().join(file)).map_or(0, |file| file.len()) < bytes {
            assert!(
                since.elapsed() < LIMIT && killed.try_wait().unwrap().is_none(),
                "{file} does not grow"
            );
            std::thread::yield_now();
        }

        killed.kill().unwrap();
        killed.wait().unwrap();
    }

    let summary = run_for_summary(&mut demo(folder.path(), Some(&input)));
    for name in ["committed", "recorded", "applied"] {
        assert_eq!(summary[name], LINES, "{name}: {summary}");
    }
}

/// A kill can cut a write at a page boundary, in the middle of a record.
#[test]
fn recovers_from_a_torn_last_record() {
    let folder = tempfile::tempdir().unwrap();
    run_for_summary(&mut demo(folder.path(), None));
    let journal = folder.path().join("events.journal");

    for copy in ["events.journal.torn-1", "events.journal.torn-2"] {
        let mut bytes = std::fs::read(&journal).unwrap();
        // Append an incomplete record. The demo must recover, and keep a copy of the damaged file.
        bytes.extend_from_within(..100);
        std::fs::write(&journal, &bytes).unwrap();
        let after = counts(&run_for_summary(&mut demo(folder.path(), None)));
        assert_eq!(after, DEFAULT_COUNTS);
        assert_eq!(std::fs::read(folder.path().join(copy)).unwrap(), bytes);
    }
}

/// The last record is complete but has a wrong length, so it resembles a torn write. The demo must
/// report it as corrupt instead of discarding a committed record.
#[test]
fn leaves_a_journal_with_a_corrupt_last_record_untouched() {
    let folder = tempfile::tempdir().unwrap();
    run_for_summary(&mut demo(folder.path(), None));
    let journal = folder.path().join("events.journal");
    let mut bytes = std::fs::read(&journal).unwrap();

    // A record has a 3-byte header: a tag byte, and the length of the rest in two bytes.
    // Follow them to the last record.
    let length = |bytes: &[u8], at: usize| u16::from_le_bytes([bytes[at + 1], bytes[at + 2]]);
    let next = |at: &usize| {
        Some(at + 3 + usize::from(length(&bytes, *at))).filter(|next| *next < bytes.len())
    };
    let last = std::iter::successors(Some(0), next).last().unwrap();

    // The record now seems to reach past the end of the file.
    let longer = length(&bytes, last) + 1;
    bytes[last + 1..last + 3].copy_from_slice(&longer.to_le_bytes());
    std::fs::write(&journal, &bytes).unwrap();

    let output = demo(folder.path(), None).output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    let expected = format!("at byte {last} is invalid: record field length");
    assert!(!output.status.success() && message.contains(&expected), "{message}");
    assert_eq!(std::fs::read(&journal).unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_on_postgresql_and_kafka() {
    let app = TestApp::new().await;
    app.edit("[destinations.shop-events]", "[destinations.portfolio-events]");
    let output = app.output(&["demo", "--json", "--profile", "countersign.toml"]);
    assert!(output.status.success(), "{output:?}");
    let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(counts(&summary), DEFAULT_COUNTS);
}

#[test]
fn the_failure_demo_prints_the_blocked_events_and_then_the_recovery() {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_countersign"));
    let output =
        demo.args(["demo", "--failure"]).env_remove("COUNTERSIGN_PROFILE").output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let printed = String::from_utf8(output.stdout).unwrap();
    let mut rest = printed.as_str();
    for expected in [
        " 1 failed",
        " 2 parked",
        " 9 delivered",
        "portfolio-0001 by demo-operator",
        "12 applied by the consumer",
    ] {
        (_, rest) = rest.split_once(expected).unwrap_or_else(|| panic!("{expected}: {printed}"));
    }
}
