//! The last release's documented Rust programs compile against the current crates, and
//! their tests pass on the current schema.

use crate::clients::checkout_with_current_schema;
use crate::libraries::{Libraries, Package};
use crate::release::{checkout, last_release, read, root, run};
use std::path::PathBuf;
use std::process::Command;

#[test]
fn rust_orders_example_passes() {
    run_example(example("orders"));
}

#[test]
fn rust_printing_example_passes() {
    let example = example("printing");
    // The release's test uses internal crates, so the current one tests the released service.
    for file in ["Cargo.toml", "tests/printing.rs"] {
        std::fs::copy(root().join("examples/printing").join(file), example.join(file)).unwrap();
    }

    run_example(example);
}

#[test]
fn nats_worker_and_journal_examples_compile() {
    let libraries = Libraries::current();
    let tree = checkout(&last_release(), "examples");

    // `Sequence` is exported by the journal's crate instead of `domain-core`.
    let owners = tree.join("adapters/outbound/journal/examples/owners.rs");
    let adapted = read(&owners).replace("domain_core::journal::", "outbound_journal::");
    std::fs::write(owners, adapted).unwrap();

    for (directory, source) in [
        ("adapters/outbound/messaging-nats", "../../../examples/plant-workers/worker.rs"),
        ("adapters/outbound/journal", "examples/append_numbers.rs"),
        ("adapters/outbound/journal", "examples/owners.rs"),
    ] {
        let package = Package::at(tree.join(directory));
        let mut rustc = libraries.rustc(&package, source);
        run(rustc.args(libraries.link(&package.name)).arg("--emit=metadata"));
    }
}

/// The folder of a released example, in a checkout that has the current migrations.
fn example(name: &str) -> PathBuf {
    checkout_with_current_schema(&last_release(), name).join("examples").join(name)
}

/// Compiles an example's library, binary and tests against the current crates, and runs the tests.
fn run_example(directory: PathBuf) {
    let libraries = Libraries::current();
    let package = Package::at(directory);
    let name = &package.name;

    run(&mut libraries.library("rustc", &package));
    let library = format!("--extern={name}=lib{name}.rlib");
    run(libraries.rustc(&package, "src/main.rs").args([&library, "--emit=metadata"]));

    let mut rustc = libraries.rustc(&package, &format!("tests/{name}.rs"));
    run(rustc.args([&library, "--test", "-o", "released-tests"]));
    let mut tests = Command::new(package.directory.join("released-tests"));
    let report = run(tests.current_dir(&package.directory));
    assert!(!report.contains(" 0 passed"), "no test ran in {}", package.directory.display());
}
