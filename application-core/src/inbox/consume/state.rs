//! Decides what a partition does after each attempt to apply a batch.
//!
//! Invariant: a failure counts against an event only if that event was applied on its own.

use crate::inbox::ports::{ApplyError, Later};
use crate::store::StoreError;
use domain_core::inbox::{Answer, Trouble};

/// How a backlog is being applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Fetched records, as many per transaction as possible.
    Batching,
    /// Fetched records, one per transaction, to isolate a poison message.
    Isolating,
    /// One stored record that an operator released.
    /// It has no offset to advance and blocks no other key.
    Released,
}

/// The partition's next step.
#[derive(Debug)]
pub(super) enum Action {
    /// Finish one record per answer.
    Advance(Vec<Answer>),
    /// Apply the batch again, one event at a time.
    Split,
    /// Retry the event, or give it up after its last attempt.
    Retry(Trouble),
    /// Try another event, to tell a poison message from an outage of the handler's dependency.
    Probe(Later),
    /// Keep the released record for a later poll.
    LeaveStored,
    /// Wait for the store to recover or to have space.
    BackOff(ApplyError),
    /// Stop the consumer.
    Abort(StoreError),
}

impl State {
    pub(super) fn batch_limit(self) -> usize {
        match self {
            Self::Batching => usize::MAX,
            Self::Isolating | Self::Released => 1,
        }
    }

    /// Takes the result of applying a batch of `size` events.
    pub(super) fn next(
        self,
        size: usize,
        result: Result<Vec<Answer>, ApplyError>,
    ) -> (Self, Action) {
        match (self, result) {
            // An earlier record of its key is stored in another partition.
            (Self::Released, Ok(answers)) if answers == [Answer::Stored] => {
                (self, Action::LeaveStored)
            }
            (Self::Released, Err(ApplyError::Later(_))) => (self, Action::LeaveStored),
            (_, Ok(answers)) => (self, Action::Advance(answers)),
            (_, Err(ApplyError::Failed(_) | ApplyError::Later(_))) if size > 1 => {
                (Self::Isolating, Action::Split)
            }
            (_, Err(ApplyError::Failed(failure))) => (self, Action::Retry(failure)),
            // Records that are fetched in search of a probe must not join the event in a batch.
            (_, Err(ApplyError::Later(later))) => (Self::Isolating, Action::Probe(later)),
            (_, Err(ApplyError::Store(error @ StoreError::Refused { .. }))) => {
                (self, Action::Abort(error))
            }
            (_, Err(error)) => (self, Action::BackOff(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Batching, Isolating, Released};
    use super::*;
    use domain_core::inbox::TroubleClass;

    /// The result of applying a batch, by its name in the table below.
    fn result(name: &str) -> Result<Vec<Answer>, ApplyError> {
        Err(match name {
            "applied" => return Ok(vec![Answer::Applied]),
            "stored" => return Ok(vec![Answer::Stored]),
            "failed" => ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, "bug")),
            "later" => ApplyError::Later(Later("timeout".to_owned())),
            "full" => ApplyError::Full,
            "unavailable" => StoreError::Unavailable("reset".into()).into(),
            "unknown" => StoreError::OutcomeUnknown("reset".into()).into(),
            _ => ApplyError::Store(StoreError::Refused {
                what: "permission denied".to_owned(),
                unready: true,
            }),
        })
    }

    #[test]
    fn transitions() {
        // Each column is a state and a batch size. Each row is a result, with the expected next
        // state and action for every column.
        let columns = [(Batching, 2), (Batching, 1), (Isolating, 1), (Released, 1)];
        let in_every_state = |action| columns.map(|(state, _)| (state, action));
        #[rustfmt::skip]
        let table = [
            ("applied", in_every_state("Advance")),
            ("stored", [(Batching, "Advance"), (Batching, "Advance"), (Isolating, "Advance"), (Released, "LeaveStored")]),
            ("failed", [(Isolating, "Split"), (Batching, "Retry"), (Isolating, "Retry"), (Released, "Retry")]),
            ("later", [(Isolating, "Split"), (Isolating, "Probe"), (Isolating, "Probe"), (Released, "LeaveStored")]),
            ("full", in_every_state("BackOff")),
            ("unavailable", in_every_state("BackOff")),
            ("unknown", in_every_state("BackOff")),
            ("refused", in_every_state("Abort")),
        ];

        for (name, row) in table {
            for ((state, size), expected) in columns.into_iter().zip(row) {
                let (next, action) = state.next(size, result(name));
                let action = format!("{action:?}");
                let variant = action.split('(').next().unwrap();
                assert_eq!((next, variant), expected, "{name}: {size} in {state:?}");
            }
        }
    }
}
