//! The released Rust examples and client tests, compiled unchanged against the current crates.

use crate::clients::checkout_with_current_schema;
use crate::libraries::{Libraries, Package};
use crate::release::{checkout, run};
use std::process::Command;

pub(crate) fn run_example(commit: &str, name: &str, tests: &str) {
    let (libraries, tree) = (Libraries::current(), checkout_with_current_schema(commit, name));
    let package = Package::at(tree.join("examples").join(name));
    run(&mut libraries.library("rustc", &package));
    let library = format!("--extern={name}=lib{name}.rlib");
    if package.directory.join("src/main.rs").exists() {
        run(libraries.rustc(&package, "src/main.rs").args([&library, "--emit=metadata"]));
    }
    run_tests(libraries.rustc(&package, tests).arg(library), "");
}

pub(crate) fn run_client(commit: &str, directory: &str, filters: &str) {
    let (libraries, tree) = (Libraries::current(), checkout_with_current_schema(commit, directory));
    let package = Package::at(tree.join("shared-contract/clients").join(directory));
    let mut rustc = libraries.rustc(&package, "tests/it/main.rs");
    run_tests(rustc.args(libraries.link(&package.name)), filters);
}

/// The released binary is the largest program that embeds the core and the adapters.
pub(crate) fn check_application(commit: &str) {
    let package = Package::at(checkout(commit, "application").join("app-bootstrap"));
    run(Libraries::current().library("rustc", &package).arg("--emit=metadata"));
}

fn run_tests(rustc: &mut Command, filters: &str) {
    run(rustc.args(["--test", "-o", "released-tests"]));
    let package = rustc.get_current_dir().unwrap();

    // Some tests capture their thread's log. They miss a line if another thread is the first to
    // reach it, because `tracing` then caches that it is disabled.
    let report = run(Command::new(package.join("released-tests"))
        .arg("--test-threads=1")
        .args(filters.split_whitespace())
        .current_dir(package));
    assert!(!report.contains(" 0 passed"), "no test ran in {}", package.display());
}
