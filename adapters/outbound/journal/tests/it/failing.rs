//! After a failed write or sync, the batch's appends are *uncertain*: they may or may not be in the
//! file. The journal is then *latched*: this process can neither append to the file nor reopen it,
//! and retries and repairs nothing. Hooks around the real file inject the failures, and a *gate*
//! blocks the writer in each sync until the test lets it pass or fail.
//!
//! `numbered(n)` is a record that holds the number `n`. A journal's records are listed as
//! (sequence, number), and those that are *published* are the ones that readers can see.

use std::fs;
use std::io;
use std::path::Path;

use outbound_journal::{AppendOutcome, CommitFailure, Journal, Limits, OpenError, Storage};
use tempfile::tempdir;

use crate::hooked::{self, Hooks};
use crate::numbered::{committed, contents, number_of, numbered, open, rejection};

fn no_space() -> io::Error {
    io::Error::from(io::ErrorKind::StorageFull)
}

fn expect_uncertain(outcome: AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Uncertain(failure) => failure.to_string(),
        other => panic!("not uncertain: {other:?}"),
    }
}

fn expect_latched(outcome: AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Latched(failure) => failure.to_string(),
        other => panic!("not latched: {other:?}"),
    }
}

/// Asserts that this process cannot reopen the journal under any name, and that published records
/// stay readable.
fn assert_latched(path: &Path, journal: Journal, published: &[(u64, i64)]) {
    assert!(journal.failure().is_some());
    expect_latched(journal.append(numbered(99)).wait());
    let mut reader = journal.reader().expect("a reader");
    let mut seen = Vec::new();
    while let Some(record) = reader.next_record().expect("readable up to the head") {
        seen.push((record.sequence.value(), number_of(record.payload)));
    }
    assert_eq!(seen, published);
    assert_eq!(journal.head().records(), published.len() as u64);

    let length = fs::metadata(path).expect("there").len();
    assert!(matches!(open(path), Err(OpenError::AlreadyOpen { .. } | OpenError::Latched { .. })));
    drop(journal);
    assert!(matches!(open(path), Err(OpenError::Latched { .. })));

    let moved = path.with_extension("moved");
    fs::rename(path, &moved).expect("moved");
    assert!(matches!(open(&moved), Err(OpenError::Latched { .. })));

    fs::rename(&moved, path).expect("moved back");
    assert_eq!(fs::metadata(path).expect("there").len(), length, "neither truncated nor repaired");
}

/// Simulates a new process by copying the file to another inode.
fn as_next_process(path: &Path) -> std::path::PathBuf {
    let copy = path.with_extension("next");
    fs::copy(path, &copy).expect("copied");
    copy
}

#[test]
fn a_failed_sync_makes_its_batch_uncertain_and_the_queue_latched() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    // Two records per batch, so that some queued records are in the failing batch and some follow
    // it.
    let limits = Limits::new(2, 10_240, 100).expect("valid");
    let (gate, journal) = hooked::gated(&path, limits);
    let first = journal.append(numbered(1));
    gate.await_sync();

    let batch = [journal.append(numbered(2)), journal.append(numbered(3))];
    let behind = [journal.append(numbered(4)), journal.append(numbered(5))];
    gate.pass();
    gate.await_sync();
    gate.fail(io::Error::other("planted"));

    assert_eq!(committed(first.wait()), 1);
    for append in batch {
        assert_eq!(expect_uncertain(append.wait()), "cannot sync the journal file to disk");
    }

    for append in behind {
        assert_eq!(expect_latched(append.wait()), "cannot sync the journal file to disk");
    }

    match journal.failure().as_deref() {
        Some(CommitFailure::Sync(source)) => assert_eq!(source.to_string(), "planted"),
        other => panic!("{other:?}"),
    }
    assert_latched(&path, journal, &[(1, 1)]);

    // The uncertain batch did reach the file, so the next process sees it.
    // The latched records were never written.
    assert_eq!(contents(&as_next_process(&path)), [(1, 1), (2, 2), (3, 3)]);
}

