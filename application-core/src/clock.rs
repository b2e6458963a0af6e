//! The clock and timer ports, which let tests control time.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// The process's monotonic clock.
pub trait Clock: Send + Sync {
    /// The current time.
    fn now(&self) -> MonotonicInstant;

    /// The date and time after `delay`, for a message. `None` if the clock has no calendar.
    fn date_after(&self, _delay: Duration) -> Option<String> {
        None
    }
}

/// An async timer that is independent of the runtime.
#[async_trait::async_trait]
pub trait Timer: Send + Sync {
    /// Completes after `duration`.
    async fn sleep(&self, duration: Duration);
}
