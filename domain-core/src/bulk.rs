//! The states and pacing of a bulk action, which requeues, skips or otherwise acts on a fixed
//! selection in batches.
//!
//! A *canary* is a trial run: with a canary of N, the action pauses after N events for review.
//!
//! Invariant: a preview changes no event.

use crate::failure::named;
use std::time::Duration;

named!(
    /// The state of a bulk action.
    BulkState {
        /// The events are selected, and none has been changed.
        Previewed = "PREVIEWED",
        /// The events are being processed.
        Running = "RUNNING",
        /// Paused by an operator or after the canary.
        Paused = "PAUSED",
        /// All events have been processed.
        Done = "DONE",
        /// Stopped early. Changes already made remain.
        Cancelled = "CANCELLED",
    }
);
named!(
    /// An operator's step on a bulk action.
    BulkStep {
        /// Approve it as the second operator.
        Approve = "APPROVE",
        /// Start processing.
        Apply = "APPLY",
        /// Pause processing.
        Pause = "PAUSE",
        /// Resume processing.
        Resume = "RESUME",
        /// Stop permanently.
        Cancel = "CANCEL",
    }
);

impl BulkState {
    /// The state after a step, or `None` if the step is not allowed.
    pub fn after(self, step: BulkStep) -> Option<Self> {
        match (self, step) {
            (Self::Previewed, BulkStep::Approve) => Some(Self::Previewed),
            (Self::Previewed, BulkStep::Apply) | (Self::Paused, BulkStep::Resume) => {
                Some(Self::Running)
            }
            (Self::Running, BulkStep::Pause) => Some(Self::Paused),
            (Self::Previewed | Self::Running | Self::Paused, BulkStep::Cancel) => {
                Some(Self::Cancelled)
            }
            _ => None,
        }
    }
}

/// The maximum idle time that the rate limit credits towards a burst.
/// It exceeds the interval at which running actions are polled, so polling does not lower the rate.
pub const SAVED_UP: Duration = Duration::from_secs(2);

/// The canary and rate limit of a running bulk action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Pause after this many more events; 0 for no pause.
    pub canary: u64,
    /// Maximum events per second; 0 for no limit.
    pub rate: u64,
    /// The time since the last event was due under the rate limit.
    pub idle: Duration,
}

impl Pace {
    /// The size of the next batch, up to `limit`.
    pub fn part(&self, limit: u32) -> u64 {
        let mut limit = u64::from(limit);
        if self.canary > 0 {
            limit = limit.min(self.canary);
        }
        if self.rate > 0 {
            let idle = u64::try_from(self.idle.min(SAVED_UP).as_millis()).unwrap_or(u64::MAX);
            limit = limit.min(self.rate.saturating_mul(idle) / 1_000);
        }
        limit
    }

    /// The state after a batch that asked for `requested` events and processed `done`.
    /// A short batch is the last.
    pub fn after(&self, requested: u64, done: u64) -> BulkState {
        if done < requested {
            BulkState::Done
        } else if self.canary > 0 && self.canary <= done {
            BulkState::Paused
        } else {
            BulkState::Running
        }
    }

    /// The state of a republish, which resends delivered events, after a batch of `done` events.
    /// `finished` says that no event is left.
    ///
    /// `state` may be paused or cancelled already, because a republish still sends the remaining
    /// events of each ordering key that it has started.
    pub fn after_republish(&self, state: BulkState, done: u64, finished: bool) -> BulkState {
        match state {
            BulkState::Running | BulkState::Paused if finished => BulkState::Done,
            // Only `finished` ends a republish. The batch counts as full, so the canary decides.
            BulkState::Running => self.after(done, done),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_exactly_these_steps() {
        let steps: Vec<_> = BulkState::ALL
            .iter()
            .flat_map(|from| BulkStep::ALL.iter().map(move |step| (*from, *step)))
            .filter_map(|(from, step)| {
                Some((from.as_str(), step.as_str(), from.after(step)?.as_str()))
            })
            .collect();
        assert_eq!(
            steps,
            [
                ("PREVIEWED", "APPROVE", "PREVIEWED"),
                ("PREVIEWED", "APPLY", "RUNNING"),
                ("PREVIEWED", "CANCEL", "CANCELLED"),
                ("RUNNING", "PAUSE", "PAUSED"),
                ("RUNNING", "CANCEL", "CANCELLED"),
                ("PAUSED", "RESUME", "RUNNING"),
                ("PAUSED", "CANCEL", "CANCELLED"),
            ]
        );
    }

    #[test]
    fn paces_by_rate_and_pauses_after_the_canary() {
        const LIMIT: u32 = 500;
        let unpaced = Pace { canary: 0, rate: 0, idle: Duration::ZERO };
        let canary_of_three = Pace { canary: 3, ..unpaced };
        let ten_per_second = |idle| Pace { rate: 10, idle, ..unpaced };

        assert_eq!(unpaced.part(LIMIT), 500);
        assert_eq!(canary_of_three.part(LIMIT), 3);
        // 650 ms earn six whole events, and a minute earns only the two seconds of `SAVED_UP`.
        assert_eq!(ten_per_second(Duration::from_millis(650)).part(LIMIT), 6);
        assert_eq!(ten_per_second(Duration::from_secs(60)).part(LIMIT), 20, "the burst is capped");

        // The arguments are the events that a batch asked for, and those that it processed.
        assert_eq!(canary_of_three.after(3, 3), BulkState::Paused);
        assert_eq!(canary_of_three.after(2, 2), BulkState::Running);
        assert_eq!(canary_of_three.after(3, 2), BulkState::Done);
        assert_eq!(unpaced.after(500, 500), BulkState::Running);
    }
}
