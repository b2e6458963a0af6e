//! The `owners` example appends the names in its arguments to a journal. Each new process must
//! rebuild the whole list by replaying that file.

use std::path::Path;
use std::process::Command;

use tempfile::tempdir;

use crate::appender::example_path;

/// Runs the example, and returns its output.
fn register(journal: &Path, names: &[&str]) -> String {
    let output =
        Command::new(example_path("owners")).arg(journal).args(names).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn the_register_of_owners_is_rebuilt_by_every_process() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("owners.journal");
    assert_eq!(
        register(&path, &["Ada Lovelace", "Acme Ltd"]),
        "record 1: welcome, Ada Lovelace\nrecord 2: welcome, Acme Ltd\n2 owners: Ada Lovelace, Acme Ltd\n"
    );

    // A replay welcomes nobody again.
    let all = "3 owners: Ada Lovelace, Acme Ltd, Emmy Noether\n";
    assert_eq!(
        register(&path, &["Emmy Noether"]),
        format!("record 3: welcome, Emmy Noether\n{all}")
    );
    assert_eq!(register(&path, &[]), all);
}
