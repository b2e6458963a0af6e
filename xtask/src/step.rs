//! One command of a run, and the count of its tests.
//!
//! Invariants: a step that could not run, timed out or selected no test counts as failed.
//! Its processes end with it.

use std::io::{BufRead as _, BufReader, PipeReader};
use std::os::unix::process::CommandExt as _;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::count::Count;
use crate::server::pause;
use crate::{root, setup};

const DEFAULT_LIMIT: Duration = Duration::from_mins(30);
/// The deadline of a step that may build the workspace, or that runs a whole tier.
pub(crate) const LONG_LIMIT: Duration = Duration::from_mins(75);

/// Leads a step's process group, and ends it when its input closes. That also happens when xtask is
/// interrupted or killed. nextest needs the pause to stop its tests, which have groups of their
/// own.
const GROUP_LEADER: &str = "trap '' TERM; read -r _; kill -TERM 0; sleep 15; kill -KILL 0";

/// A command that passes or fails.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) name: String,
    command: Command,
    limit: Duration,
}

impl Step {
    pub(crate) fn new(name: impl Into<String>, command: Command) -> Self {
        let name = name.into();
        Self { name, command, limit: DEFAULT_LIMIT }
    }

    /// Sets another deadline.
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Runs a build that the run cannot continue without.
    pub(crate) fn build(name: &str, command: Command) -> Result<()> {
        let mut step = Self::new(name, command).within(LONG_LIMIT);
        let (_, count) = step.run(&[], |line| eprint!("{line}"));
        ensure!(count.failed == 0, "{name} failed");
        Ok(())
    }

    /// Runs the command with these environment variables, and passes each line of its output to
    /// `show`. Returns its duration and its test results.
    pub(crate) fn run(
        &mut self,
        variables: &[(String, String)],
        mut show: impl FnMut(&str),
    ) -> (Duration, Count) {
        let started = Instant::now();
        let command = &mut self.command;
        if command.get_current_dir().is_none() {
            command.current_dir(root());
        }
        if command.get_envs().all(|(name, _)| name != "PATH") {
            command.env("PATH", setup::path());
        }

        command.envs(variables.iter().cloned());
        let count = run(command, self.limit, &mut show).unwrap_or_else(|error| {
            show(&format!("{error:#}\n"));
            Count::of_check(false)
        });
        (started.elapsed(), count)
    }
}

/// Runs a command, counts its tests and passes each line of its output to `show`.
fn run(command: &mut Command, limit: Duration, show: &mut impl FnMut(&str)) -> Result<Count> {
    // Dropping the lifeline ends the command's process group.
    let mut lifeline = start_group(command)?;
    let deadline = Instant::now() + limit;
    let (reader, writer) = std::io::pipe().context("create a pipe")?;
    command.stdout(writer.try_clone().context("share a pipe")?);
    let child = command.stderr(writer).stdin(Stdio::null()).spawn();

    // The command holds the pipe open until these are replaced.
    command.stdout(Stdio::null()).stderr(Stdio::null());

    let mut child = child.with_context(|| format!("start {}", command.get_program().display()))?;
    let mut count = Count::default();
    let mut has_test_results = false;
    let mut read = |line: String| {
        show(&line);
        has_test_results |= count.read(line.trim_end());
    };

    let output = lines(reader);
    let succeeded = loop {
        // The bound keeps endless output from postponing the deadline.
        output.try_iter().take(10_000).for_each(&mut read);
        if let Some(status) = child.try_wait().context("wait for a step")? {
            break status.success();
        }
        if Instant::now() >= deadline {
            lifeline = None;
        }
        pause();
    };

    let timed_out = lifeline.take().is_none();
    // Read the remaining output, but not for long, because a process that has left the group can
    // keep the pipe open.
    let until = Instant::now() + Duration::from_secs(5);
    let next = || output.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
    std::iter::from_fn(next).for_each(read);

    if timed_out {
        count.failed += 1;
        // The report appends "failed" to this text.
        count.failures.push(format!("timed out after {limit:?}: this step"));
        return Ok(count);
    }
    if !has_test_results {
        return Ok(Count::of_check(succeeded));
    }

    add_hidden_failure(&mut count, succeeded);
    Ok(count)
}

/// Counts one failure if no test failed, but the command did or it selected no test.
/// The report appends "failed" to each name.
fn add_hidden_failure(count: &mut Count, command_succeeded: bool) {
    if count.failed == 0 && (!command_succeeded || count.passed + count.ignored == 0) {
        count.failed = 1;
        count.failures.push(if command_succeeded {
            "no test was selected: this".to_owned()
        } else {
            "the command itself".to_owned()
        });
    }
}

/// Makes `command` start in a new process group, which lives until the result is dropped.
fn start_group(command: &mut Command) -> Result<Option<ChildStdin>> {
    let mut leader = Command::new("sh")
        .args(["-c", GROUP_LEADER])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .context("start a process group")?;
    command.process_group(leader.id().cast_signed());

    let lifeline = leader.stdin.take();
    std::thread::spawn(move || leader.wait());
    Ok(lifeline)
}

/// Reads the pipe's lines on another thread.
fn lines(pipe: PipeReader) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
        lines.try_for_each(|line| sender.send(format!("{}\n", String::from_utf8_lossy(&line))))
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of passed and of failed tests that a shell script counts as.
    fn outcome(script: &str) -> (u64, u64) {
        let mut shell = Command::new("sh");
        let count = run(shell.args(["-c", script]), DEFAULT_LIMIT, &mut |_| {}).unwrap();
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
    fn deadline_fails_a_step() {
        let mut sleep = Command::new("sleep");
        let count = run(sleep.arg("3600"), Duration::ZERO, &mut |_| {}).unwrap();
        assert_eq!(count.failures, ["timed out after 0ns: this step"]);
    }

    #[test]
    fn background_processes_end_with_the_step() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display();
        // The background process inherits the lock, which is free again only once it has ended.
        assert_eq!(outcome(&format!("exec 3> {path}; flock 3; sleep 3600 &")), (1, 0));
        assert_eq!(outcome(&format!("flock --timeout 60 {path} true")), (1, 0));
    }

    #[test]
    fn a_failed_command_and_an_empty_selection_are_failures() {
        assert_eq!(outcome(&format!("{PASSED}; exit 1")), (3, 1));
        assert_eq!(outcome(NONE), (0, 1));
    }
}
