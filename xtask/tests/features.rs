//! Checks Cargo features. The README's demo and its test command must enable the same ones in their
//! dependencies, so that those compile only once, and the demo must not enable the tests'
//! `qualification` feature, which adds fault injection.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

// The arguments with which `cargo tree` selects the demo's build and the test build.
const DEMO: &str = "--edges normal,build";
const TESTS: &str = "--edges normal,build,dev --workspace --exclude xtask --all-features";

/// The packages of a build, each as `NAME VERSION [(PATH)] [FEATURES]`.
fn packages(selection: &str) -> BTreeSet<String> {
    let output = Command::new("cargo")
        .args(["tree", "--prefix", "none", "--format", "{p} [{f}]"])
        .args(selection.split(' '))
        .current_dir(root())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn the_tests_add_no_feature_to_the_demos_dependencies() {
    let (mut demo, tests) = (packages(DEMO), packages(TESTS));
    // Compare only outside dependencies. The workspace's own crates are listed with their path.
    demo.retain(|package| !package.contains(root().to_str().unwrap()));
    assert!(demo.iter().any(|package| package.starts_with("sqlx v")));
    let recompiled: Vec<_> = demo.difference(&tests).collect();
    assert!(
        recompiled.is_empty(),
        "the tests would compile these again with other features; enable those in examples/portfolio: {recompiled:#?}"
    );
}

#[test]
fn sqlx_is_not_compiled_for_the_host() {
    let mut macros = packages(TESTS);
    macros.retain(|package| package.starts_with("sqlx-macros"));
    assert!(macros.is_empty(), "use `from_row!` instead: {macros:?}");
}

#[test]
fn the_demo_has_no_qualification_feature() {
    let is_qualification = |package: &String| package.contains("qualification");
    assert!(packages(TESTS).iter().any(is_qualification));
    assert!(!packages(DEMO).iter().any(is_qualification));
}

/// The build script hashes the sources of a release, to tie it to its test run (its *stamp*). It
/// skips some folders, so its list `CRATES` must have each crate in them that a release links.
#[test]
fn the_release_stamp_covers_every_linked_crate() {
    let script = include_str!("../../app-bootstrap/build.rs");
    // A workspace crate is listed as `NAME VERSION (ROOT/PATH)`.
    let start = format!("({}/", root().display());
    let skipped = ["clients", "conformance", "examples", "xtask"];
    for package in packages(&format!("{DEMO} --no-default-features")) {
        if let Some((path, _)) =
            package.split_once(&start).and_then(|(_, rest)| rest.split_once(')'))
            && path.split('/').any(|folder| skipped.contains(&folder))
        {
            assert!(script.contains(&format!("{path:?}")), "add {path} to CRATES");
        }
    }
}
