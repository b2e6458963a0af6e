//! Lets a test shorten the fixed intervals of `serve`, instead of waiting for them.
//!
//! A `qualification` build caps them at `COUNTERSIGN_TEST_MAX_INTERVAL_MS`. Other builds ignore the variable. Deadlines,
//! leases and the relay's polling are never affected.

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
    static MAXIMUM: LazyLock<Duration> = LazyLock::new(|| {
        match QUALIFICATION.then(|| std::env::var("COUNTERSIGN_TEST_MAX_INTERVAL_MS")) {
            Some(Ok(millis)) => match millis.parse() {
                Ok(millis) => Duration::from_millis(millis),
                Err(_) => panic!("COUNTERSIGN_TEST_MAX_INTERVAL_MS must be a whole number"),
            },
            _ => Duration::MAX,
        }
    });
    *MAXIMUM
}