#[test]
fn a_failed_write_is_uncertain_and_not_tried_again() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let mut calls = 0;
    let hooks = Hooks {
        write: Box::new(move |file, bytes, offset| {
            calls += 1;
            match calls {
                1 => file.write_at(bytes, offset),
                2 => Err(io::Error::from_raw_os_error(5)),
                _ => panic!("a third write"),
            }
        }),
        ..Hooks::default()
    };
    let journal = hooked::open(&path, Limits::default(), hooks).expect("it opens");
    assert_eq!(committed(journal.append(numbered(1)).wait()), 1);

    // Both records have the same size, so this is also the length of the failed write.
    let offset = journal.head().end_offset();
    let failure = expect_uncertain(journal.append(numbered(2)).wait());
    assert_eq!(failure, format!("cannot write {offset} bytes at offset {offset}"));
    assert_latched(&path, journal, &[(1, 1)]);
    assert_eq!(contents(&as_next_process(&path)), [(1, 1)]);
}

#[test]
fn disk_full_mid_record_leaves_a_truncated_tail() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let mut calls = 0;
    let hooks = Hooks {
        write: Box::new(move |file, bytes, offset| {
            calls += 1;
            match calls {
                1 => file.write_at(bytes, offset),
                // The kernel writes as much as fits and reports the error on the next write.
                2 => file.write_at(&bytes[..40], offset),
                _ => Err(no_space()),
            }
        }),
        ..Hooks::default()
    };
    let journal = hooked::open(&path, Limits::default(), hooks).expect("it opens");
    assert_eq!(committed(journal.append(numbered(1)).wait()), 1);

    // Both records have the same size, so this is also the length of the attempted write.
    let end = journal.head().end_offset();
    let failure = expect_uncertain(journal.append(numbered(2)).wait());
    assert_eq!(
        failure,
        format!("short write at offset {end}: 40 of {end} bytes; check for a full disk")
    );
    assert_latched(&path, journal, &[(1, 1)]);

    let refused = rejection(open(&as_next_process(&path)));
    assert!(refused.is_truncated_tail(), "{refused:?}");
    assert_eq!((refused.sequence, refused.offset), (2, end));
}

#[test]
fn write_to_a_full_disk_is_uncertain() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let hooks = Hooks { write: Box::new(|_, _, _| Err(no_space())), ..Hooks::default() };
    let journal = hooked::open(&path, Limits::default(), hooks).expect("it opens");
    expect_uncertain(journal.append(numbered(1)).wait());
    assert_latched(&path, journal, &[]);
}

#[test]
fn a_writer_that_panics_latches_and_still_answers() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let hooks = Hooks {
        sync_data: Box::new(|_| panic!("planted: the storage panics")),
        ..Hooks::default()
    };
    let journal = hooked::open(&path, Limits::default(), hooks).expect("it opens");
    expect_uncertain(journal.append(numbered(1)).wait());
    journal.close();
    assert_latched(&path, journal, &[]);
}

#[test]
fn failure_does_not_affect_other_journals() {
    let dir = tempdir().expect("a directory");
    let broken = dir.path().join("broken");
    let sound = dir.path().join("sound");
    let hooks =
        Hooks { sync_data: Box::new(|_| Err(io::Error::other("planted"))), ..Hooks::default() };
    let one = hooked::open(&broken, Limits::default(), hooks).expect("it opens");
    let other = open(&sound).expect("it opens");
    expect_uncertain(one.append(numbered(1)).wait());
    assert_eq!(committed(other.append(numbered(1)).wait()), 1);
    assert_latched(&broken, one, &[]);
}

#[test]
fn a_latched_file_cannot_be_replaced_by_one_that_gets_its_inode() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let hooks =
        Hooks { sync_data: Box::new(|_| Err(io::Error::other("planted"))), ..Hooks::default() };
    let journal = hooked::open(&path, Limits::default(), hooks).expect("it opens");
    expect_uncertain(journal.append(numbered(1)).wait());
    drop(journal);
    fs::remove_file(&path).expect("removed");

    // The descriptor that the latch keeps pins the old inode, so each new file has another.
    for number in 0..20 {
        let fresh = dir.path().join(number.to_string());
        let journal = open(&fresh).expect("a new file is no latched one");
        assert_eq!(committed(journal.append(numbered(number)).wait()), 1);
    }
}

/// Records written to an unlinked file would be lost when the process exits.
#[test]
fn rejects_appends_after_the_file_is_removed() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal = crate::numbered::open(&path).expect("it opens");
    crate::numbered::committed(journal.append(numbered(1)).wait());
    std::fs::remove_file(&path).expect("removed");
    assert!(matches!(journal.append(numbered(2)).wait(), AppendOutcome::Uncertain(_)));
    assert!(matches!(journal.append(numbered(3)).wait(), AppendOutcome::Latched(_)));
}
