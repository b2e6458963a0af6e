//! Keeps an event that crashes a worker process from making healthy events fail with it.
//!
//! The crash makes all attempts that the process was handling time out. Their retries fall due
//! together, and would fail together until all of them were held for an operator. An event that has
//! timed out is therefore a *suspect*, and suspects are offered to the workers one at a time.

use super::attempt::{Attempt, Stage};
use domain_core::identity::EventId;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How many suspects are remembered. It bounds the memory, and exceeds any usual concurrency.
const MOST_SUSPECTS: usize = 1_024;
/// A suspect waits for its turn for at most this many handler timeouts, so that many handlers that
/// hang do not stall their retries.
const PATIENCE: u32 = 2;

/// The events that have timed out, the latest first.
#[derive(Default)]
pub(super) struct Suspects(VecDeque<EventId>);

impl Suspects {
    pub(super) fn add(&mut self, event: EventId) {
        self.0.truncate(MOST_SUSPECTS - 1);
        self.0.push_front(event);
    }

    /// Makes the new attempts of suspects wait for their turn.
    pub(super) fn make_wait(&self, new: &mut [Attempt], handler_timeout: Duration) {
        let until = Instant::now() + handler_timeout * PATIENCE;
        for attempt in new {
            if self.0.contains(&attempt.event.event_id) {
                attempt.is_suspect = true;
                attempt.stage = Stage::Waiting(until);
            }
        }
    }
}

/// Ends the wait of the first suspect if no other is in flight, and of those whose time is up.
pub(super) fn start_next(open: &mut [Attempt]) {
    let is_in_flight =
        |attempt: &Attempt| attempt.is_suspect && !matches!(attempt.stage, Stage::Waiting(_));
    let mut is_turn_free = !open.iter().any(is_in_flight);
    for attempt in open {
        if let Stage::Waiting(until) = attempt.stage
            && (is_turn_free || until <= Instant::now())
        {
            attempt.stage = Stage::Unoffered;
            is_turn_free = false;
        }
    }
}
