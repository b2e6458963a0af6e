//! Test results, read from the output of nextest and of Rust's own test harness.

use std::time::Duration;

/// How much of a panic's message the summary repeats.
const PANIC_LINES: usize = 12;
const PANIC_COLUMNS: usize = 400;

/// Tests by result.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) ignored: u64,
    /// The names of the passed tests, if the harness prints them.
    pub(crate) successes: Vec<String>,
    pub(crate) failures: Vec<String>,
    pub(crate) skipped: Vec<String>,
    /// The first lines of each panic, for a reader who sees only the end of a long log.
    pub(crate) panics: Vec<String>,
    /// How many further lines belong to the panic that is being read.
    panic_lines_left: usize,
    /// The time, binary and name of each test that nextest ran.
    times: Vec<(Duration, String)>,
}

impl Count {
    /// One check without a harness.
    pub(crate) fn of_check(passed: bool) -> Self {
        Self { passed: u64::from(passed), failed: u64::from(!passed), ..Self::default() }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.ignored += other.ignored;
        self.successes.extend(other.successes);
        self.failures.extend(other.failures);
        self.skipped.extend(other.skipped);
        self.times.extend(other.times);
    }

    /// The ten slowest tests, one per line.
    pub(crate) fn slowest(&mut self) -> String {
        self.times.sort();
        let line =
            |(time, test): &(Duration, String)| format!("{:7.1} s  {test}\n", time.as_secs_f64());
        self.times.iter().rev().take(10).map(line).collect()
    }

    /// Takes a line of output. Returns `true` for a nextest result or a harness's total, which
    /// shows that the command reports its tests itself.
    pub(crate) fn read(&mut self, line: &str) -> bool {
        self.read_panic(line.trim_start());
        self.read_nextest(line).is_some() || self.read_harness(line)
    }

    fn read_panic(&mut self, line: &str) {
        if line.starts_with("thread '") && line.contains(" panicked at ") {
            self.panic_lines_left = PANIC_LINES;
        } else if line.starts_with("note: run with `RUST_BACKTRACE") {
            self.panic_lines_left = 0;
        }
        if self.panic_lines_left > 0 {
            self.panic_lines_left -= 1;
            self.panics.push(line.chars().take(PANIC_COLUMNS).collect());
        }
    }

    /// Reads a line such as `PASS [ 0.012s] ( 3/80) package::binary module::test`.
    /// Returns `None` for a line of another form.
    fn read_nextest(&mut self, line: &str) -> Option<()> {
        let (status, rest) = line.trim_start().split_once(" [")?;
        let (seconds, rest) = rest.split_once("s] (")?;
        let test = rest.split_once(") ")?.1;
        let name = test.rsplit(' ').next()?.to_owned();

        // A test that is still running has a time like `>120.000`.
        if let Ok(seconds) = seconds.trim().parse() {
            self.times.push((Duration::from_secs_f64(seconds), test.to_owned()));
        }

        match status {
            "PASS" | "LEAK" => {
                self.passed += 1;
                self.successes.push(name);
            }
            "SLOW" | "TERMINATING" => {}
            _ => {
                self.failed += 1;
                self.failures.push(name);
            }
        }
        Some(())
    }

    /// Reads a line of Rust's own harness. The names come from `test NAME ... RESULT`, and the
    /// numbers only from the line `test result: ...`, for which it returns `true`.
    fn read_harness(&mut self, line: &str) -> bool {
        match line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) {
            Some((name, "FAILED")) => self.failures.push(name.to_owned()),
            Some((name, result)) if result.starts_with("ignored") => {
                self.skipped.push(name.to_owned())
            }
            // Output of a child process can displace the result.
            // A failure still shows in the harness's total.
            Some((name, _)) => self.successes.push(name.to_owned()),
            None => {}
        }

        let Some((_, counts)) =
            line.strip_prefix("test result: ").and_then(|rest| rest.split_once(". "))
        else {
            return false;
        };

        for count in counts.split("; ") {
            match count.split_once(' ').map(|(number, what)| (number.parse::<u64>(), what)) {
                Some((Ok(number), "passed")) => self.passed += number,
                Some((Ok(number), "failed")) => self.failed += number,
                Some((Ok(number), "ignored")) => self.ignored += number,
                _ => {}
            }
        }
        true
    }

    pub(crate) fn line(&self) -> String {
        let mut line = format!("{} passed, {} failed", self.passed, self.failed);
        if self.ignored > 0 {
            line += &format!(", {} skipped", self.ignored);
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tests_are_named() {
        let mut count = Count::default();
        assert!(!count.read("test a::b ... FAILED"));
        assert!(!count.read("test a::c ... ok"));
        assert!(count.read("test result: FAILED. 4 passed; 1 failed; 0 ignored"));
        assert_eq!(
            (count.line().as_str(), count.failures, count.successes),
            ("4 passed, 1 failed", vec!["a::b".to_owned()], vec!["a::c".to_owned()])
        );
    }

    #[test]
    fn keeps_the_message_of_a_panic() {
        let (mut count, place) = (Count::default(), "thread 'a::b' (7) panicked at a.rs:1:2:");
        for line in ["before", place, "    left: 1", "note: run with `RUST_BACKTRACE=1`", "after"] {
            count.read(line);
        }
        assert_eq!(count.panics, [place, "left: 1"]);
    }

    #[test]
    fn reads_nextest_results_once() {
        let mut count = Count::default();
        for line in [
            "        PASS [   0.012s] (1/4) store::it a::b",
            "        SLOW [>120.000s] (───) store::it a::c",
            "     TIMEOUT [ 600.003s] (2/4) store::it a::c",
            "        FAIL [   1.200s] (3/4) store a::d",
            "    test a::d ... FAILED",
            "    test result: FAILED. 0 passed; 1 failed; 0 ignored",
            "     Summary [ 601.215s] 3 tests run: 1 passed, 2 failed",
        ] {
            count.read(line);
        }

        assert_eq!(count.line(), "1 passed, 2 failed");
        assert_eq!(count.successes, ["a::b"]);
        assert_eq!(count.failures, ["a::c", "a::d"]);
        assert_eq!(
            count.slowest(),
            "  600.0 s  store::it a::c\n    1.2 s  store a::d\n    0.0 s  store::it a::b\n"
        );
    }
}
