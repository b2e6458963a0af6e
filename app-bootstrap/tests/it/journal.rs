//! `countersign journal` reads a hash-chained journal file, and never repairs it in place.
//! `--registry` selects the record schemas: `broker` for published events, `facts` for domain
//! facts, or `none`. A journal's head identifies its last record.

use domain_core::hashing::Sha256Digest;
use domain_core::instant::OccurredAt;
use outbound_journal::broker::{self, EnvelopePublished};
use outbound_journal::facts::Occurrence;
use outbound_journal::{AppendOutcome, Journal, Limits};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const EXIT_FAILURE: i32 = 1;
const EXIT_USAGE: i32 = 2;
const EXIT_INVALID: i32 = 3;
const EXIT_LOCKED: i32 = 4;
const EXIT_HEAD_MISSING: i32 = 5;
/// An export succeeded, but left out a damaged tail.
const EXIT_TAIL_OMITTED: i32 = 6;

struct CommandOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

impl CommandOutput {
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|_| panic!("no JSON: {}", self.out))
    }
}

fn journal(command: &str, file: &Path, options: &[&str]) -> CommandOutput {
    let output = Command::new(env!("CARGO_BIN_EXE_countersign"))
        .args(["journal", command])
        .arg(file)
        .args(options)
        .output()
        .expect("the binary starts");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("UTF-8");
    CommandOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// Appends `count` envelopes to a broker journal, and returns each record's end offset.
fn append(path: &Path, count: i64) -> Vec<u64> {
    let journal = Journal::open(path, broker::registry(), Limits::default()).expect("it opens");
    (0..count)
        .map(|number| {
            let occurred_at = OccurredAt::new(number, 0).expect("in range");
            let published = EnvelopePublished {
                occurrence: Occurrence::at(occurred_at),
                partition_key: Sha256Digest::of(b"key"),
                traceparent: None,
                envelope: format!("{{\"number\":{number}}}").into_bytes(),
            };
            assert!(matches!(
                journal.append_event(&published).wait(),
                AppendOutcome::Committed { .. }
            ));

            journal.head().end_offset()
        })
        .collect()
}

/// Returns the new journal's path, and each record's end offset.
fn create_journal(folder: &Path, count: i64) -> (PathBuf, Vec<u64>) {
    let path = folder.join("events.journal");
    let ends = append(&path, count);
    (path, ends)
}

#[test]
fn exit_codes_distinguish_valid_locked_missing_and_mismatched_journals() {
    let folder = tempfile::tempdir().expect("folder");
    let (path, ends) = create_journal(folder.path(), 3);
    let valid = journal("verify", &path, &["--json"]);
    assert_eq!(valid.code, Some(0), "{}", valid.err);
    assert_eq!(valid.err, "", "no progress output without a terminal");

    let found = valid.json();
    assert_eq!(found["valid"], true);
    assert_eq!(found["records"], 3);
    assert_eq!(found["bytes"], ends[2]);

    let open_writer =
        Journal::open(&path, broker::registry(), Limits::default()).expect("a writer");
    for command in ["verify", "dump", "tail", "head", "stats"] {
        let locked = journal(command, &path, &[]);
        assert_eq!((locked.code, &*locked.out), (Some(EXIT_LOCKED), ""), "{command}");
    }

    let new = folder.path().join("new");
    let locked = journal("export-valid", &path, &[new.to_str().expect("UTF-8")]);
    assert_eq!(locked.code, Some(EXIT_LOCKED));
    drop(open_writer);

    // The refused export created no file, so `new` is a missing journal.
    assert_eq!(journal("verify", &new, &[]).code, Some(EXIT_FAILURE));
    assert!(!new.exists(), "verify creates no file");
    assert_eq!(journal("verify", &path, &["--unknown"]).code, Some(EXIT_USAGE));

    let facts = journal("verify", &path, &["--registry", "facts", "--json"]);
    assert_eq!(facts.code, Some(EXIT_INVALID));
    assert_eq!(facts.json()["layer"], "schema");
    assert_eq!(journal("verify", &path, &["--registry", "none"]).code, Some(0));
}

#[test]
fn only_expect_head_detects_truncation_at_a_record_boundary() {
    let folder = tempfile::tempdir().expect("folder");
    let (path, ends) = create_journal(folder.path(), 4);
    let head = journal("head", &path, &[]).out.trim().to_owned();
    let with_head = journal("verify", &path, &["--expect-head", &head]);
    assert_eq!(with_head.code, Some(0), "{}", with_head.err);

    // An earlier head stays valid as the journal grows.
    append(&path, 2);
    let grown = journal("verify", &path, &["--expect-head", &head, "--json"]);
    assert_eq!((grown.code, &grown.json()["records"]), (Some(0), &6.into()));

    let whole = fs::read(&path).expect("readable");

    // Cut the file after zero, one, two and three records.
    for (records, end) in [0].iter().chain(&ends[..3]).enumerate() {
        fs::write(&path, &whole[..*end as usize]).expect("writable");
        let shorter = journal("verify", &path, &["--json"]);
        assert_eq!(shorter.code, Some(0), "the hash chain is still valid");
        assert_eq!(shorter.json()["records"], records);
        let missed = journal("verify", &path, &["--expect-head", &head]);
        assert_eq!(missed.code, Some(EXIT_HEAD_MISSING), "{}", missed.err);
    }
}

#[test]
fn locates_a_torn_record_and_exports_the_valid_prefix() {
    let folder = tempfile::tempdir().expect("folder");
    let (path, ends) = create_journal(folder.path(), 3);
    let whole = fs::read(&path).expect("readable");
    let torn = &whole[..whole.len() - 5];
    fs::write(&path, torn).expect("writable");

    let refused = journal("verify", &path, &["--json"]);
    assert_eq!(refused.code, Some(EXIT_INVALID));
    let found = refused.json();
    assert_eq!(found["layer"], "framing");
    assert_eq!(found["truncatedTail"], true);
    assert_eq!(found["sequence"], 3);
    assert_eq!(found["offset"], ends[1]);

    let next = format!("export-valid --registry broker {} NEW", path.display());
    assert!(refused.err.contains(&next), "{}", refused.err);

    let new = folder.path().join("new.journal");
    let to = new.to_str().expect("UTF-8");
    let exported = journal("export-valid", &path, &[to, "--json"]);
    assert_eq!(exported.code, Some(EXIT_TAIL_OMITTED), "{}", exported.err);
    assert_eq!(exported.json()["records"], 2);
    assert_eq!(fs::read(&new).expect("readable"), whole[..ends[1] as usize].to_vec());
    assert_eq!(fs::read(&path).expect("readable"), torn, "not repaired in place");
    assert_eq!(journal("verify", &new, &[]).code, Some(0));
    assert_eq!(append(&new, 1).len(), 1, "the export accepts appends");

    let again = journal("export-valid", &path, &[to]);
    assert_eq!(again.code, Some(EXIT_FAILURE), "an existing file is not written to");
    assert_eq!(
        fs::read_dir(folder.path()).expect("folder").count(),
        2,
        "nothing else is left behind"
    );
}

#[test]
fn prints_one_record_per_line() {
    let folder = tempfile::tempdir().expect("folder");
    let (path, ends) = create_journal(folder.path(), 12);
    let sequences = |output: &CommandOutput| {
        let lines = output.out.lines().map(|line| {
            let line: Value = serde_json::from_str(line).expect("an object a line");
            line["sequence"].as_u64().expect("a number")
        });
        lines.collect::<Vec<_>>()
    };

    let some = journal("dump", &path, &["--json", "--from", "2", "--through", "4"]);
    assert_eq!(sequences(&some), [2, 3, 4]);
    let first: Value =
        serde_json::from_str(some.out.lines().next().expect("a line")).expect("JSON");
    assert_eq!(first["offset"], ends[0]);
    assert_eq!(first["eventType"], "EnvelopePublished");

    // The second record was written with the time 1.
    assert_eq!(first["payload"][0], 1);

    // `tail` prints ten records by default.
    let last = journal("tail", &path, &["--json"]);
    assert_eq!(sequences(&last), (3..=12).collect::<Vec<_>>());
    let text = journal("tail", &path, &["-n", "1"]).out;
    assert!(text.starts_with("12 EnvelopePublished"), "{text}");

    let stats = journal("stats", &path, &["--json"]).json();
    assert_eq!(stats["records"], 12);
    assert_eq!(stats["events"][0]["bytes"], ends[11]);
}

#[test]
fn a_fact_journal_is_read_by_its_own_registry() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../adapters/outbound/journal/golden/facts.journal");
    let facts = journal("verify", &golden, &["--registry", "facts", "--json"]);
    assert_eq!(facts.code, Some(0), "{}", facts.err);
    let records = facts.json()["records"].as_u64().expect("a number");
    let dumped = journal("dump", &golden, &["--registry", "facts"]).out;
    assert_eq!(dumped.lines().count() as u64, records);
    assert!(dumped.contains("AssetOwnerRegistered"), "{dumped}");
    let broker = journal("verify", &golden, &[]);
    assert!(broker.err.contains("--registry"), "{}", broker.err);
}

