//! Lets a test shorten the fixed intervals of `serve`, instead of waiting for them.
//!
//! A `qualification` build caps them at `COUNTERSIGN_TEST_MAX_INTERVAL_MS`. Other builds ignore the
//! variable. Deadlines, leases and the relay's polling are never affected.

use crate::release::card_files::QUALIFICATION;
use crate::runtime::process::ProcessTimer;
use application_core::clock::Timer;
use std::sync::LazyLock;
use std::time::Duration;

/// The timer of periodic jobs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IntervalTimer;

#[async_trait::async_trait]
impl Timer for IntervalTimer {
    async fn sleep(&self, interval: Duration) {
        ProcessTimer.sleep(capped(interval)).await;
    }
}

/// The interval, unless a test has set a shorter maximum.
pub(crate) fn capped(interval: Duration) -> Duration {
    interval.min(maximum())
}

/// The longest interval; unlimited outside tests.
pub(crate) fn maximum() -> Duration {
    static MAXIMUM: LazyLock<Option<Duration>> =
        LazyLock::new(|| test_setting("COUNTERSIGN_TEST_MAX_INTERVAL_MS"));
    MAXIMUM.unwrap_or(Duration::MAX)
}

/// A test's override of the time without progress after which the health report shows a stall.
pub(crate) fn stall_limit() -> Option<Duration> {
    test_setting("COUNTERSIGN_TEST_STALL_LIMIT_MS")
}

/// A test's override of the time without a finished call after which the watchdog stops the
/// process.
pub(super) fn watchdog_limit() -> Option<Duration> {
    test_setting("COUNTERSIGN_TEST_WATCHDOG_LIMIT_MS")
}

fn test_setting(name: &str) -> Option<Duration> {
    let millis = std::env::var(name)
        .ok()
        .filter(|_| QUALIFICATION)?
        .parse()
        .unwrap_or_else(|_| panic!("{name} must be a whole number"));
    Some(Duration::from_millis(millis))
}
