//! The error that all store ports share.

use crate::Cause;

/// The reason in [`StoreError::Refused`] if the database has only the receipts.
pub const RECEIPTS_ONLY: &str = "This is a receipts-only database, in which a receiving service deduplicates events. It has no \
    outbox, relay or subscriptions. Connect to the database of the service that publishes the events, or \
    add the full schema as in docs/guides/consuming.md.";

/// Why a call to a store failed. All store ports use this error.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Nothing was changed; the same call may succeed later.
    #[error("a database request failed")]
    Unavailable(#[source] Cause),
    /// A commit was not confirmed. Repeating the call with the same values reveals the outcome.
    #[error(
        "the database did not confirm the commit, so the change may or may not have been saved"
    )]
    OutcomeUnknown(#[source] Cause),
    /// The store rejected the call, or a stored row cannot be decoded. Retrying does not help.
    #[error("the database rejected the request: {what}")]
    Refused {
        /// The reason, without payloads.
        what: String,
        /// Whether the cause is incomplete setup, such as a missing table or privilege.
        unready: bool,
    },
}

impl StoreError {
    /// A copy of the error of a call that several callers have shared. They may all repeat it.
    #[must_use]
    pub fn for_each_caller(&self) -> Self {
        match self {
            Self::Refused { what, unready } => {
                Self::Refused { what: what.clone(), unready: *unready }
            }
            Self::Unavailable(cause) | Self::OutcomeUnknown(cause) => {
                Self::Unavailable(cause.to_string().into())
            }
        }
    }
}

/// The cause in [`StoreError::Unavailable`] if the database works, but another session holds a lock.
#[derive(Debug, thiserror::Error)]
#[error(
    "timed out waiting for a lock that another session holds, such as that of VACUUM FULL or \
     ALTER TABLE; find that session in pg_locks"
)]
pub struct LockWait;
