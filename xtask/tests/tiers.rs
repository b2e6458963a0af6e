//! Finds tests that no tier (group of suites) of `cargo xtask test` would run: those in a target
//! with `test = false`, and `test.sh` scripts that no suite names. That command itself checks the
//! Rust tests that are compiled.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn lines(program: &str, arguments: &[&str]) -> Vec<String> {
    let output = Command::new(program).args(arguments).current_dir(root()).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn targets_that_are_not_tested_have_no_tests() {
    let metadata = lines("cargo", &["metadata", "--format-version=1", "--no-deps"]);
    let metadata: serde_json::Value = serde_json::from_str(&metadata[0]).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    let untested: Vec<_> = targets.filter(|target| target["test"] == false).collect();
    assert!(!untested.is_empty());

    for target in untested {
        let source = Path::new(target["src_path"].as_str().unwrap());
        // The interleavings suite builds this one with its own compiler flags.
        if source.ends_with("journal/tests/model.rs") {
            continue;
        }
        let sources = if target["kind"][0] == "lib" { source.parent().unwrap() } else { source };
        // A deeper indentation is that of a macro, which defines tests for other crates.
        let pattern = r"^ {0,4}#\[(tokio::)?test|#\[cfg\(test\)\]";
        let found = lines("grep", &["-rlE", pattern, sources.to_str().unwrap()]);
        assert_eq!(found, [""; 0], "remove `test = false` from the manifest");
    }
}

#[test]
fn every_test_script_belongs_to_a_suite() {
    let suites = std::fs::read_to_string(root().join("xtask/src/suite.rs")).unwrap();
    let mut scripts = lines("git", &["ls-files", "*/test.sh"]);
    assert!(!scripts.is_empty());
    // The clients suite finds the clients' scripts by itself.
    scripts.retain(|path| !path.starts_with("shared-contract/clients/") && !suites.contains(path));
    assert_eq!(scripts, [""; 0]);
}
