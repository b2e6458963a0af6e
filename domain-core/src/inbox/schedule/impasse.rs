//! Decides when an open circuit breaker dead-letters (gives up) a rejected event, to reach the
//! events behind it.
//!
//! If every key begins with a poison message, no trial request (probe) can succeed, and the
//! receiver looks broken. Only a later event of one of those keys can show that it is not.
//!
//! Invariant: the wait doubles with each such event, so few are dead-lettered if the receiver
//! really is broken.

use super::task::KeyId;
use std::time::Duration;

const FIRST_WAIT: Duration = Duration::from_secs(30);
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// The wait until the next event may be given up. It restarts as long as there are *untried*
/// events, which have had no attempt yet. Times are durations since any fixed origin.
#[derive(Debug)]
pub(super) struct Impasse {
    /// When the circuit opened, an untried event last failed, or an event was last given up.
    since: Duration,
    wait: Duration,
    /// The key of the last event that was given up.
    /// Staying on one key passes a run of poison messages soonest.
    key: Option<KeyId>,
}

impl Impasse {
    pub(super) fn new(now: Duration) -> Self {
        Self { since: now, wait: FIRST_WAIT, key: None }
    }

    /// Restarts the wait, because there was an untried event to probe with.
    pub(super) fn postpone(&mut self, now: Duration) {
        self.since = now;
    }

    /// Whether a probe that starts at this time may be given up.
    pub(super) fn is_reached(&self, started: Duration) -> bool {
        self.since + self.wait <= started
    }

    /// The key to probe out of turn. It is returned only once, so that it cannot starve the others.
    pub(super) fn take_preferred_key(&mut self, now: Duration) -> Option<KeyId> {
        let is_reached = self.is_reached(now);
        self.key.take_if(|_| is_reached)
    }

    /// Records that an event of `key` was given up, and starts a longer wait.
    pub(super) fn given_up(&mut self, key: &KeyId, now: Duration) {
        self.since = now;
        self.wait = (self.wait * 2).min(LONGEST_WAIT);
        self.key = Some(key.clone());
    }
}
