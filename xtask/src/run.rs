//! Running steps, counting their tests, and the table at the end.
//!
//! Invariant: a step that could not run, or that selected no test, counts as failed; the last line is the
//! plain total.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::count::Count;
use crate::evidence::Check;
use crate::nextest::{self, Selection};
use crate::services::Services;
use crate::suite::Suite;
use crate::{deployable, root, setup};

/// How many steps outside nextest run together. Most of them use one core and often wait.
const CONCURRENT_STEPS: usize = 3;

/// A command that passes or fails.
pub(crate) struct Step {
    name: String,
    command: Command,
}

impl Step {
    pub(crate) fn new(name: impl Into<String>, command: Command) -> Self {
        let name = name.into();
        Self { name, command }
    }

    fn run(&mut self, services: &Services, mut show: impl FnMut(&str)) -> (Duration, Count) {
        let (started, command) = (Instant::now(), &mut self.command);
        if command.get_current_dir().is_none() {
            command.current_dir(root());
        }
        if command.get_envs().all(|(name, _)| name != "PATH") {
            command.env("PATH", setup::path());
        }
        command.envs(services.variables().iter().cloned());
        let count = run(command, &mut show).unwrap_or_else(|error| {
            show(&format!("{error:#}\n"));
            Count::of_check(false)
        });
        (started.elapsed(), count)
    }
}

/// Runs suites on services that are found or started once.
pub(crate) fn suites(suites: &[Suite], selection: &Selection) -> Result<Report> {
    let mut report = Report::default();
    let tools = suites.iter().filter_map(|suite| suite.extra_tools());
    report.time("install tools", || setup::install(tools))?;
    let runs_rust_tests = suites.contains(&Suite::Rust);
    let mut check = None;
    // On a new machine the servers are downloaded while the compiler works.
    let services = std::thread::scope(|scope| {
        let download = scope.spawn(Services::download);
        if runs_rust_tests && selection.is_whole_tier() {
            check = Some(report.time("build the deployable binary", Check::begin)?);
        } else if runs_rust_tests && selection.includes("app-bootstrap") {
            report.time("build the deployable binary", deployable::build)?;
        }
        if suites.iter().any(|suite| suite.uses_test_build()) {
            report.time("build the tests", build_tests)?;
        }
        report.time("start the servers", || {
            download.join().ok().context("download the servers")??;
            Services::find()
        })
    })?;
    if check.is_some() {
        report.check("every test is in a tier", nextest::check_tiers);
    }
    let mut concurrent = Vec::new();
    for suite in suites {
        let steps = suite.steps(selection)?;
        match suite.runs_alone() {
            true => report.run(steps, &services),
            false => concurrent.push(steps),
        }
    }
    report.run_together(concurrent, &services);
    if let Some(check) = check
        && let Err(error) = check.finish(&report.total, &services)
    {
        writeln!(report.table, "required scenarios: {error:#}")?;
        report.total.failed += 1;
    }
    Ok(report)
}

fn build_tests() -> Result<()> {
    let mut build = nextest::on_build("test --no-run");
    let status = build.current_dir(root()).status().context("start cargo")?;
    anyhow::ensure!(status.success(), "the test build failed");
    Ok(())
}

/// Runs steps and prints their results; `false` when something failed.
pub(crate) fn steps(steps: Vec<Step>, services: &Services) -> Result<bool> {
    let mut report = Report::default();
    report.run(steps, services);
    Ok(report.finish())
}

/// The results of the steps that have run so far.
pub(crate) struct Report {
    table: String,
    total: Count,
    started: Instant,
}

impl Default for Report {
    fn default() -> Self {
        Self {
            table: String::new(),
            total: Count::default(),
            started: Instant::now(),
        }
    }
}

impl Report {
    /// Runs steps in order and shows their output at once, continuing after a failure.
    pub(crate) fn run(&mut self, steps: Vec<Step>, services: &Services) {
        for mut step in steps {
            println!("\n=== {}", step.name);
            let (time, count) = step.run(services, |line| print!("{line}"));
            self.add(&step.name, time, count);
        }
    }

    /// Runs several sequences of steps at a time, and shows a step's output when it has ended.
    fn run_together(&mut self, sequences: Vec<Vec<Step>>, services: &Services) {
        let (queue, report) = (Mutex::new(sequences.into_iter()), Mutex::new(self));
        let next = || queue.lock().ok()?.next();
        let work = || {
            for mut step in std::iter::from_fn(next).flatten() {
                let mut output = String::new();
                let (time, count) = step.run(services, |line| output.push_str(line));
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
        self.total.add(count);
    }

    /// Prints the table and the total; `false` when something failed or nothing ran.
    pub(crate) fn finish(self) -> bool {
        let elapsed = row("elapsed", self.started.elapsed());
        println!("\n{}{elapsed}\n{}", self.table, self.total.line());
        self.total.failed == 0 && self.total.passed > 0
    }
}

fn row(name: &str, time: Duration) -> String {
    format!("{name:40} {:>5} s", time.as_secs())
}

/// Runs a command, counts its tests and passes each line of its output to `show`.
fn run(command: &mut Command, show: &mut impl FnMut(&str)) -> Result<Count> {
    let (reader, writer) = std::io::pipe().context("create a pipe")?;
    command.stdout(writer.try_clone().context("share a pipe")?);
    let child = command.stderr(writer).stdin(Stdio::null()).spawn();
    // The command holds the pipe open until these are replaced.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = child.with_context(|| format!("start {}", command.get_program().display()))?;
    let mut count = Count::default();
    let mut harnesses = false;
    let mut output = BufReader::new(reader);
    let mut line = Vec::new();
    while output
        .read_until(b'\n', &mut line)
        .context("read what a step says")?
        > 0
    {
        let text = String::from_utf8_lossy(&line);
        show(&text);
        harnesses |= count.read(text.trim_end());
        line.clear();
    }
    let succeeded = child.wait().context("wait for a step")?.success();
    if !harnesses {
        return Ok(Count::of_check(succeeded));
    }
    if count.failed == 0 && (!succeeded || count.passed == 0) {
        count.failed = 1;
        count.failures.push(match succeeded {
            true => "no test was selected: this".to_owned(),
            false => "the command itself".to_owned(),
        });
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(script: &str) -> (u64, u64) {
        let mut shell = Command::new("sh");
        let count = run(shell.args(["-c", script]), &mut |_| {}).unwrap();
        (count.passed, count.failed)
    }

    const PASSED: &str =
        "echo 'test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; finished in 0.1s'";
    const NONE: &str =
        "echo 'test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured; finished in 0.1s'";

    #[test]
    fn harnesses_are_summed_and_anything_else_is_one_check() {
        assert_eq!(outcome(&format!("{PASSED}; {NONE}; {PASSED}")), (6, 0));
        assert_eq!(outcome("echo test result"), (1, 0));
        assert_eq!(outcome("exit 3"), (0, 1));
    }

    #[test]
    fn a_failed_command_and_an_empty_selection_are_failures() {
        assert_eq!(outcome(&format!("{PASSED}; exit 1")), (3, 1));
        assert_eq!(outcome(NONE), (0, 1));
    }
}
