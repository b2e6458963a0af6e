//! The limits and the retry schedule of a subscription.

use std::num::NonZeroU32;
use std::time::Duration;

/// How a subscription delivers keys in parallel. The limits apply to one process.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// Events in flight at once, each of a different key. Zero counts as one.
    pub concurrency: usize,
    /// Attempts per second.
    pub rate_limit: Option<NonZeroU32>,
    /// The delay before each retry after a transient failure.
    /// If the last retry fails too, automatic retries end.
    pub retry_schedule: Vec<Duration>,
    /// How long a revoked partition waits for attempts in flight.
    pub drain_timeout: Duration,
    /// The handler's own timeout for one attempt, if it has one.
    /// It is added to the wait before a stall is reported.
    pub attempt_timeout: Option<Duration>,
}

impl Default for Policy {
    /// Retries for about 18 hours.
    fn default() -> Self {
        let seconds = [1, 2, 5, 15, 60, 300, 1_800, 7_200, 18_000, 36_000];
        Self {
            concurrency: 32,
            rate_limit: None,
            retry_schedule: seconds.map(Duration::from_secs).into(),
            drain_timeout: Duration::from_secs(20),
            attempt_timeout: None,
        }
    }
}

/// The likely cause of a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The receiver rejected this event. It gets a few quick retries.
    Rejected,
    /// The receiver was unavailable. The event follows the retry schedule.
    Transient,
    /// As `Transient`, and the rate adapts to the receiver.
    /// No other attempt may start for this long, which may be zero.
    Throttled(Duration),
    /// As `Transient`, and the circuit opens without waiting for other keys to fail.
    Gone,
    /// Nobody was there to receive the event, so it is [deferred](super::Scheduler::defer) instead
    /// of counted as failed.
    Unattended,
    /// The handler has given this event up. It gets no retry, and the circuit breaker ignores it.
    Final,
    /// The handler has asked for this event again after so long, which is no failure.
    Postponed(Duration),
}

/// The next attempt of a failed event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// Failures so far that count against the event.
    pub attempts: u32,
    /// The time until the next attempt.
    pub delay: Duration,
}
