//! Runs test suites, and prints a table of their results. A *suite* is a list of *steps*, each of
//! which is one command. The *static* suites need neither servers nor the test build.
//!
//! Invariant: the last line is the plain total.

use std::fmt::Write as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::count::Count;
use crate::evidence::{self, Check};
use crate::nextest::{self, Selection};
use crate::services::Services;
use crate::step::{LONG_LIMIT, Step};
use crate::suite::{self, Suite};
use crate::{deployable, setup};

/// How many steps outside nextest run together. Most of them use one core and often wait.
const CONCURRENT_STEPS: usize = 3;

/// `cargo xtask check`: everything that needs no server, up to the first failure.
pub(crate) fn check() -> Result<bool> {
    let statics = [Suite::Format, Suite::Xtask, Suite::Clippy];
    let mut report = suites(&statics, &Selection::default())?;
    if report.total.failed == 0 {
        // The journal's tests run its examples.
        Step::build("the examples' build", nextest::on_build("build --examples"))?;

        let tests = Step::new("tests without servers", nextest::run_serverless()?);
        report.run(vec![tests.within(LONG_LIMIT)], &[]);
    }
    Ok(report.finish())
}

/// Runs the static suites up to their first failure, and then the others on services that are found
/// or started once.
pub(crate) fn suites(suites: &[Suite], selection: &Selection) -> Result<Report> {
    let mut report = Report::default();
    let tools = suites.iter().filter_map(|suite| suite.extra_tools());
    report.time("install tools", || setup::install(tools))?;
    run_static(&mut report, suites, selection)?;
    if report.total.failed > 0 {
        return Ok(report);
    }

    let mut suites = suites.to_vec();
    suites.retain(|suite| !Suite::STATIC.contains(suite));
    if suites.is_empty() {
        return Ok(report);
    }

    // The remaining suites need the servers.
    let Prepared { services, scenario_check, cards } = prepare(&mut report, &suites, selection)?;
    if suites.contains(&Suite::Rust) && selection.is_whole_tier() {
        report.check("every test is in a tier", || {
            let tests = nextest::check_tiers()?;
            match &cards {
                Some(cards) => evidence::check_scenarios_exist(cards, &tests),
                None => Ok(()),
            }
        });
    }

    // Suites that need the machine to themselves run at once. The others are collected as sequences
    // of steps, which run side by side afterwards.
    let mut concurrent = Vec::new();
    for suite in suites {
        if let (Suite::Extended, Some(check)) = (suite, &scenario_check) {
            let tests = suite::extended_rust_tests(&check.filterset()?)?;
            report.run(vec![tests], services.variables());
        }

        let steps = suite.steps(selection)?;
        match suite {
            Suite::Admin | Suite::Extended => report.run_each(steps, &services),
            _ if suite.runs_alone() => report.run(steps, services.variables()),
            // Each client's step is independent of the others.
            Suite::Clients => concurrent.extend(steps.into_iter().map(|step| vec![step])),
            _ => concurrent.push(steps),
        }
    }

    report.run_together(concurrent, &services);
    if let Some(check) = scenario_check
        && let Err(error) = check.finish(&report.total, &services)
    {
        writeln!(report.table, "required scenarios: {error:#}")?;
        report.total.failed += 1;
    }
    Ok(report)
}

