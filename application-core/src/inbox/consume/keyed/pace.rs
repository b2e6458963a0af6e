//! Divides one rate limit between a subscription's live scheduler and that of its replay.
//!
//! Invariant: a scheduler holds at most one reserved turn, so two busy ones alternate.

use std::num::NonZeroU32;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Unused time that may be made up for, because timers fire late.
const SLACK: Duration = Duration::from_millis(10);

/// The turns of schedulers that share a clock.
pub struct Pace {
    interval: Duration,
    next_turn: Mutex<Duration>,
}

impl Pace {
    /// Allows this many requests per second.
    pub fn new(rate: NonZeroU32) -> Self {
        Self { interval: Duration::from_secs(1) / rate.get(), next_turn: Mutex::default() }
    }

    /// Takes the next free turn, and returns its time.
    pub(super) fn reserve(&self, now: Duration) -> Duration {
        let mut next = self.next_turn();
        let turn = (*next).max(now.saturating_sub(SLACK));
        *next = turn + self.interval;
        turn
    }

    /// Gives back a turn in which no request was made.
    pub(super) fn refund(&self) {
        let mut next = self.next_turn();
        *next = next.saturating_sub(self.interval);
    }

    fn next_turn(&self) -> MutexGuard<'_, Duration> {
        self.next_turn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
