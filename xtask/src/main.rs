//! Services, tests and checks: `cargo xtask …`.
//!
//! A *suite* is one kind of check, such as the lints or the Rust tests. A *tier* is the set of
//! tests for one occasion: by default, in CI or before a release. A *card* declares a capability of
//! the binary, with the tests (*scenarios*) that a release must pass. A *stamp* records in a
//! release which commit passed them.
//!
//! Invariant: every command exits with 0 on success, and otherwise prints the error and exits with
//! another code.
#![forbid(unsafe_code)]

mod admin;
mod bench;
#[cfg(feature = "containers")]
mod containers;
mod count;
mod demo;
mod deploy_test;
mod deployable;
mod dist;
mod evidence;
mod matrix;
mod nextest;
// Included by path, because depending on testkit would make this program compile the product first.
#[path = "../testkit/src/ports.rs"]
#[expect(unreachable_pub, dead_code, clippy::unwrap_used, reason = "testkit's module")]
mod ports;
mod run;
mod server;
mod services;
mod setup;
mod step;
mod suite;
mod tiers;
#[path = "../testkit/src/variables.rs"]
#[expect(unreachable_pub, reason = "testkit's module")]
mod variables;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};

use nextest::Selection;
use services::Services;
use suite::Suite;
use tiers::Tier;
use workspace::{cargo, root, state};

/// Development tasks of this workspace.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// A PostgreSQL and a Kafka on loopback, for the local profile and for tests by hand.
    Services {
        #[command(subcommand)]
        action: Action,
    },
    /// Check the format, the architecture and the lints, and run the tests that need no server.
    Check,
    /// Install missing test tools, then run the tests on a real PostgreSQL and Kafka.
    Test {
        /// Add the slower tests, lints, clients, browser tests and compatibility checks, as CI
        /// does.
        #[arg(long, conflicts_with = "suite")]
        all: bool,
        /// Run the release tier instead: soaks, the last release, benchmarks and the version matrix.
        #[arg(long, conflicts_with_all = ["all", "suite"])]
        release_tier: bool,
        /// Run only the release tier's extended part: the tests that are too slow for CI, and the
        /// cards' scenarios.
        #[arg(long, requires = "release_tier")]
        extended: bool,
        /// Run only the Rust tests of this package; may be repeated.
        #[arg(short, long)]
        package: Vec<String>,
        /// Build and run only this integration test binary; may be repeated.
        #[arg(long = "test", value_name = "BINARY")]
        binary: Vec<String>,
        /// Run only this suite; may be repeated.
        #[arg(long, conflicts_with_all = ["package", "binary", "filter"])]
        suite: Vec<Suite>,
        /// Run only the Rust tests whose name contains this.
        /// The slowest ones also need --release-tier.
        filter: Option<String>,
    },
    /// Show a component working. This builds it, and installs and starts any server that it needs.
    Demo {
        component: demo::Demo,
        /// Use the programs and tools of the last test run.
        #[arg(long)]
        no_build: bool,
        /// After the outbox demo, go on with light traffic and a failed event, and print the
        /// console's link.
        #[arg(long)]
        keep: bool,
    },
    /// Run everything that a change must pass; the same as `test --all`.
    Ci,
    /// Run the store suites on PostgreSQL 16, 17 and 18, and the broker suites on Kafka 3.9 and 4.
    Matrix(matrix::Matrix),
    /// Measure in release mode; figures go to target/bench.
    Bench(bench::Bench),
    /// Build the packages of a release in target/dist, then install and run each one.
    Dist {
        /// Package this binary instead of building a stamped one.
        /// Skips the advisories and `cargo install`.
        #[arg(long)]
        binary: Option<PathBuf>,
    },
    /// Run the deployment files on a private Docker engine, Kubernetes and systemd. Needs root.
    DeployTest(deploy_test::DeployTest),
    /// Qualify this checkout's card, envelope schema and client versions by running the Rust tests
    /// of CI and the extended tier.
    Evidence {
        /// Only update config/messaging/evidence.json, and leave the tests to CI.
        #[arg(long)]
        no_run: bool,
    },
    /// Print the release stamp for the checked-out commit, if its required scenarios passed.
    Stamp {
        /// The result of the test run, if it is not target/evidence/result.json.
        result: Option<PathBuf>,
    },
    /// Kill and suspend processes and servers, and check that every event is delivered.
    Faults {
        /// The duration of the faults, excluding startup, draining and checking.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=120))]
        minutes: u64,
        /// The random seed of the fault schedule.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run the administration test instead: restores, clones, topic changes and operator
        /// actions.
        #[arg(long, conflicts_with = "minutes")]
        admin: bool,
        #[command(flatten)]
        options: admin::Options,
    },
}

