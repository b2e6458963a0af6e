//! Waiting for a condition with a deadline.
//!
//! Invariant: a deadline is generous enough for a busy machine. It ends a broken test and never measures speed.
#![expect(clippy::disallowed_methods, reason = "the one place that sleeps")]

use std::time::{Duration, Instant};

/// The default deadline.
pub const LIMIT: Duration = Duration::from_secs(120);

/// Polls until `probe` returns a value.
pub async fn eventually<T>(condition: &str, probe: impl AsyncFnMut() -> Option<T>) -> T {
    within(LIMIT, condition, probe).await
}

/// [`eventually`] with another deadline.
pub async fn within<T>(
    limit: Duration,
    condition: &str,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        let probed = Instant::now();
        if let Some(found) = probe().await {
            return found;
        }
        check_deadline(start, limit, condition);
        pass(pause(start, probed)).await;
    }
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

/// Many probes start a process or open a connection. Slow probes and long waits therefore poll less often, which leaves
/// the CPU to the work that the test is waiting for.
fn pause(start: Instant, probed: Instant) -> Duration {
    let pause = (start.elapsed() / 10).max(probed.elapsed() * 2);
    pause.clamp(Duration::from_millis(20), Duration::from_millis(750))
}

#[track_caller]
fn check_deadline(start: Instant, limit: Duration, condition: &str) {
    assert!(start.elapsed() < limit, "not within {limit:?}: {condition}");
}
