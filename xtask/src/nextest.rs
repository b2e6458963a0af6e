//! The cargo and nextest commands that build, list and run the Rust tests. A *tier* is a set of
//! tests that run on the same occasion, such as by default, in CI or before a release.
//!
//! Invariant: every command selects the same packages and features, and narrows a run only by
//! targets and filters. Selecting packages would change the dependencies' features and compile them
//! again.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::tiers::{self, Tier};
use crate::{cargo, deployable, root};

/// The packages of the build. xtask is apart, because its `containers` feature has many
/// dependencies.
pub(crate) const WORKSPACE: [&str; 3] = ["--workspace", "--exclude", "xtask"];

/// Makes the binary's NATS tests run on the oldest supported server too.
pub(crate) const ALL_NATS_VERSIONS: (&str, &str) = ("COUNTERSIGN_TEST_NATS_VERSIONS", "all");

/// The integration test binaries that need no server.
const SERVERLESS: [&str; 9] = [
    "asyncapi",
    "catalog",
    "input",
    "journal",
    "operations",
    "reference",
    "sqlite",
    "stuck",
    "use_cases",
];

/// The Rust tests of a run.
#[derive(Clone, Default)]
pub(crate) struct Selection {
    pub(crate) tier: Tier,
    /// Only of these packages, if there are any.
    pub(crate) package: Vec<String>,
    /// Only of these integration test binaries, if there are any. No other test is built then.
    pub(crate) binary: Vec<String>,
    /// Only those whose names contain this.
    pub(crate) filter: Option<String>,
}

impl Selection {
    pub(crate) fn of(tier: Tier) -> Self {
        Self { tier, ..Self::default() }
    }

    pub(crate) fn is_whole_tier(&self) -> bool {
        self.package.is_empty() && self.binary.is_empty() && self.filter.is_none()
    }

    /// Builds the selected tests.
    pub(crate) fn build(&self) -> Command {
        let mut command = on_build("test --no-run");
        command.args(self.targets());
        command
    }

    /// Runs the selected tests.
    pub(crate) fn command(&self) -> Result<Command> {
        let mut command = run(match self.tier {
            Tier::Default | Tier::Ci => "default",
            Tier::Extended | Tier::Release => "release",
        })?;
        command.args(self.arguments());
        Ok(command)
    }

    /// Whether a selected test runs the deployable binary, which has the features of a release.
    pub(crate) fn needs_deployable(&self) -> Result<bool> {
        let binaries = list(&self.arguments())?;
        let production = binaries.iter().filter(|binary| binary["binary-name"] == "production");
        let mut tests = production.filter_map(|binary| binary["testcases"].as_object()).flatten();
        Ok(tests.any(|(_, case)| case["filter-match"]["status"] == "matches"))
    }

    fn targets(&self) -> impl Iterator<Item = String> {
        self.binary.iter().map(|name| format!("--test={name}"))
    }

    fn arguments(&self) -> Vec<String> {
        let mut filterset = self.tier.filterset();
        if !self.package.is_empty() {
            let packages: Vec<_> =
                self.package.iter().map(|name| format!("package(={name})")).collect();
            filterset = format!("({filterset}) and ({})", packages.join(" or "));
        }
        self.targets().chain(["-E".to_owned(), filterset]).chain(self.filter.clone()).collect()
    }
}

/// Runs the default tier's unit tests, and its integration tests that need no server.
pub(crate) fn run_serverless() -> Result<Command> {
    let selection =
        Selection { binary: SERVERLESS.map(str::to_owned).into(), ..Selection::default() };
    let mut command = selection.command()?;
    command.args(["--lib", "--fail-fast"]);
    Ok(command)
}

/// A cargo subcommand on the build. Every feature is on, so that no test is left out by its gate.
pub(crate) fn on_build(subcommand: &str) -> Command {
    let mut command = cargo();
    command.args(subcommand.split(' '));
    command.args(WORKSPACE).arg("--all-features");
    command
}

fn run(profile: &str) -> Result<Command> {
    let mut command = on_build("nextest run --ignore-default-filter");
    command.args(["--profile", profile, "--show-progress", "counter"]);
    command.env(deployable::VARIABLE, deployable::path()?);
    Ok(command)
}

/// Runs the tests that a filterset selects, whatever their tier.
pub(crate) fn run_only(filterset: &str) -> Result<Command> {
    let mut command = run("release")?;
    command.args(["-E", filterset]);
    Ok(command)
}

/// Like [`run_only`], for tests whose length the caller chooses. Each is stopped after `limit`.
pub(crate) fn run_within(limit: Duration, filterset: &str) -> Result<Command> {
    // nextest has no flag for a timeout.
    let seconds = limit.as_secs();
    let file = deployable::path()?.with_file_name(format!("nextest-{seconds}.toml"));
    let profile = format!(
        "[profile.timed]\nslow-timeout = {{ period = '{seconds}s', terminate-after = 1 }}\n"
    );
    std::fs::write(&file, profile).with_context(|| format!("write {}", file.display()))?;

    let mut command = run("timed")?;
    command.arg(format!("--tool-config-file=xtask:{}", file.display()));
    command.args(["-E", filterset]);
    Ok(command)
}

/// Fails if a test would run in no tier. Returns the names of all tests.
pub(crate) fn check_tiers() -> Result<Vec<String>> {
    let binaries = list(&[])?;
    let problems = tiers::problems(&binaries);
    ensure!(problems.is_empty(), "{}", problems.join("\n    "));
    let tests = binaries.iter().filter_map(|binary| binary["testcases"].as_object());
    Ok(tests.flat_map(|cases| cases.keys().cloned()).collect())
}

/// The test binaries, each with its tests.
fn list(arguments: &[String]) -> Result<Vec<Value>> {
    let output =
        on_build("nextest list --ignore-default-filter --message-format json --cargo-quiet")
            .args(arguments)
            .current_dir(root())
            .stderr(Stdio::inherit())
            .output()
            .context("start cargo nextest")?;
    let list: Value = serde_json::from_slice(&output.stdout).context("read the list of tests")?;
    let binaries = list["rust-suites"].as_object().context("nextest listed no binaries")?;
    Ok(binaries.values().cloned().collect())
}
