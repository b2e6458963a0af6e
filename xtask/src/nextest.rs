//! The one build of the Rust tests, and nextest runs on it. `.config/nextest.toml` defines the tiers.
//!
//! Invariant: every command selects the same packages and features, and narrows a run only with filters. Selecting
//! packages would change the dependencies' features and compile them again.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{cargo, deployable, root};

/// The packages of the build. xtask is apart, because its `containers` feature has many dependencies.
pub(crate) const WORKSPACE: [&str; 3] = ["--workspace", "--exclude", "xtask"];

/// Makes the binary's NATS tests run on the oldest supported server too.
pub(crate) const ALL_NATS_VERSIONS: (&str, &str) = ("COUNTERSIGN_TEST_NATS_VERSIONS", "all");

/// The Rust tests of a run.
#[derive(Clone, Default)]
pub(crate) struct Selection {
    /// Whether the tests that only CI runs are included.
    pub(crate) ci: bool,
    /// Only of these packages, if there are any.
    pub(crate) package: Vec<String>,
    /// Only those whose names contain this.
    pub(crate) filter: Option<String>,
}

impl Selection {
    pub(crate) fn is_whole_tier(&self) -> bool {
        self.package.is_empty() && self.filter.is_none()
    }

    pub(crate) fn includes(&self, package: &str) -> bool {
        self.package.is_empty() || self.package.iter().any(|name| name == package)
    }

    /// Runs the selected tests. A name filter finds tests of every tier.
    pub(crate) fn command(&self) -> Result<Command> {
        let mut command = run(if self.ci { "ci" } else { "default" })?;
        for package in &self.package {
            command.args(["-E", &format!("package(={package})")]);
        }
        if let Some(filter) = &self.filter {
            command.args(["--ignore-default-filter", filter]);
        }
        Ok(command)
    }
}

/// A cargo subcommand on the build. Every feature is on, so that no test is left out by its gate.
pub(crate) fn on_build(subcommand: &str) -> Command {
    let mut command = cargo();
    command.args(subcommand.split(' '));
    command.args(WORKSPACE).arg("--all-features");
    command
}

/// Runs the tests of a nextest profile.
pub(crate) fn run(profile: &str) -> Result<Command> {
    let mut command = on_build("nextest run");
    command.args(["--profile", profile, "--show-progress", "counter"]);
    command.env(deployable::VARIABLE, deployable::path()?);
    Ok(command)
}

/// Runs the tests that a filterset selects, whatever their tier.
pub(crate) fn run_only(filterset: &str) -> Result<Command> {
    let mut command = run("release")?;
    command.args(["--ignore-default-filter", "-E", filterset]);
    Ok(command)
}

/// Fails if a test is in no tier, or if CI leaves out a test that developers run.
pub(crate) fn check_tiers() -> Result<()> {
    let [default, ci, release] = ["default", "ci", "release"].map(list);
    let problems = tier_problems(&default?, &ci?, &release?);
    ensure!(problems.is_empty(), "{}", problems.join("\n    "));
    Ok(())
}

fn list(profile: &str) -> Result<Value> {
    let output = on_build("nextest list")
        .args([
            "--profile",
            profile,
            "--message-format",
            "json",
            "--cargo-quiet",
        ])
        .current_dir(root())
        .stderr(Stdio::inherit())
        .output()
        .context("start cargo nextest")?;
    serde_json::from_slice(&output.stdout).context("read the list of tests")
}

fn tier_problems(default: &Value, ci: &Value, release: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    // nextest does not list the tests of a binary that a profile excludes as a whole.
    for (binary, suite) in ci["rust-suites"].as_object().into_iter().flatten() {
        let tests = suite["testcases"].as_object().into_iter().flatten();
        let tests: Vec<_> = tests.map(|(name, _)| name).collect();
        if tests.is_empty() {
            problems.push(format!("{binary} has no tests; set `test = false` on it"));
        }
        for name in tests {
            let runs = |tier: &Value| {
                tier["rust-suites"][binary]["testcases"][name]["filter-match"]["status"]
                    == "matches"
            };
            if !runs(ci) && (runs(default) || !runs(release)) {
                problems.push(format!(
                    "{binary} {name} is ignored, or missing from a tier"
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_tests_outside_the_tiers_and_empty_binaries() {
        let tier = |selected: &[&str]| {
            let case = |name| {
                let status = if selected.contains(&name) {
                    "matches"
                } else {
                    "mismatch"
                };
                (
                    name.to_owned(),
                    json!({ "filter-match": { "status": status } }),
                )
            };
            let cases = serde_json::Map::from_iter(["a", "b", "c", "d", "e"].map(case));
            json!({ "rust-suites": { "it": { "testcases": cases }, "lib": { "testcases": {} } } })
        };
        assert_eq!(
            tier_problems(&tier(&["a", "e"]), &tier(&["a", "b"]), &tier(&["c", "e"])),
            [
                "it d is ignored, or missing from a tier",
                "it e is ignored, or missing from a tier",
                "lib has no tests; set `test = false` on it"
            ]
        );
    }
}
