//! The error that all store ports share.

use crate::Cause;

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