#[derive(Subcommand)]
enum Action {
    /// Install missing test tools and start the servers with fresh data, unless they are running.
    Up,
    /// Stop them and remove their data.
    Down,
    /// Print whether the servers are running, and exit with an error if not.
    Status,
    /// Print the shell command that sets the variables for the other languages' tests: eval
    /// "$(cargo xtask services env)".
    Env,
    /// The background process that `up` starts.
    #[command(hide = true)]
    Hold,
}

fn main() -> ExitCode {
    match perform(Arguments::parse().task) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the named suites, or else those that the selection implies. A run of the whole release
/// tier ends with the matrix of server versions.
fn run_tests(selection: &Selection, named_suites: Vec<Suite>) -> Result<bool> {
    let suites = if !named_suites.is_empty() {
        named_suites
    } else if selection.is_whole_tier() {
        selection.tier.suites()
    } else if selection.package == ["xtask"] {
        vec![Suite::Xtask]
    } else {
        vec![Suite::Rust]
    };

    let report = run::suites(&suites, selection)?;
    if selection.tier == Tier::Release && selection.is_whole_tier() {
        matrix::Matrix::default().run(report)
    } else {
        Ok(report.finish())
    }
}

/// Runs a task. Returns `false` if it ran and found a failure.
fn perform(task: Task) -> Result<bool> {
    match task {
        Task::Services { action } => match action {
            Action::Up => services::up(),
            Action::Down => services::down(),
            Action::Status => services::status(),
            Action::Env => services::environment(),
            Action::Hold => services::hold(),
        },
        Task::Check => run::check(),
        Task::Demo { component, no_build, keep } => {
            ensure!(!keep || component == demo::Demo::Outbox, "only the outbox demo has --keep");
            if !no_build {
                component.prepare()?;
            }
            component.run(keep)
        }
        Task::Ci => Ok(run::suites(&Tier::Ci.suites(), &Selection::of(Tier::Ci))?.finish()),
        Task::Test { all, release_tier, extended, package, binary, suite, filter } => {
            let tier = if extended {
                Tier::Extended
            } else if release_tier {
                Tier::Release
            } else if all || filter.is_some() || !binary.is_empty() {
                // A test that is asked for by name or binary runs even if it is too slow for the
                // default tier.
                Tier::Ci
            } else {
                Tier::Default
            };
            run_tests(&Selection { tier, package, binary, filter }, suite)
        }
        Task::Matrix(matrix) => matrix.run(run::Report::default()),
        Task::Dist { binary } => dist::build_and_check(binary),
        Task::DeployTest(test) => test.run(),
        Task::Evidence { no_run } => evidence::record(!no_run),
        Task::Stamp { result } => {
            let result = result.unwrap_or_else(|| root().join(evidence::RESULT));
            println!("{}", evidence::stamp(root(), &result)?);
            Ok(true)
        }
        Task::Bench(bench) => bench.run(),
        Task::Faults { minutes, seed, admin, options } => {
            setup::install([])?;
            if admin {
                Ok(run::independent_steps(options.steps(seed)?, &Services::find()?))
            } else {
                run::steps(suite::faults(minutes, seed)?, &Services::find()?)
            }
        }
    }
}
