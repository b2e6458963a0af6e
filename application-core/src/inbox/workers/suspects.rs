//! Keeps an event that crashes a worker process from making healthy events fail with it.
//!
//! The crash ends all attempts that the process was handling without a result. Their retries fall
//! due together, and would fail together until all of them were held for an operator. Such an event
//! is therefore a *suspect*, and suspects are offered to the workers one at a time.

use super::attempts::{Attempts, Stage};
use crate::inbox::ports::OpenRequest;
use domain_core::identity::EventId;
use domain_core::instant::MonotonicInstant;
use std::collections::VecDeque;
use std::time::Duration;

/// How many suspects are remembered. It bounds the memory, and exceeds any usual concurrency.
const MOST_SUSPECTS: usize = 1_024;
/// A suspect waits for its turn for at most this many handler timeouts, so that many handlers that
/// hang do not stall their retries. Only the time in which a worker has another suspect counts.
const PATIENCE: u32 = 2;

pub(super) struct Suspects {
    /// The latest first.
    events: VecDeque<EventId>,
    patience: Duration,
    /// When the waiting suspects last lost patience.
    counted_at: MonotonicInstant,
}

impl Suspects {
    pub(super) fn new(handler_timeout: Duration, now: MonotonicInstant) -> Self {
        Self { events: VecDeque::new(), patience: handler_timeout * PATIENCE, counted_at: now }
    }

    pub(super) fn add(&mut self, event: EventId) {
        self.events.truncate(MOST_SUSPECTS - 1);
        self.events.push_front(event);
    }

    /// How long an event may wait for its turn, or `None` if it is no suspect.
    pub(super) fn patience_of(&self, event: &EventId) -> Option<Duration> {
        self.events.contains(event).then_some(self.patience)
    }
}

impl Attempts {
    /// The request of a suspect for which others wait.
    pub(super) fn awaited_suspect(&self) -> Option<OpenRequest> {
        let suspects = || self.open.values().filter(|attempt| attempt.is_suspect);
        suspects().find(|suspect| matches!(suspect.stage, Stage::Waiting(_)))?;

        suspects().find_map(|suspect| match &suspect.stage {
            Stage::Offered(request) => Some(request.clone()),
            _ => None,
        })
    }

    /// Ends the wait of the first suspect if no other is in flight, and of those whose patience is
    /// used up. `is_running` says whether a worker has claimed the one in flight.
    pub(super) fn start_suspects(&mut self, is_running: bool, now: MonotonicInstant) {
        let elapsed = std::mem::replace(&mut self.suspects.counted_at, now).until(now);
        let waited = if is_running { elapsed } else { Duration::ZERO };

        let mut suspects = self.open.values().filter(|attempt| attempt.is_suspect);
        let mut is_turn_free = suspects.all(|suspect| matches!(suspect.stage, Stage::Waiting(_)));
        for attempt in self.open.values_mut() {
            let Stage::Waiting(patience) = attempt.stage else {
                continue;
            };
            attempt.stage = match patience.checked_sub(waited) {
                Some(left) if !is_turn_free => Stage::Waiting(left),
                _ => Stage::Unoffered,
            };
            is_turn_free = false;
        }
    }
}
