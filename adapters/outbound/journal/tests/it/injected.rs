//! The journal never retries a failed write or sync. That batch's appends are uncertain (possibly
//! written), later ones are rejected (latched), and acknowledged records survive. strace injects
//! the error into the Nth system call (`when=N`) of a real process.
//!
//! The intercepted call never runs, so the page cache keeps the earlier writes.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::tempdir;

use crate::appender::{
    AppenderExit, CONCURRENT_APPENDS, assert_acknowledged_records_survive, example_path,
    run_until_failure,
};
use crate::numbered;

/// Runs the `append_numbers` example, which appends in rounds of `CONCURRENT_APPENDS` until a call
/// fails. Returns its counts of outcomes, and the system calls that strace logged.
fn injected(path: &Path, fault: &str) -> (AppenderExit, Vec<String>) {
    let log = path.with_extension("strace");
    let ended = run_until_failure(
        Command::new("strace")
            .args(["-f", "-qq", "-e", "trace=pwrite64,fdatasync,fsync"])
            .args(["-e", &format!("inject={fault}")])
            .arg("-o")
            .arg(&log)
            .arg(example_path("append_numbers"))
            .arg(path),
    );

    let calls = fs::read_to_string(&log).expect("strace is installed and wrote its log");
    (ended, calls.lines().map(str::to_owned).collect())
}

#[test]
fn write_or_sync_error_latches_the_journal_without_retry() {
    for fault in [
        "fdatasync:error=EIO:when=4",
        "fdatasync:error=ENOSPC:when=3",
        "pwrite64:error=EIO:when=4",
        "pwrite64:error=ENOSPC:when=3",
        // A short write.
        "pwrite64:retval=40:when=3",
    ] {
        let dir = tempdir().expect("a directory");
        let path = dir.path().join("j");
        let (ended, calls) = injected(&path, fault);
        assert!(ended.uncertain > 0, "{fault}: {}", ended.stderr_text);
        assert!(ended.acknowledged > 0, "{fault}: {}", ended.stderr_text);

        let answered = ended.acknowledged + (ended.uncertain + ended.latched) as u64;
        assert_eq!(
            answered % CONCURRENT_APPENDS,
            0,
            "every append of a round should have exactly one outcome"
        );

        // No write or sync follows the failed one, so nothing was retried.
        let last = calls.last().expect("calls");
        assert!(last.contains("INJECTED"), "{fault}: something follows in {calls:#?}");
        let count = assert_acknowledged_records_survive(&path, ended.acknowledged);

        // The next process can append.
        let journal = numbered::open(&path).expect("it opens");
        let next = journal.append(numbered::numbered(1)).wait();
        assert_eq!(numbered::committed(next), count + 1, "{fault}");
    }
}

#[test]
fn sync_error_on_open_fails_the_open() {
    // Opening syncs the file first, and then its directory.
    for call in ["fsync:error=EIO:when=1", "fsync:error=EIO:when=2"] {
        let dir = tempdir().expect("a directory");
        let path = dir.path().join("j");
        numbered::write(&path, [1, 2]);
        let (ended, calls) = injected(&path, call);
        assert_eq!((ended.acknowledged, ended.uncertain), (0, 0));
        assert!(ended.stderr_text.contains("Sync"), "{}", ended.stderr_text);
        assert!(calls.last().expect("calls").contains("INJECTED"));
        assert_eq!(assert_acknowledged_records_survive(&path, 2), 2);
    }
}
