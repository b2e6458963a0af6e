//! The process's own clock, timer and randomness, behind the core's ports.

use application_core::clock::{Clock, Timer};
use domain_core::identity::ClaimToken;
use domain_core::instant::MonotonicInstant;
use std::time::{Duration, Instant};

/// Time since the process's start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessClock(Instant);

impl ProcessClock {
    /// The clock begins now.
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for ProcessClock {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

/// The runtime's timer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessTimer;

#[async_trait::async_trait]
impl Timer for ProcessTimer {
    #[expect(
        clippy::disallowed_methods,
        reason = "the one implementation of the timer port"
    )]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// A token that nobody can guess.
pub(crate) fn draw_token() -> ClaimToken {
    ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes())
}

/// This machine's name.
pub(crate) fn host() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    if host.is_empty() { "host" } else { host }.to_owned()
}
