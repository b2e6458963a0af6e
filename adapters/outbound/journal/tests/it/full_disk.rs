//! A journal opens on a full disk, reports the append that does not fit as uncertain (possibly
//! written), and keeps every acknowledged record. The disk is a small tmpfs in a private mount
//! namespace.

use std::process::Command;

use tempfile::tempdir;

use crate::appender::{assert_acknowledged_records_survive, example_path, run_until_failure};
use crate::numbered;

/// Copies the journal to the tmpfs, fills the remaining space, appends until that fails, and copies
/// the journal back. `$0` is the example program that appends, and `$1` the test's directory.
const SCRIPT: &str = r#"
set -e
mount -t tmpfs -o size=64k tmpfs "$1/full"
cp "$1/j" "$1/full/j"
dd if=/dev/zero of="$1/full/rest" bs=4k 2> /dev/null || true
code=0
"$0" "$1/full/j" || code=$?
cp "$1/full/j" "$1/j"
exit $code
"#;

#[test]
fn a_journal_opens_on_a_full_disk_and_fails_closed_when_its_last_page_is_full() {
    let dir = tempdir().expect("a directory");
    std::fs::create_dir(dir.path().join("full")).expect("a directory");
    let path = dir.path().join("j");
    // The journal starts with four records.
    numbered::write(&path, 1..=4);

    let ended = run_until_failure(
        Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", SCRIPT])
            .arg(example_path("append_numbers"))
            .arg(dir.path()),
    );

    // A few more records fit in the journal's partly used last page.
    assert!(ended.acknowledged > 4, "{}", ended.stderr_text);
    assert!(ended.uncertain > 0, "{}", ended.stderr_text);
    assert_acknowledged_records_survive(&path, ended.acknowledged);
}