#[test]
fn export_with_the_wrong_registry_fails_instead_of_dropping_records() {
    let folder = tempfile::tempdir().expect("folder");
    let golden = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../adapters/outbound/journal/golden/facts.journal");
    let new = folder.path().join("new.journal");
    let to = new.to_str().expect("UTF-8");
    let refused = journal("export-valid", &golden, &[to, "--json"]);
    assert_eq!((refused.code, &*refused.out), (Some(EXIT_INVALID), ""));
    assert!(refused.err.contains("--registry"), "{}", refused.err);

    let left = fs::read_dir(folder.path()).expect("folder").count();
    assert_eq!(left, 0, "nothing is published or left behind");

    // The suggested `export-valid` command names the journal's registry.
    let whole = fs::read(&golden).expect("readable");
    let torn = folder.path().join("torn.journal");
    fs::write(&torn, &whole[..whole.len() - 1]).expect("writable");
    let verified = journal("verify", &torn, &["--registry", "facts"]);
    let next = "export-valid --registry facts ";
    assert!(verified.err.contains(next), "{}", verified.err);

    let exported = journal("export-valid", &torn, &[to, "--registry", "facts"]);
    assert_eq!(exported.code, Some(EXIT_TAIL_OMITTED), "{}", exported.err);
    let valid = fs::read(&new).expect("readable");
    assert!(!valid.is_empty() && whole.starts_with(&valid));
}
