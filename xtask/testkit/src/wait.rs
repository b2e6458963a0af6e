//! Waiting for a condition with a deadline.
//!
//! Invariant: a deadline is generous enough for a busy machine.
//! It ends a broken test and never measures speed.
#![expect(clippy::disallowed_methods, reason = "the one place that sleeps")]

use std::io::{Read as _, Seek as _};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The default deadline.
pub const LIMIT: Duration = Duration::from_secs(120);

/// Polls until `probe` returns a value.
pub async fn eventually<T>(condition: &str, probe: impl AsyncFnMut() -> Option<T>) -> T {
    within(LIMIT, condition, probe).await
}

/// [`eventually`] with another deadline, which also cancels a probe that does not return.
pub async fn within<T>(
    limit: Duration,
    condition: &str,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        let probed = Instant::now();
        let left = limit.saturating_sub(start.elapsed());
        if let Ok(Some(found)) = tokio::time::timeout(left, probe()).await {
            return found;
        }
        check_deadline(start, limit, condition);
        pass(pause(start, probed)).await;
    }
}

/// Like [`Command::output`], but kills the process and fails at the deadline.
#[track_caller]
pub fn output(limit: Duration, command: &mut Command) -> Output {
    // Unlike a pipe, a file can be read to its end while a descendant still has it open.
    let files = [(); 2].map(|()| tempfile::tempfile().unwrap());
    let [stdout, stderr] = files.each_ref().map(|file| file.try_clone().unwrap());
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    let (mut child, start) = (command.spawn().unwrap(), Instant::now());
    while child.try_wait().unwrap().is_none() && start.elapsed() < limit {
        std::thread::sleep(Duration::from_millis(5));
    }

    let exited = child.try_wait().unwrap().is_some();
    child.kill().unwrap();
    let status = child.wait().unwrap();
    let [stdout, stderr] = files.map(|mut file| {
        let mut bytes = Vec::new();
        file.rewind().unwrap();
        file.read_to_end(&mut bytes).unwrap();
        bytes
    });
    let (arguments, errors) = (command.get_args(), String::from_utf8_lossy(&stderr));
    assert!(exited, "no exit within {limit:?}: {arguments:?}\n{errors}");

    Output { status, stdout, stderr }
}

/// [`eventually`] for code without a runtime.
#[track_caller]
pub fn until<T>(condition: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let probed = Instant::now();
        if let Some(found) = probe() {
            return found;
        }
        check_deadline(start, LIMIT, condition);
        std::thread::sleep(pause(start, probed));
    }
}

/// Lets time pass, for a fault that is defined by its duration.
pub async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Many probes start a process or open a connection. Slow probes and long waits therefore poll less
/// often, which leaves the CPU to the work that the test is waiting for.
fn pause(start: Instant, probed: Instant) -> Duration {
    let pause = (start.elapsed() / 10).max(probed.elapsed() * 2);
    pause.clamp(Duration::from_millis(20), Duration::from_millis(750))
}

#[track_caller]
fn check_deadline(start: Instant, limit: Duration, condition: &str) {
    assert!(start.elapsed() < limit, "not within {limit:?}: {condition}");
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(50);

    #[tokio::test]
    #[should_panic(expected = "not within 50ms: an answer")]
    async fn deadline_cancels_a_probe() {
        within::<()>(SHORT, "an answer", async || std::future::pending().await).await;
    }

    #[test]
    #[should_panic(expected = "no exit within 50ms")]
    fn deadline_kills_a_command() {
        output(SHORT, Command::new("sleep").arg("3600"));
    }
}
