//! Every public Rust item of every release, as a generated program that must compile against the
//! current crates.
//!
//! Invariant: a release's program is generated once, from that release's sources alone, and
//! compiles against them.

mod docs;
mod nameable;
mod planted;
mod program;
mod storage;
mod syntax;

use crate::libraries::{Libraries, Package};
use crate::release::{checkout, oldest_and_newest, releases, requested, run};
use docs::{Crate, list};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

#[test]
fn released_rust_items_still_exist() {
    let libraries = Libraries::current();
    if let Some(release) = requested() {
        let tree = checkout(&release.commit, "api");
        let mut packages = Package::all(&tree);
        let released = libraries.with_released(&packages, "metadata");
        packages.retain(|package| !package.directory.starts_with(tree.join("examples")));
        storage::save(&release, &record(&released, &packages));
    }

    let output = tempfile::tempdir().unwrap();
    for release in oldest_and_newest(releases()) {
        let program = output.path().join(format!("api_{}.rs", release.commit));
        fs::write(&program, storage::load(&release)).unwrap();
        run(&mut libraries.check(&program, output.path()));
    }
}

/// The program for some packages, which `libraries` must hold.
fn record(libraries: &Libraries, packages: &[Package]) -> String {
    let document = |package| Crate::document(libraries, package);
    let crates: Vec<_> = packages.iter().map(document).collect();
    let program = program::generate(&crates, libraries);
    let errors = errors(libraries, &program);
    assert!(errors.is_empty(), "the generator is wrong: {errors:#?}");
    program
}

/// The lines that compile.
fn compiling(libraries: &Libraries, mut lines: BTreeSet<String>) -> BTreeSet<String> {
    // An error in one compiler phase hides those of later phases.
    loop {
        let errors = errors(libraries, &source(lines.iter()));
        if errors.is_empty() {
            return lines;
        }
        let count = lines.len();
        lines.retain(|line| errors.iter().all(|(failed, _)| failed != line));
        assert!(lines.len() < count, "{errors:#?}");
    }
}

fn source<'a>(lines: impl Iterator<Item = &'a String>) -> String {
    lines.fold(program::PRELUDE.to_owned(), |all, line| all + line + "\n")
}

/// Each line of a program that the compiler rejects, with the message.
fn errors(libraries: &Libraries, program: &str) -> Vec<(String, String)> {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("api.rs");
    fs::write(&file, program).unwrap();

    let mut rustc = libraries.check(&file, scratch.path());
    let output = rustc.arg("--error-format=json").output().unwrap();
    let report = String::from_utf8(output.stderr).unwrap();
    let mut errors = Vec::new();
    for diagnostic in report.lines().flat_map(serde_json::from_str::<Value>) {
        for span in list(&diagnostic["spans"]).filter(|span| span["is_primary"] == true) {
            let line = span["text"][0]["text"].as_str().unwrap_or_default();
            errors.push((line.to_owned(), diagnostic["message"].to_string()));
        }
    }
    assert_eq!(output.status.success(), errors.is_empty(), "{report}");

    errors
}
