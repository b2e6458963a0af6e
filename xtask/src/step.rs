//! One command of a run, and the count of its tests.
//!
//! Invariant: a step that could not run, or that selected no test, counts as failed.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::count::Count;
use crate::services::Services;
use crate::{root, setup};

/// A command that passes or fails.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) name: String,
    command: Command,
}

impl Step {
    pub(crate) fn new(name: impl Into<String>, command: Command) -> Self {
        let name = name.into();
        Self { name, command }
    }

    pub(crate) fn run(
        &mut self,
        services: &Services,
        mut show: impl FnMut(&str),
    ) -> (Duration, Count) {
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
