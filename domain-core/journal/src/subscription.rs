//! The state machine of a journal subscription.
//!
//! A journal is an append-only log of numbered records. A subscription first replays the records
//! that existed when it registered. It then *cuts over*: it processes those that arrived during the
//! replay, waits for its consumer to become ready, and from then on follows new records.
//!
//! ```text
//! Replaying ── the cut-over is chosen ──▶ CuttingOver ── ready ──▶ Online
//!     └──────────────┴──── failed ────▶ Degraded ◀──── failed ───────┘
//! ```
//!
//! Invariant: the cursor advances one record at a time, and stops once the subscription is
//! degraded. The cursor and the phase are one value, so readers always see a consistent pair.

use super::Sequence;

/// A subscription's externally visible state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubscriptionState {
    /// The consumer is receiving earlier records and is not ready yet.
    CatchingUp,
    /// The consumer is ready and receives new records.
    Online,
    /// The consumer or the journal failed. No more records are delivered.
    Degraded,
}

/// Cursor and phase of one subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    processed_through: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Catching up to the journal's head at the time of registration.
    Replaying {
        through: u64,
    },
    /// Catching up to the record after which the consumer must become ready.
    CuttingOver {
        at: u64,
    },
    Online,
    Degraded,
}

/// An input of the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The record was applied, or examined and found irrelevant.
    Processed(Sequence),
    /// The replay is complete. The consumer must become ready after record `at`.
    CutOver {
        /// The journal's head at this moment.
        at: u64,
    },
    /// The consumer reported that it is ready.
    Readied,
    /// Consumer, decoding or reading failed.
    Failed,
}

/// The step is not allowed in the current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid subscription transition: {step:?} in state {progress:?}")]
pub struct IllegalStep {
    /// The current state.
    pub progress: Progress,
    /// The rejected step.
    pub step: Step,
}

/// A replay would start past the end of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot replay from sequence {replay_from}, which is past the end of the journal; the next sequence is {next}"
)]
pub struct ReplayBeyondHead {
    /// The requested sequence.
    pub replay_from: Sequence,
    /// The highest sequence that a replay can start at.
    pub next: u64,
}

/// Whether a subscription has reached a required sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barrier {
    /// The cursor has reached the minimum, whatever the state.
    Reached,
    /// The cursor has not reached it yet.
    Pending,
    /// The subscription failed before reaching it.
    Degraded,
}

impl Progress {
    /// A subscription that begins at `replay_from`, in a journal of `records` records.
    ///
    /// # Errors
    /// [`ReplayBeyondHead`] when records between the head and `replay_from` would be missed.
    pub fn registered(replay_from: Sequence, records: u64) -> Result<Progress, ReplayBeyondHead> {
        let processed_through = replay_from.value() - 1;
        if processed_through > records {
            let next = records + 1;
            return Err(ReplayBeyondHead { replay_from, next });
        }
        Ok(Progress { processed_through, phase: Phase::Replaying { through: records } })
    }

    /// The sequence of the last processed record.
    /// Initially one less than the sequence that the replay starts at.
    pub fn processed_through(&self) -> u64 {
        self.processed_through
    }

    /// The externally visible state.
    pub fn state(&self) -> SubscriptionState {
        match self.phase {
            Phase::Replaying { .. } | Phase::CuttingOver { .. } => SubscriptionState::CatchingUp,
            Phase::Online => SubscriptionState::Online,
            Phase::Degraded => SubscriptionState::Degraded,
        }
    }

    /// The state after a step.
    ///
    /// # Errors
    /// [`IllegalStep`] for a record out of order, for readiness before the cutover, and for any
    /// step after a failure.
    pub fn next(self, step: Step) -> Result<Progress, IllegalStep> {
        let cursor = self.processed_through;
        match (self.phase, step) {
            (phase, Step::Processed(record))
                if record.value() == cursor + 1 && record.value() <= phase.last_record() =>
            {
                Ok(Progress { processed_through: record.value(), phase })
            }
            (Phase::Replaying { through }, Step::CutOver { at })
                if through == cursor && at >= cursor =>
            {
                Ok(self.in_phase(Phase::CuttingOver { at }))
            }
            (Phase::CuttingOver { at }, Step::Readied) if at == cursor => {
                Ok(self.in_phase(Phase::Online))
            }
            (Phase::Replaying { .. } | Phase::CuttingOver { .. } | Phase::Online, Step::Failed) => {
                Ok(self.in_phase(Phase::Degraded))
            }
            _ => Err(IllegalStep { progress: self, step }),
        }
    }

    fn in_phase(self, phase: Phase) -> Progress {
        Progress { phase, ..self }
    }

    /// Checks whether the cursor has reached `minimum`. If it has, a later failure does not matter.
    pub fn barrier(&self, minimum: Sequence) -> Barrier {
        if self.processed_through >= minimum.value() {
            Barrier::Reached
        } else if self.state() == SubscriptionState::Degraded {
            Barrier::Degraded
        } else {
            Barrier::Pending
        }
    }
}

impl Phase {
    /// The last record that this phase may process.
    fn last_record(self) -> u64 {
        match self {
            Phase::Replaying { through } => through,
            Phase::CuttingOver { at } => at,
            Phase::Online => u64::MAX,
            Phase::Degraded => 0,
        }
    }
}

#[cfg(test)]
#[path = "subscription_tests.rs"]
mod tests;
