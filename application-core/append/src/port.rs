//! The port through which a use case appends events.
//!
//! Invariant: an event commits with the caller's transaction, and a failed append aborts it.

use crate::contract::Event;
use shared_contract::findings::Findings;
use std::error::Error;

/// The outbox, within one business transaction.
pub trait Appender: Send {
    /// Validates an event against its contract, appends it, and returns its id.
    ///
    /// `sequence` is the aggregate's version; `None` leaves the order to the outbox.
    ///
    /// # Errors
    /// [`AppendError`]; the transaction MUST then be unable to commit.
    fn append<E: Event + Sync>(
        &mut self,
        aggregate_id: &str,
        sequence: Option<i64>,
        event: &E,
    ) -> impl Future<Output = Result<String, AppendError>> + Send;
}

/// Why an event was not appended. A boxed error is the adapter's own.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The event is invalid.
    #[error("the event is refused: {findings}")]
    Refused {
        /// Each names a field and the rule that it breaks, but never its value.
        findings: Findings,
        /// After a common mistake, the remedy.
        #[source]
        hint: Option<Box<dyn Error + Send + Sync>>,
    },
    /// An operator has frozen appends. Retry the transaction later.
    #[error(transparent)]
    Frozen(Box<dyn Error + Send + Sync>),
    /// The outbox already has this event id, or this aggregate's sequence and index.
    #[error(transparent)]
    Exists(Box<dyn Error + Send + Sync>),
    /// The database failed or could not be reached.
    #[error(transparent)]
    Database(Box<dyn Error + Send + Sync>),
}
