//! Time, given from outside.

use domain_core::instant::MonotonicInstant;
use std::time::Duration;

/// The process's monotonic clock.
pub trait Clock: Send + Sync {
    /// Now.
    fn now(&self) -> MonotonicInstant;
}

/// Waits.
#[async_trait::async_trait]
pub trait Timer: Send + Sync {
    /// Returns after this long.
    async fn sleep(&self, duration: Duration);
}