/// Runs the static ones among `suites`, up to the first failed step.
fn run_static(report: &mut Report, suites: &[Suite], selection: &Selection) -> Result<()> {
    for suite in Suite::STATIC.iter().filter(|suite| suites.contains(suite)) {
        for step in suite.steps(selection)? {
            report.run(vec![step], &[]);
            if report.total.failed > 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// What the suites that need servers run on.
struct Prepared {
    services: Services,
    /// With the `Extended` suite, verifies that the tests which a release requires (its
    /// *scenarios*) have passed.
    scenario_check: Option<Check>,
    /// In other runs that build the deployable binary, its capabilities and their required tests.
    cards: Option<serde_json::Value>,
}

/// Builds what the suites need, and finds or starts the servers. The *deployable* binary is a debug
/// build with the features of a release.
fn prepare(report: &mut Report, suites: &[Suite], selection: &Selection) -> Result<Prepared> {
    let mut scenario_check = None;
    let mut cards = None;

    // On a new machine the servers are downloaded while the compiler works.
    let services = std::thread::scope(|scope| {
        let download = scope.spawn(Services::download);
        let build_tests = || Step::build("the test build", selection.build());
        if suites.iter().any(|suite| suite.uses_test_build()) {
            report.time("build the tests", build_tests)?;
        }

        if suites.contains(&Suite::Extended) {
            scenario_check = Some(report.time("build the deployable binary", Check::begin)?);
        } else if suites.contains(&Suite::Releases)
            || (suites.contains(&Suite::Rust) && selection.needs_deployable()?)
        {
            cards = Some(report.time("build the deployable binary", deployable::build)?);
        }

        if scenario_check.is_some() || cards.is_some() {
            report.time("install a browser and Helm", || setup::install(["console"]))?;
        }

        report.time("start the servers", || {
            download.join().ok().context("download the servers")??;
            Services::find()
        })
    })?;
    Ok(Prepared { services, scenario_check, cards })
}

/// Runs steps and prints their results; `false` when something failed.
pub(crate) fn steps(steps: Vec<Step>, services: &Services) -> Result<bool> {
    let mut report = Report::default();
    report.run(steps, services.variables());
    Ok(report.finish())
}

/// Like [`steps`], for independent steps, which run several at a time.
pub(crate) fn independent_steps(steps: Vec<Step>, services: &Services) -> bool {
    let mut report = Report::default();
    report.run_each(steps, services);
    report.finish()
}

/// The results of the steps that have run so far.
pub(crate) struct Report {
    table: String,
    total: Count,
    started: Instant,
}

impl Default for Report {
    fn default() -> Self {
        Self { table: String::new(), total: Count::default(), started: Instant::now() }
    }
}

impl Report {
    /// Runs steps in order and shows their output at once, continuing after a failure.
    pub(crate) fn run(&mut self, steps: Vec<Step>, variables: &[(String, String)]) {
        for mut step in steps {
            println!("\n=== {}", step.name);
            let (time, count) = step.run(variables, |line| print!("{line}"));
            self.add(&step.name, time, count);
        }
    }

    /// Runs independent steps, several at a time.
    fn run_each(&mut self, steps: Vec<Step>, services: &Services) {
        self.run_together(steps.into_iter().map(|step| vec![step]).collect(), services);
    }

    /// Runs several sequences of steps at a time, and shows a step's output when it has ended.
    fn run_together(&mut self, sequences: Vec<Vec<Step>>, services: &Services) {
        let queue = Mutex::new(sequences.into_iter());
        let report = Mutex::new(self);
        let next = || queue.lock().ok()?.next();
        let work = || {
            for mut step in std::iter::from_fn(next).flatten() {
                let mut output = String::new();
                let (time, count) = step.run(services.variables(), |line| output.push_str(line));
                let mut report = report.lock().expect("no worker panics");
                print!("\n=== {}\n{output}", step.name);
                report.add(&step.name, time, count);
            }
        };

        std::thread::scope(|scope| {
            for _ in 0..CONCURRENT_STEPS {
                scope.spawn(work);
            }
        });
    }

    /// Lists the time of work that the run cannot continue without.
    fn time<T>(&mut self, name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        println!("\n=== {name}");
        let started = Instant::now();
        let result = work()?;
        self.table += &format!("{}\n", row(name, started.elapsed()));
        Ok(result)
    }

    /// Runs a check in this process, and counts it as one test.
    fn check(&mut self, name: &str, check: impl FnOnce() -> Result<()>) {
        println!("\n=== {name}");
        let started = Instant::now();
        let result = check().inspect_err(|error| println!("    {error:#}"));
        self.add(name, started.elapsed(), Count::of_check(result.is_ok()));
    }

    fn add(&mut self, name: &str, time: Duration, count: Count) {
        self.table += &format!("{}  {}\n", row(name, time), count.line());
        for name in &count.failures {
            self.table += &format!("    {name} failed\n");
        }
        for line in count.panics.iter().filter(|_| count.failed > 0) {
            self.table += &format!("      | {line}\n");
        }
        self.total.add(count);
    }

    /// Prints the table and the total; `false` when something failed or nothing ran.
    pub(crate) fn finish(mut self) -> bool {
        let slowest = self.total.slowest();
        if !slowest.is_empty() {
            print!("\nslowest tests:\n{slowest}");
        }
        let elapsed = row("elapsed", self.started.elapsed());
        println!("\n{}{elapsed}\n{}", self.table, self.total.line());
        self.total.failed == 0 && self.total.passed > 0
    }
}

fn row(name: &str, time: Duration) -> String {
    format!("{name:40} {:>5} s", time.as_secs())
}
