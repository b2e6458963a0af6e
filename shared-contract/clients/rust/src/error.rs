//! Why an event was not appended.

use shared_contract::findings::Findings;

/// Why an event was not appended. The transaction cannot commit any more.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The event breaks a rule: everything that is wrong, by field and bound, never with a value.
    #[error("the event is refused: {0}")]
    Refused(Findings),
    /// An operator has frozen appends. Business writes without an event go on.
    #[error("appends are frozen by an operator; retry after `countersign outbox unfreeze`")]
    Frozen,
    /// This event, or an event with this sequence and index of its aggregate, was appended before.
    #[error(
        "duplicate event: the outbox already has this event ID, or this aggregate's sequence and event index"
    )]
    Exists(#[source] sqlx::Error),
    /// The database failed or could not be reached.
    #[error("cannot append the event: database error")]
    Database(#[source] sqlx::Error),
}

impl Error {
    /// Adds the event's position in a batch to a rejection, in the words of `countersign.append_many`.
    pub(crate) fn at_index(self, index: usize) -> Self {
        self.prefixed(format!("the event at index {index} was rejected"))
    }

    pub(crate) fn prefixed(mut self, finding: String) -> Self {
        if let Self::Refused(findings) = &mut self {
            findings.0.insert(0, finding);
        }
        self
    }
}
