//! The `owners` example appends the names in its arguments to a journal. Each new process must
//! rebuild the whole list by replaying that file.

use std::path::Path;
use std::process::Command;

use tempfile::tempdir;

use crate::appender::example_path;

fn last_line(journal: &Path, names: &[&str]) -> String {
    let output =
        Command::new(example_path("owners")).arg(journal).args(names).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    text.lines().last().expect("a line").to_owned()
}

#[test]
fn the_register_of_owners_is_rebuilt_by_every_process() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("owners.journal");
    let first = last_line(&path, &["Ada Lovelace", "Acme Ltd"]);
    assert_eq!(first, "2 owners: Ada Lovelace, Acme Ltd");
    let second = last_line(&path, &["Emmy Noether"]);
    assert_eq!(second, "3 owners: Ada Lovelace, Acme Ltd, Emmy Noether");
    assert_eq!(last_line(&path, &[]), second);
}
