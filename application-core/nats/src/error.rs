//! The errors of starting, reading or cancelling a NATS operation, with their codes.

use super::ports::NoEvidence;
use application_core::store::StoreError;

/// Why a call to the executor failed. Messages contain no payloads.
///
/// An operation that was admitted and then failed is not an error: see
/// [`Operation::outcome`](super::Operation::outcome).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The contract has nothing of this name.
    #[error("RUN_NAME: {0}")]
    Name(String),
    /// A workflow, an adapter version without an implementation, or an aggregation that cannot fit
    /// its schema.
    #[error("RUN_UNSUPPORTED: {0}")]
    Unsupported(String),
    /// The key, the input or a message built from it is invalid.
    #[error("RUN_INPUT: {0}")]
    Input(String),
    /// The key or the supplied operation id belongs to another invocation.
    #[error("RUN_KEY_REUSED: {0}")]
    KeyReused(String),
    /// The audience is empty, too large, or lacks a peer of the manifest; or the principal is
    /// revoked.
    #[error("RUN_AUDIENCE: {0}")]
    Audience(String),
    /// The audience is smaller than the quorum.
    #[error(
        "RUN_QUORUM: the quorum is {needed}, but only {units} can vote; add peers or lower the quorum"
    )]
    Quorum {
        /// The successes needed.
        needed: u64,
        /// The units admitted.
        units: u64,
    },
    /// The deployment's permissions are not attested.
    #[error("RUN_EVIDENCE: {0}")]
    Evidence(String),
    /// The operation was admitted under other contract files.
    #[error(
        "RUN_CONTRACT_CHANGED: operation {0} was started with another version of the bundle; use that version to resume or cancel it"
    )]
    ContractChanged(String),
    /// NATS or an adapter is unavailable, or a stream is full. The same call may succeed later.
    #[error("RUN_UNAVAILABLE: {0}")]
    Unavailable(String),
    /// The store failed. Repeating the call with the same key is safe.
    #[error("RUN_STORE: the operation store failed")]
    Store(#[from] StoreError),
}

impl From<NoEvidence> for Error {
    fn from(error: NoEvidence) -> Self {
        Self::Evidence(error.to_string())
    }
}

impl Error {
    /// The code with which the message starts.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Name(_) => "RUN_NAME",
            Self::Unsupported(_) => "RUN_UNSUPPORTED",
            Self::Input(_) => "RUN_INPUT",
            Self::KeyReused(_) => "RUN_KEY_REUSED",
            Self::Audience(_) => "RUN_AUDIENCE",
            Self::Quorum { .. } => "RUN_QUORUM",
            Self::Evidence(_) => "RUN_EVIDENCE",
            Self::ContractChanged(_) => "RUN_CONTRACT_CHANGED",
            Self::Unavailable(_) => "RUN_UNAVAILABLE",
            Self::Store(_) => "RUN_STORE",
        }
    }

    /// Whether the invocation itself was refused, so that repeating it unchanged does not help.
    pub fn is_rejection(&self) -> bool {
        !matches!(self, Self::Unavailable(_) | Self::Store(_))
    }
}
